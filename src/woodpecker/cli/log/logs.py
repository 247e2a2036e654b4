"""``woodpecker log create|list|describe|alter|end|delete``."""

import asyncio
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.common.attributes import attributes_of, warn_of_existing
from woodpecker.cli.common.completion import log_names
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.opening import open_log
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    print_table,
    seqs_text,
    time_text,
    warn,
)
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.options import with_log_options
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.options import LIMITS, lower_limits, make_options
from woodpecker.log.rules.service_logs import may_be_used, service_of

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.describe import Description
    from woodpecker.log.handle import Log
    from woodpecker.log.rules.manifest import Segment

DESCRIBED_AT_ONCE = 16
RATE_OVER_S = 60
ONLY_IN_MODE = {"max_cost_per_month": Kind.OBJECT, "sealing": Kind.OBJECT} | dict.fromkeys(
    ("replicas", "placement", "affinity", "placement_zones", "placement_groups"), Kind.QUORUM
)

Name = Annotated[
    str, typer.Argument(metavar="NAME", help="The name of the log.", autocompletion=log_names)
]
Attributes = Annotated[
    list[str] | None,
    typer.Option(
        "--attribute",
        metavar="KEY=TEXT",
        help="Store your own key and value with the log. Can be repeated.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("create")(with_log_options(create))
    app.command("list")(list_logs)
    app.command("describe")(describe)
    app.command("alter")(with_log_options(alter))
    app.command("end")(end)
    app.command("delete")(delete)


def create(
    ctx: typer.Context,
    name: Name,
    options: dict[str, Any],
    exist_ok: Annotated[
        bool, typer.Option("--exist-ok", help="Succeed if the log exists, unless it keeps less.")
    ] = False,
    attribute: Attributes = None,
) -> None:
    """Create a log."""
    session: Session = ctx.obj
    wanted, attributes = {**session.config.log_options(), **options}, attributes_of(attribute)

    async def work(client: Client) -> None:
        log = await client.create_log(name, exist_ok=exist_ok, attributes=attributes, **wanted)
        if options or attributes:
            found = await client.environment.catalog.read(name)
            asked = make_options(Options(mode=found.options.mode), wanted)
            differs = {
                option: getattr(asked, option) != getattr(found.options, option)
                for option in options
            }
            differs["attribute"] = not attributes.items() <= dict(found.attributes).items()
            warn_of_existing(f"log {name}", differs)
            _warn_of_other_modes(options, found.options)
        session.report(
            {"name": log.name, "log_id": log.log_id},
            f"log {log.name} is ready in {client.environment.url}",
        )

    session.with_client(work, creates=True)


def _warn_of_other_modes(given: Iterable[str], options: Options) -> None:
    for name in given:
        mode = ONLY_IN_MODE.get(name, options.mode)
        if mode != options.mode:
            warn(
                f"--{name.replace('_', '-')} is stored, but has no effect while the log's mode is "
                f"{options.mode}: it applies to mode {mode}"
            )


def list_logs(
    ctx: typer.Context,
    prefix: Annotated[
        str, typer.Option(metavar="TEXT", help="List only names that start with this prefix.")
    ] = "",
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Also show entries, size and rate. This reads each log.")
    ] = False,
) -> None:
    """List the logs in the store."""
    session: Session = ctx.obj

    async def work(client: Client) -> None:
        names = await client.list_logs(prefix)
        services = await _services(client, names)
        if sizes:
            _print_sizes(session, await _described(client, names), services)
        elif session.is_json:
            print_json([{"name": name, "service": services.get(name)} for name in names])
        elif services and sys.stdout.isatty():  # a pipe gets names alone, for `xargs`
            print_table(("log", "in use by"), [(name, services.get(name)) for name in names])
        else:
            sys.stdout.writelines(f"{name}\n" for name in names)

    session.with_client(work, reads=True)


async def _described(client: Client, names: Sequence[str]) -> list[tuple[Description, float]]:
    """Each of these logs that is still there, with its entries a second; a few at a time."""
    found = []
    for first in range(0, len(names), DESCRIBED_AT_ONCE):
        some = names[first : first + DESCRIBED_AT_ONCE]
        answers = await asyncio.gather(*map(partial(_describe, client), some))
        found += [answer for answer in answers if answer is not None]
    return found


async def _describe(client: Client, name: str) -> tuple[Description, float] | None:
    from woodpecker.log.read.reader_start import resolve_start
    from woodpecker.log.rules.reading import parse_start

    now_s = client.environment.runtime.now_us() / 1e6
    newest_from = parse_start(datetime.fromtimestamp(now_s - RATE_OVER_S, UTC))
    try:
        log = await client.open_log(name)
        found = await log.describe()
        first = await resolve_start(client.environment, name, log.log_id, newest_from)
    except NotFound:  # deleted meanwhile
        return None
    return found, max(found.tail - max(first, found.trim_point), 0) / RATE_OVER_S


def _print_sizes(
    session: Session, found: Sequence[tuple[Description, float]], services: Mapping[str, str]
) -> None:
    if session.is_json:
        facts = [
            {
                "name": description.name,
                "service": services.get(description.name),
                "entries": description.tail - description.trim_point,
                "bytes": description.bytes,
                "entries_s": rate,
            }
            for description, rate in found
        ]
        print_json(facts)
        return
    rows = [
        (
            description.name, description.tail - description.trim_point, _size_text(description),
            f"{rate:.1f}", services.get(description.name),
        )
        for description, rate in found
    ]  # fmt: skip
    print_table(("log", "entries", "size", "entries/s", "in use by"), rows)


def _size_text(found: Description) -> str:
    """The size of an open segment is not recorded, so it is missing from the sum."""
    is_open = any(segment.end is None for segment in found.segments)
    return f"{'at least ' if is_open else ''}{bytes_text(found.bytes)}"


async def _services(client: Client, names: Iterable[str]) -> dict[str, str]:
    """Who uses which of these logs."""
    found = {}
    for name in filter(may_be_used, names):
        manifest = (await client.environment.catalog.load(name)).manifest
        service = None if manifest is None else service_of(manifest)
        if service is not None:
            found[name] = service
    return found


def describe(ctx: typer.Context, name: Name) -> None:
    """Show the state, segments, cursors, snapshots and options of a log."""
    session: Session = ctx.obj

    async def work(log: Log) -> Description:
        return await log.describe()

    found = session.with_log(name, work, reads=True)
    if session.is_json:
        print_json(found)
    else:
        _print_description(found)


def _print_description(found: Description) -> None:
    from woodpecker.log.describe import occupied_bytes

    options = found.options
    print_facts(
        {
            "log": f"{found.name}  (id {found.log_id})",
            "created": time_text(found.created_at_ms),
            "state": "ended" if found.ended else "open",
            "entries": seqs_text(found.trim_point, found.tail),
            "writer epoch": found.epoch,
            "stored": f"{_size_text(found)} in {counted(found.segment_count, 'segment')}, "
            f"{found.unsealed_count} of them not sealed yet",
            "storages": "\n".join(found.storages),
            "attributes": "\n".join(one_line(f"{k}={v}") for k, v in found.attributes.items()),
            "options": "\n".join(
                f"{name} = {value}"
                for name in options.__dataclass_fields__
                if (value := getattr(options, name)) is not None
            ),
            "losses": "\n".join(
                f"from seq {loss.from_seq}: {loss.reason}" for loss in found.losses
            ),
        }
    )
    if found.cursors:
        print()
        print_table(
            ("cursor", "position", "lag"), [(c.name, c.position, c.lag) for c in found.cursors]
        )
    if found.snapshots:
        print()
        print_table(
            ("snapshot of", "seq", "state", "size", "stored"),
            [
                (s.replica + (f" (channel {s.channel})" if s.channel else ""), s.seq, s.state,
                 s.bytes and bytes_text(s.bytes), s.stored_at_ms and time_text(s.stored_at_ms))
                for s in found.snapshots
            ],
        )  # fmt: skip
    if found.segments:
        print()
        print_table(
            ("segment", "kind", "state", "first seq", "end seq", "size", "opened"),
            [
                (s.id, _kind_text(s), s.state, s.base_seq, s.end.seq if s.end else None,
                 bytes_text(occupied_bytes(s)) if s.end else None, time_text(s.opened_at_ms))
                for s in found.segments
            ],
        )  # fmt: skip


def _kind_text(segment: Segment) -> str:
    """The kind; where nodes hold the blocks, how many acknowledge, and which they are."""
    ensemble = segment.ensemble
    if ensemble is None or segment.sealed is not None:
        return segment.kind
    nodes = " ".join(member.node for member in ensemble.members)
    return f"{segment.kind} {ensemble.acks}/{len(ensemble.members)}: {nodes}"


def alter(
    ctx: typer.Context,
    name: Name,
    options: dict[str, Any],
    storage: Annotated[
        str | None, typer.Option(metavar="URL", help="Store future segments at this URL.")
    ] = None,
    attribute: Attributes = None,
    yes: Yes = False,
) -> None:
    """Change the options of a log.

    The changes take effect with the next segment. --attribute replaces all attributes. If a lower
    limit makes entries expire that the log has now, the command counts them and asks.
    """
    session: Session = ctx.obj
    if not options and storage is None and attribute is None:
        raise InvalidRequest("nothing to change: give an option, --storage or --attribute")
    if not yes and (limits := {one: options[one] for one in LIMITS & options.keys()}):
        session.writable()
        if lost := session.with_client(lambda client: _expiring(client, name, limits), reads=True):
            confirm(f"remove {' and '.join(lost)} of log {name}", yes=yes)

    async def work(log: Log) -> None:
        await log.alter(
            storage=storage,
            attributes=None if attribute is None else attributes_of(attribute),
            **options,
        )
        if ONLY_IN_MODE.keys() & options.keys():
            _warn_of_other_modes(options, (await log.describe()).options)
        if session.is_json:
            print_json((await log.describe()).options)
        else:
            print(f"changed log {name}; the change takes effect with its next segment")

    session.with_log(name, work)


async def _expiring(client: Client, name: str, limits: Mapping[str, object]) -> list[str]:
    """Describe what a log would lose with these limits. Cursors only delay that."""
    from woodpecker.cli.log.positions import seq_of

    log = await open_log(client, name)
    found, texts = await log.describe(), []
    new = make_options(found.options, limits)
    lower = lower_limits(new, found.options)
    if "retention_age_s" in lower:
        first = await seq_of(client, log, f"{new.retention_age_s}s", "--retention-age-s")
        if first > found.trim_point:
            texts.append(counted(first - found.trim_point, "entry"))
    if "retention_bytes" in lower and (excess := found.bytes - (new.retention_bytes or 0)) > 0:
        texts.append(f"up to {bytes_text(excess)} of the oldest entries")
    return texts


def end(ctx: typer.Context, name: Name) -> None:
    """End a log permanently, so that it accepts no more entries.

    Readers that follow the log finish when they reach its end.
    """
    session: Session = ctx.obj

    async def work(log: Log) -> int:
        return await log.end()

    next_seq = session.with_log(name, work)
    session.report(
        {"name": name, "next_seq": next_seq},
        f"log {name} has ended before seq {next_seq}",
    )


def delete(
    ctx: typer.Context,
    name: Name,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Delete the log even if its writer cannot be fenced, a service uses it, or it has "
            "the snapshots of channels' replicas, which loses the state of their trimmed messages.",
        ),
    ] = False,
    yes: Yes = False,
) -> None:
    """Delete a log and its data."""
    from woodpecker.log.storage.url import without_secrets

    session: Session = ctx.obj
    session.writable()
    confirm(f"delete log {name} and all its data in {without_secrets(session.store)}", yes=yes)

    async def work(client: Client) -> None:
        await client.delete_log(name, force=force)

    session.with_client(work)
    session.report({"name": name, "deleted": True}, f"deleted log {name}")
