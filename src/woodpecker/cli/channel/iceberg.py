"""``woodpecker iceberg run|status``, which copy a channel into an Iceberg table."""

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import one_line
from woodpecker.cli.channel import iceberg_many as many
from woodpecker.cli.channel.consume import Decode, Registry, registry_of
from woodpecker.cli.channel.iceberg_many import PLACEHOLDER
from woodpecker.cli.channel.mirror_options import selection_of
from woodpecker.cli.channel.subscriptions import COUNT_FOR_S, Counting, lag_texts
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.exits import in_shell_words
from woodpecker.cli.common.output import bytes_text, counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.cli.common.table_flags import PayloadAs
from woodpecker.cli.common.table_output import fields_of
from woodpecker.cli.common.times import amount
from woodpecker.errors import Conflict, InvalidRequest, NotFound, OutOfRange
from woodpecker.tables.iceberg import COMMIT_AFTER_S, COMMIT_BYTES, Appended, require_pyiceberg
from woodpecker.tables.iceberg.core import gaps, reports
from woodpecker.tables.iceberg.core.names import table_of

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.tools.mirror.core.rules import Selection

CHANNELS_AT_ONCE = 16
_DURATION = amount("_s", 0, whole=False)

Channels = Annotated[
    str,
    typer.Argument(
        metavar="NAME", help="The channel, or several names or patterns, such as 'orders*,users'."
    ),
]
TableName = Annotated[
    str,
    typer.Option(
        metavar="NAMESPACE.NAME",
        help=f"The table, which is created if it is missing. For patterns, 'shop.{PLACEHOLDER}'.",
    ),
]
Excluded = Annotated[
    list[str] | None,
    typer.Option("--exclude", metavar="PATTERN", help="Leave out these channels. Can be repeated."),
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
Allowed = Annotated[
    list[str] | None,
    typer.Option(
        "--allow",
        metavar="KIND:CHANNEL",
        help=f"Continue after one kind of gap: {', '.join(gaps.Kind)}. Can be repeated.",
    ),
]
AllowGaps = Annotated[bool, typer.Option("--allow-gaps", help="Continue after every kind of gap.")]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Copy channels into Iceberg tables, for Spark, Trino and others.")
    group.command("run")(run)
    group.command("status")(status)
    app.add_typer(group, name="iceberg")


def run(
    ctx: typer.Context,
    name: Channels,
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
    allow: Allowed = None,
    allow_gaps: AllowGaps = False,
    exclude: Excluded = None,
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
    options: dict[str, Any] = {
        "payload": str(payload or "binary"),
        "schema": None if schema is None else fields_of(schema),
        "schema_registry": registry,
        "partition_by": partition_by,
        "commit_bytes": commit_bytes or COMMIT_BYTES,
        "commit_after_s": COMMIT_AFTER_S if commit_after is None else commit_after,
        "once": once,
        "allow_gaps": allow_gaps,
    }
    if PLACEHOLDER in table:
        selection = selection_of([name], exclude)
        work = partial(_copy_many, session, selection, table, catalog, allow or [], options)
    elif exclude or set(name) & set("*?[,"):
        raise InvalidRequest(f"each channel needs a table: give --table 'NAMESPACE.{PLACEHOLDER}'")
    else:
        work = partial(
            _copy, session, name, table, options | {"catalog": catalog, "allow": allow or ()}
        )
    with nullcontext() if session.is_json else _telling_steps():
        with_streaming(session, work)


async def _copy(
    session: Session,
    name: str,
    table: str,
    options: dict[str, Any],
    client: StreamingClient,
    *,
    is_one_of_many: bool = False,
) -> None:
    def report(appended: Appended) -> None:
        names = {"channel": name, "table": table} if is_one_of_many else {}
        session.report(names | asdict(appended), f"{table}: {_text(appended)}")
        sys.stdout.flush()

    channel = await client.open_channel(name)
    if not (await channel.to_iceberg(table, on_commit=report, **options)).commits:
        report(Appended())


async def _copy_many(
    session: Session,
    selection: Selection,
    template: str,
    catalog: str | None,
    allow: list[str],
    options: dict[str, Any],
    client: StreamingClient,
) -> None:
    from woodpecker.tables.iceberg.run import check_arguments, shared_catalog

    allowed = list(map(gaps.parse, allow))
    for kind, named in allowed:
        if named is not None and named not in selection:
            raise InvalidRequest(f"--allow {kind}:{named} names none of the selected channels")
    check_arguments(many.table_for(template, "CHANNEL"), **options)
    async with shared_catalog(catalog, template) as shared:

        async def copy(name: str) -> None:
            own = {"catalog": shared, "allow": [kind for kind, of in allowed if of in (None, name)]}
            table = many.table_for(template, name)
            await _copy(session, name, table, options | own, client, is_one_of_many=True)

        await (many.copy_once if options["once"] else many.keep_copying)(client, selection, copy)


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
        typer.Argument(
            metavar="CHANNEL...", help="Names or patterns, as for `run`. [default: all]"
        ),
    ] = None,
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help="Exit with code 6 if a sink has stopped or is late, or if its misfits rise.",
        ),
    ] = False,
    max_age: Annotated[
        float | None,
        typer.Option(
            parser=_DURATION,
            metavar="DURATION",
            help="For --check, how long a message or a heartbeat may be late. [default: 15m]",
        ),
    ] = None,
    count_for_s: Counting = COUNT_FOR_S,
    exclude: Excluded = None,
) -> None:
    """Show how far each table lags behind its channel, and how many rows do not fit.

    This needs no access to the catalog.
    """
    session: Session = ctx.obj
    if max_age is not None and not check:
        raise InvalidRequest("--max-age sets the limit of --check: add that")
    max_age_s = reports.MAX_AGE_S if max_age is None else max_age

    chosen: list[str] = []

    async def work(client: StreamingClient) -> list[dict[str, Any]]:
        async def look(name: str) -> list[dict[str, Any]]:
            try:
                return await sinks_of(await client.open_channel(name), count_for_s, max_age_s)
            except NotFound, InvalidRequest:
                if names:
                    raise
                # The channel was just deleted, or this user may see it but not read it.
                return []

        chosen[:] = await _selected(client, selection_of(names, exclude))
        found = await in_pool(look, chosen, CHANNELS_AT_ONCE)
        return [sink for sinks in found for sink in sinks]

    sinks = with_streaming(session, work)
    if session.is_json:
        print_json(sinks)
    elif sinks:
        _print_sinks(sinks)
    else:
        print("no channel is copied to a table: see `woodpecker docs iceberg`")
    if check:
        check_sinks(sinks, chosen if names else [], max_age_s)


