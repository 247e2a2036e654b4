"""``woodpecker iceberg run|status``, which copy a channel into an Iceberg table."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.channel.consume import Decode, Registry, registry_of
from woodpecker.cli.channel.subscriptions import COUNT_FOR_S, Counting, lag_texts
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import bytes_text, counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.cli.common.table_flags import PayloadAs
from woodpecker.cli.common.table_output import fields_of
from woodpecker.cli.common.times import amount
from woodpecker.errors import Conflict, InvalidRequest, NotFound, OutOfRange
from woodpecker.iceberg import COMMIT_AFTER_S, COMMIT_BYTES, Appended, require_pyiceberg
from woodpecker.iceberg.core.names import table_of
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.runtime.waves import in_pool

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient

CHANNELS_AT_ONCE = 16
MAX_AGE_S = 3 * COMMIT_AFTER_S
_DURATION = amount("_s", 0, whole=False)

TableName = Annotated[
    str, typer.Option(metavar="NAMESPACE.NAME", help="The table. It is created if it is missing.")
]
CatalogName = Annotated[
    str | None,
    typer.Option(
        metavar="NAME", help="A catalog in pyiceberg's configuration. [default: its default]"
    ),
]
Payload = Annotated[
    PayloadAs | None,
    typer.Option(
        help="The type of the payloads. json makes a column for each field. [default: binary]"
    ),
]
Schema = Annotated[
    str | None,
    typer.Option(
        metavar="FIELDS",
        help="The types of some fields, such as 'total:float64'. The others are inferred.",
    ),
]
PartitionBy = Annotated[
    str | None,
    typer.Option(
        metavar="TERMS",
        help="Such as 'hour(time), bucket(16, key)', or none. [default for a new table: day(time)]",
    ),
]
CommitBytes = Annotated[
    int | None,
    typer.Option(
        parser=amount("_bytes", 1),
        metavar="SIZE",
        help="Commit when this many bytes of messages are waiting. [default: 512MiB]",
    ),
]
CommitAfter = Annotated[
    float | None,
    typer.Option(
        parser=_DURATION,
        metavar="DURATION",
        help="Commit when a message has waited this long. [default: 5m]",
    ),
]
Once = Annotated[
    bool,
    typer.Option(
        "--once", help="Copy what is committed now, up to any open transaction, and exit."
    ),
]
AllowGaps = Annotated[
    bool, typer.Option("--allow-gaps", help="Continue after a trim or a restore has left a gap.")
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Copy channels into Iceberg tables, for Spark, Trino and others.")
    group.command("run")(run)
    group.command("status")(status)
    app.add_typer(group, name="iceberg")


def run(
    ctx: typer.Context,
    name: ChannelName,
    table: TableName,
    catalog: CatalogName = None,
    payload: Payload = None,
    schema: Schema = None,
    schema_registry: Registry = None,
    decode: Decode = False,
    partition_by: PartitionBy = None,
    commit_bytes: CommitBytes = None,
    commit_after: CommitAfter = None,
    once: Once = False,
    allow_gaps: AllowGaps = False,
) -> None:
    """Append each message of a channel to an Iceberg table, exactly once.

    If the command is interrupted, run it again to resume.
    """
    session: Session = ctx.obj
    session.writable()
    require_pyiceberg()
    registry = registry_of(session, schema_registry, decode=decode)
    if registry is not None and payload not in (None, PayloadAs.JSON):
        raise InvalidRequest(f"give either a schema registry or --payload {payload}")
    fields: Any = None if schema is None else fields_of(schema)
    form: Any = str(payload or "binary")

    def report(appended: Appended) -> None:
        session.report(asdict(appended), f"{table}: {_text(appended)}")
        sys.stdout.flush()

    async def work(client: StreamingClient) -> Appended:
        return await (await client.open_channel(name)).to_iceberg(
            table,
            catalog=catalog,
            payload=form,
            schema=fields,
            schema_registry=registry,
            partition_by=partition_by,
            commit_bytes=commit_bytes or COMMIT_BYTES,
            commit_after_s=COMMIT_AFTER_S if commit_after is None else commit_after,
            once=once,
            allow_gaps=allow_gaps,
            on_commit=report,
        )

    with nullcontext() if session.is_json else _telling_steps():
        if not with_streaming(session, work).commits:
            report(Appended())


@contextmanager
def _telling_steps() -> Iterator[None]:
    """Print what the sink does between its commits. Its warnings go to stderr anyway."""
    logger, handler = logging.getLogger("woodpecker.iceberg"), logging.StreamHandler(sys.stdout)
    handler.addFilter(lambda record: record.levelno == logging.INFO)
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(logging.NOTSET)


def _text(appended: Appended) -> str:
    if not appended.rows:
        return "no new messages"
    text = (
        f"committed {counted(appended.rows, 'row')} in {counted(appended.files, 'file')} "
        f"({bytes_text(appended.file_bytes)})"
    )
    if appended.misfits:
        text += f"; {appended.misfits:,} did not fit, see the columns error and raw_payload"
    return text


def status(
    ctx: typer.Context,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="CHANNEL...", help="The channels to look at. [default: all]"),
    ] = None,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with code 6 if a table has a gap or is late.")
    ] = False,
    max_age: Annotated[
        float | None,
        typer.Option(
            parser=_DURATION,
            metavar="DURATION",
            help="For --check, how long a message may have waited. [default: 15m]",
        ),
    ] = None,
    count_for_s: Counting = COUNT_FOR_S,
) -> None:
    """Show how far each table lags behind its channel.

    This needs no access to the catalog.
    """
    session: Session = ctx.obj
    if max_age is not None and not check:
        raise InvalidRequest("--max-age sets the limit of --check: add that")

    async def work(client: StreamingClient) -> list[dict[str, Any]]:
        async def look(name: str) -> list[dict[str, Any]]:
            try:
                return await sinks_of(await client.open_channel(name), count_for_s)
            except (NotFound, InvalidRequest):
                if names:
                    raise
                # The channel was just deleted, or this user may see it but not read it.
                return []

        found = await in_pool(look, names or await client.list_channels(), CHANNELS_AT_ONCE)
        return [sink for sinks in found for sink in sinks]

    sinks = with_streaming(session, work)
    if session.is_json:
        print_json(sinks)
    elif sinks:
        head = ("channel", "table", "lag", "size", "behind", "subscription")
        rows = [(s["channel"], s["table"], *lag_texts(s["lag"]), s["subscription"]) for s in sinks]
        print_table(head, rows)
        for sink in sinks:
            if sink["open_transaction_s"] >= 1:
                print(_held_up(sink))
    else:
        print("no channel is copied to a table: see `woodpecker docs iceberg`")
    if check:
        check_sinks(sinks, names or [], MAX_AGE_S if max_age is None else max_age)


async def sinks_of(channel: Channel, count_for_s: float) -> list[dict[str, Any]]:
    """Describe each sink of a channel, as ``--output json`` prints it."""
    names = dict.fromkeys(state.name for state in await channel.subscriptions())
    sinks = []
    for name in filter(table_of, names):
        try:
            lag = await channel.lag(name, count_for_s=count_for_s)
        except OutOfRange:
            lag = None
        sinks.append(
            {
                "channel": channel.name,
                "table": table_of(name),
                "subscription": name,
                "lag": lag,
                "open_transaction_s": await _open_transaction_s(channel),
            }
        )
    return sinks


async def _open_transaction_s(channel: Channel) -> float:
    """Return the age of the oldest open Kafka transaction, at which the lag ends, or 0."""

    async def age_us(number: int) -> int:
        partition = channel.partition(number)
        end = await partition.read_point()
        stable = await partition.read_point(stable=True)
        is_open = stable < end and stable.tick >= 0
        return SystemRuntime().now_us() - stable.tick if is_open else 0

    return max(0, *await in_pool(age_us, range(channel.partitions), CHANNELS_AT_ONCE)) / 1e6


def check_sinks(sinks: list[dict[str, Any]], names: list[str], max_age_s: float) -> None:
    """Raise Conflict for the first thing that ``--check`` finds."""
    for name in names:
        if not any(sink["channel"] == name for sink in sinks):
            raise Conflict(
                f"channel {name!r} is copied to no table that you may see: use `woodpecker iceberg "
                "run`, or get an ACL to describe the groups that begin with 'iceberg:'"
            )
    if not sinks:
        raise Conflict("no channel that you may read is copied to a table")
    for sink in sinks:
        table = f"table {sink['table']}"
        if sink["lag"] is None:
            raise Conflict(
                f"messages were removed before they were in {table}: check whether its sink has stopped"
            )
        if sink["lag"].seconds > max_age_s:
            raise Conflict(
                f"{table} is {sink['lag'].seconds:,.0f} s behind: check that its sink runs"
            )
        if sink["open_transaction_s"] > max_age_s:
            raise Conflict(f"{_held_up(sink)}: see `woodpecker transaction list`")


def _held_up(sink: dict[str, Any]) -> str:
    return (
        f"table {sink['table']} has waited {sink['open_transaction_s']:,.0f} s "
        "for an open Kafka transaction"
    )
