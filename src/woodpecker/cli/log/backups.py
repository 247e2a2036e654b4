"""``woodpecker backup`` and ``restore``, and the group ``backups`` for the backups in a place."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.exposure import warn_if_readable, warn_of_readable_secret
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_json,
    print_table,
    time_text,
    warn,
)
from woodpecker.cli.common.progress import Progress
from woodpecker.cli.common.session import Session, run
from woodpecker.cli.log.portable import copying
from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.host.local_paths import scheme_of

if TYPE_CHECKING:
    from woodpecker.app.backup.place import BackupRepository
    from woodpecker.app.backup.upkeep import Pruned, Verified
    from woodpecker.client.client import Client
    from woodpecker.client.export import ExportReport
    from woodpecker.core.backup_catalog import Finished

T = TypeVar("T")

Where = Annotated[
    str,
    typer.Argument(
        metavar="URL|DIR",
        help="A place for several backups, such as s3://bucket/prefix or file:///dir, or the plain "
        "path of a directory for a single one.",
    ),
]
Url = Annotated[
    str, typer.Argument(metavar="URL", help="The place, such as s3://bucket/prefix or file:///dir.")
]
Keep = Annotated[
    int | None,
    typer.Option(min=1, metavar="N", help="Remove all but the newest N backups of each store."),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("backup")(backup)
    app.command("restore")(restore)
    group = CommandGroup(help="List, verify and remove the backups in a place.")
    group.command("list")(list_backups)
    group.command("verify")(verify)
    group.command("prune")(prune)
    group.command("delete")(delete)
    app.add_typer(group, name="backups")


def backup(
    ctx: typer.Context,
    directory: Where,
    keep: Keep = None,
    full: Annotated[
        bool,
        typer.Option("--full", help="Copy everything, and share nothing with earlier backups."),
    ] = False,
) -> None:
    """Copy all logs and channels of a store to a bucket or a directory.

    The store can stay in use during the backup. A backup to a URL copies only what is new since the
    last one there. A plain path must be a new directory, and gets a complete copy.
    """
    if scheme_of(directory):
        _back_up_to_place(ctx.obj, directory, keep, is_full=full)
        return
    _refuse_without_place({"--keep": keep, "--full": full}, directory)
    path = _path(directory)

    async def work(client: Client) -> None:
        from woodpecker.app.backup import back_up
        from woodpecker.app.backup.index import INDEX

        _warn_of((await back_up(client, path, reports.take, meter=reports.meter)).caveat)
        if await _needs_login(client):
            warn_if_readable(path / INDEX, shlex.quote(str(path)))

    with _Reports(ctx.obj) as reports:
        copying(ctx.obj, work)
    reports.end(f"backed up the store to {path}")


def _back_up_to_place(session: Session, url: str, keep: int | None, *, is_full: bool) -> None:
    from woodpecker.app import backup as backups
    from woodpecker.codec.backup_place import chunk_key

    async def work(client: Client) -> tuple[str, Finished]:
        async with backups.open_place(url, creates=True) as place:
            made = await backups.back_up_to(
                client, place, reports.take, is_full=is_full, meter=reports.meter
            )
            index = place.objects.local_path(chunk_key(made.index))
            if index is not None and await _needs_login(client):
                warn_if_readable(index, shlex.quote(str(index.parents[2])))
            return place.url, made

    with _Reports(session) as reports:
        shown, made = copying(session, work)
    _warn_of(made.caveat)
    if not session.is_json:
        print(
            f"backed up the store to {shown} as {made.name}: {counted(made.logs, 'log')}, "
            f"{bytes_text(made.bytes)}, sent {bytes_text(made.sent_bytes)}"
        )
    pruned = None
    try:
        if keep is not None:
            pruned = _with_place(url, lambda place: backups.prune(place, keep=keep), writes=True)
    finally:
        # The backup is finished even if the pruning fails.
        if session.is_json:
            print_json({"backup": _facts(made), "logs": reports.all, "pruned": pruned})
    if pruned is not None and not session.is_json:
        print(_pruned_text(pruned))


def restore(
    ctx: typer.Context,
    directory: Where,
    name: Annotated[
        str | None,
        typer.Option(
            "--name", metavar="NAME", help="The backup in the place. [default: the newest]"
        ),
    ] = None,
) -> None:
    """Restore all logs and channels of a backup into a new store."""
    from woodpecker.app.backup.index import INDEX, read_index

    session: Session = ctx.obj
    if scheme_of(directory):
        _restore_from_place(session, directory, name)
        return
    _refuse_without_place({"--name": name}, directory)
    path = _path(directory)

    async def work(client: Client) -> None:
        from woodpecker.app.backup import restore as restore_all

        _warn_of((await restore_all(client, path, reports.take, meter=reports.meter)).caveat)
        await _warn_of_secret(client)

    # A mistyped path must not leave a new store behind.
    read_index(path / INDEX)
    with _Reports(session) as reports:
        session.with_client(work, creates=True)
    reports.end(f"restored {path}")


def _restore_from_place(session: Session, url: str, name: str | None) -> None:
    from woodpecker.app.backup import restore_from
    from woodpecker.app.backup.locating import refuse_store_inside

    async def work(place: BackupRepository) -> tuple[str, Finished]:
        # A mistyped URL or name must not leave a new store behind.
        chosen = await place.find(name)
        refuse_store_inside(session.store, url)
        finished = (await place.newest()).catalog.finished
        if name is None and any(one.store_id != chosen.store_id for one in finished):
            warn(
                f"{place.url} holds backups of several stores. This restores the newest, "
                f"{chosen.name} of {chosen.source}; choose another with --name"
            )
        _warn_of(chosen.caveat)
        async with session.connect(creates=True) as client:
            await restore_from(client, place, chosen, reports.take, meter=reports.meter)
            await _warn_of_secret(client)
        return place.url, chosen

    session.writable()
    with _Reports(session) as reports:
        shown, chosen = _with_place(url, work)
    session.report(
        {"backup": _facts(chosen), "logs": reports.all},
        f"restored {chosen.name} from {shown}: {counted(chosen.logs, 'log')}",
    )


def list_backups(ctx: typer.Context, url: Url) -> None:
    """List the finished backups in a place, oldest first."""
    session: Session = ctx.obj
    catalog = _with_place(url, lambda place: place.newest()).catalog
    if session.is_json:
        print_json([_facts(one) for one in catalog.finished])
        return
    rows = [
        (
            one.name, time_text(one.started_ms), one.source, one.logs, bytes_text(one.bytes),
            bytes_text(one.sent_bytes),
        )
        for one in catalog.finished
    ]  # fmt: skip
    print_table(("name", "started", "store", "logs", "size", "sent"), rows)
    for one in catalog.finished:
        if one.caveat:
            print(f"{one.name}: {one.caveat}")
    for running in catalog.running:
        print(
            f"{running.name} is not finished: its last heartbeat was at {time_text(running.renewed_ms)}"
        )


def verify(
    ctx: typer.Context,
    url: Url,
    name: Annotated[
        str | None, typer.Argument(metavar="[NAME]", help="The backup to check. [default: all]")
    ] = None,
) -> None:
    """Read every object of the backups, and name each one that is missing or damaged."""
    from woodpecker.app import backup as backups
    from woodpecker.app.backup.upkeep import mark_damage

    session: Session = ctx.obj
    with Progress(None, sys.stderr) as progress:
        found: Verified = _with_place(url, lambda place: backups.verify(place, name, progress))
    lines = [
        f"{one.problem}; needed by {', '.join(one.backups) or 'no backup'}" for one in found.damage
    ]
    checked = f"{counted(len(found.backups), 'backup')} in {counted(found.objects, 'object')}"
    session.report(found, "\n".join([*lines, f"read {checked}, {bytes_text(found.bytes)}"]))
    if found.damage:
        advice = "back up again, which replaces that data"
        try:
            session.writable()
            _with_place(url, lambda place: mark_damage(place, found), writes=True)
        except WoodpeckerError:
            advice = (
                "run `woodpecker backup --full`, because later backups would share damaged data"
            )
        raise Corrupt(
            f"{counted(len(found.damage), 'object')} missing or damaged, first {found.damage[0].object}: {advice}",
            where=found.damage[0].object,
        )


def prune(ctx: typer.Context, url: Url, keep: Keep = None) -> None:
    """Delete the data that no backup needs, including that of backups that were killed."""
    from woodpecker.app import backup as backups

    ctx.obj.writable()
    pruned = _with_place(url, lambda place: backups.prune(place, keep=keep), writes=True)
    ctx.obj.report(pruned, _pruned_text(pruned))


def delete(
    ctx: typer.Context,
    url: Url,
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="The backups to remove.")],
) -> None:
    """Remove backups by name, and delete the data that no other backup needs."""
    from woodpecker.app import backup as backups

    ctx.obj.writable()
    pruned = _with_place(url, lambda place: backups.prune(place, names=names), writes=True)
    ctx.obj.report(pruned, _pruned_text(pruned))


def _with_place(
    url: str, work: Callable[[BackupRepository], Awaitable[T]], *, writes: bool = False
) -> T:
    from woodpecker.app.backup import open_place

    async def main() -> T:
        async with open_place(url, writes=writes) as place:
            return await work(place)

    return run(main())


def _path(text: str) -> Path:
    """``Path`` drops the ``./`` that tells a folder named ``s3:`` from a URL."""
    return Path(text).absolute() if scheme_of(Path(text)) else Path(text)


def _refuse_without_place(flags: dict[str, object], directory: str) -> None:
    for flag, value in flags.items():
        if value not in (None, False):
            raise InvalidRequest(
                f"{flag} needs a place for several backups, but a plain path holds only one: name "
                f"the directory as {Path(directory).absolute().as_uri()}"
            )


def _facts(one: Finished) -> dict[str, Any]:
    return {
        "name": one.name,
        "store": one.source,
        "store_id": one.store_id,
        "started_at_ms": one.started_ms,
        "finished_at_ms": one.finished_ms,
        "logs": one.logs,
        "bytes": one.bytes,
        "sent_bytes": one.sent_bytes,
        "caveat": one.caveat,
    }


def _pruned_text(pruned: Pruned) -> str:
    names = f" ({', '.join(pruned.removed)})" if pruned.removed else ""
    return (
        f"removed {counted(len(pruned.removed), 'backup')}{names}, and deleted "
        f"{counted(pruned.objects, 'object')} with {bytes_text(pruned.bytes)}"
    )


def _warn_of(caveat: str) -> None:
    if caveat:
        warn(f"warning: {caveat}")


async def _warn_of_secret(client: Client) -> None:
    if await _needs_login(client):
        warn_of_readable_secret(client.environment.catalog.store.url)


async def _needs_login(client: Client) -> bool:
    """Return whether the service admits only users and those who know the cluster's secret."""
    from woodpecker.app.streaming import access_of

    return not (await access_of(client).load()).is_open


class _Reports(Progress):
    """Shows the progress, and each log as it finishes. JSON output reports all logs at the end."""

    def __init__(self, session: Session) -> None:
        super().__init__(None, sys.stderr)
        self.all: dict[str, ExportReport] = {}
        # Estimating the total costs requests, which is not worth it if nobody sees the bar.
        self.meter = self if sys.stderr.isatty() else None
        self._session = session

    def take(self, name: str, report: ExportReport) -> None:
        self.all[name] = report
        if not self._session.is_json:
            entries = counted(report.entries, "entry")
            self.print(f"log {name}: {entries}, {bytes_text(report.bytes)}")

    def end(self, done: str) -> None:
        self._session.report(self.all, f"{done}: {counted(len(self.all), 'log')}")