async def _selected(client: StreamingClient, selection: Selection) -> list[str]:
    """Return the channels that match. A plain name is kept even if no channel has it."""
    plain = [pattern for pattern in selection.patterns if not set(pattern) & set("*?[")]
    listed = [] if len(plain) == len(selection.patterns) else await client.list_channels()
    return [name for name in dict.fromkeys([*plain, *listed]) if name in selection]


def _print_sinks(sinks: list[dict[str, Any]]) -> None:
    def row(sink: dict[str, Any]) -> tuple[object, ...]:
        told = ("" if sink[name] is None else sink[name] for name in ("misfits", "state"))
        return sink["channel"], sink["table"], *lag_texts(sink["lag"]), *told, sink["subscription"]

    head = ("channel", "table", "lag", "size", "behind", "misfits", "sink", "subscription")
    print_table(head, map(row, sinks))
    for sink in sinks:
        if sink["state"] == "stopped":
            print(_stopped(sink))
        if sink["is_rising"]:
            print(_rising(sink))
        if sink["open_transaction_s"] >= 1:
            print(_held_up(sink))


async def sinks_of(
    channel: Channel, count_for_s: float, max_age_s: float = reports.MAX_AGE_S
) -> list[dict[str, Any]]:
    """Describe each sink of a channel, as ``--output json`` prints it."""
    states = await channel.subscriptions()
    holders = {state.name: state.holder for state in states if not state.partition}
    sinks = []
    for name in filter(table_of, dict.fromkeys(state.name for state in states)):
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
                **_reported(reports.decode(holders.get(name, "")), max_age_s),
            }
        )
    return sinks


def _reported(report: reports.Report | None, max_age_s: float) -> dict[str, Any]:
    if report is None:
        return dict.fromkeys(("state", "reason", "rows", "misfits", "misfit_share", "is_rising"))
    reason, tally = report.stop_reason(SystemRuntime().now_us() / 1e6, max_age_s), report.tally
    return {
        "state": report.state if reason is None else "stopped",
        "reason": reason,
        "rows": tally.rows,
        "misfits": tally.misfits,
        "misfit_share": {"recent": tally.recent_share, "earlier": round(tally.earlier_share, 6)},
        "is_rising": tally.is_rising,
    }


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
        if sink["state"] == "stopped":
            raise Conflict(_stopped(sink))
        if sink["is_rising"]:
            raise Conflict(_rising(sink))
        if sink["lag"].seconds > max_age_s:
            raise Conflict(
                f"{table} is {sink['lag'].seconds:,.0f} s behind: check that its sink runs. "
                + _to_give_up(sink)
            )
        if sink["open_transaction_s"] > max_age_s:
            raise Conflict(f"{_held_up(sink)}: see `woodpecker transaction list`")


def _stopped(sink: dict[str, Any]) -> str:
    reason = one_line(in_shell_words(Conflict(sink["reason"]))).rstrip(".")
    return f"the sink of table {sink['table']} has stopped: {reason}. {_to_give_up(sink)}"


def _to_give_up(sink: dict[str, Any]) -> str:
    command = f"woodpecker subscription delete {sink['channel']} {sink['subscription']}"
    return f"If that table is no longer filled, run `{command}`"


def _rising(sink: dict[str, Any]) -> str:
    share = sink["misfit_share"]
    return (
        f"{share['recent']:.1%} of the newest rows of table {sink['table']} do not fit, after "
        f"{share['earlier']:.1%} before: see its column error"
    )


def _held_up(sink: dict[str, Any]) -> str:
    return (
        f"table {sink['table']} has waited {sink['open_transaction_s']:,.0f} s "
        "for an open Kafka transaction"
    )
