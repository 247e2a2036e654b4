"""``woodpecker backup``, and the group ``backups`` for the backups in a place."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.host.local_paths import scheme_of
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_json,
    print_table,
    time_text,
)
from woodpecker.cli.common.progress import ProgressBar
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.backup_common import (
    Reports,
    Where,
    facts,
    path_of,
    refuse_without_place,
    with_place,
)
from woodpecker.cli.log.portable import copying
from woodpecker.cli.log.restore import restore
from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.tools.backup.core.catalog import by_store, verdict_of

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.tools.backup.core.catalog import Catalog, Finished
    from woodpecker.tools.backup.place import BackupRepository
    from woodpecker.tools.backup.upkeep import Damage, Pruned, Verified

Url = Annotated[
    str, typer.Argument(metavar="URL", help="The place, such as s3://bucket/prefix or file:///dir.")
]
KeepOwn = Annotated[
    int | None,
    typer.Option(
        min=1, metavar="N", help="Remove all but the newest N good backups of this store."
    ),
]
AllStores = Annotated[
    bool,
    typer.Option("--all-stores", help="Apply --keep to every store in the place, each by itself."),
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
    keep: KeepOwn = None,
    full: Annotated[
        bool,
        typer.Option("--full", help="Copy everything, and share nothing with earlier backups."),
    ] = False,
) -> None:
    """Copy all logs and channels of a store to a bucket or a directory.

    The store can stay in use during the backup. A backup to a URL copies only what is new since the
    last one there. A plain path must be a new directory, and gets a complete copy.
    A backup that lacks anything keeps the rest, says what is missing, and ends with an error. So
    does one of a busy service without write access, which cannot find a consistent moment.
    """
    if scheme_of(directory):
        _back_up_to_place(ctx.obj, directory, keep, is_full=full)
        return
    refuse_without_place({"--keep": keep, "--full": full}, directory)
    path = path_of(directory)

    async def work(client: Client) -> None:
        from woodpecker.tools.backup import back_up

        await back_up(client, path, reports.take, meter=reports.meter)

    with Reports(ctx.obj) as reports:
        copying(ctx.obj, work)
    reports.end(f"backed up the store to {path}")


def _back_up_to_place(session: Session, url: str, keep: int | None, *, is_full: bool) -> None:
    from woodpecker.tools import backup as backups

    listed: list[tuple[str, Finished]] = []

    async def work(client: Client) -> None:
        async with backups.open_place(url, creates=True) as place:
            await backups.back_up_to(
                client, place, reports.take, is_full=is_full, meter=reports.meter,
                on_listed=lambda made: listed.append((place.url, made)),
            )  # fmt: skip

    incomplete, reports = None, Reports(session)
    try:
        with reports:
            copying(session, work)
    except WoodpeckerError as error:
        if not listed:
            raise
        incomplete = error
    ((shown, made),) = listed
    if not session.is_json:
        print(
            f"backed up {'a part of ' if made.lacks else ''}the store to {shown} as {made.name}: "
            f"{counted(made.logs, 'log')}, {bytes_text(made.bytes)}, sent {bytes_text(made.sent_bytes)}"
        )
    pruned = None
    try:
        if keep is not None:
            pruned = _prune(session, url, keep=keep, beside=made)
    finally:
        # The backup is finished even if the pruning fails.
        if session.is_json:
            damaged = _names_in(() if pruned is None else pruned.damage)
            print_json({"backup": facts(made, damaged), "logs": reports.all, "pruned": pruned})
    if pruned is not None and not session.is_json:
        print(_pruned_text(pruned))
    if incomplete is not None:
        raise incomplete
    _end_pruning(session, url, pruned)


def list_backups(ctx: typer.Context, url: Url) -> None:
    """List the finished backups in a place, oldest first, with their verdicts."""
    session: Session = ctx.obj

    async def work(place: BackupRepository) -> tuple[Catalog, set[str]]:
        catalog = (await place.newest()).catalog
        return catalog, await place.damaged(catalog.finished)

    catalog, damaged = with_place(url, work)
    if session.is_json:
        print_json([facts(finished, damaged) for finished in catalog.finished])
        return
    stores = list(by_store(catalog.finished))
    rows = [
        (
            finished.name, time_text(finished.started_ms), _store_text(finished, stores),
            finished.logs, bytes_text(finished.bytes), bytes_text(finished.sent_bytes),
            verdict_of(finished, damaged),
        )
        for finished in catalog.finished
    ]  # fmt: skip
    print_table(("name", "started", "store", "logs", "size", "sent", "verdict"), rows)
    for finished in catalog.finished:
        for text in dict.fromkeys(filter(None, (*finished.lacks, finished.caveat))):
            print(f"{finished.name}: {text}")
    for running in catalog.running:
        print(
            f"{running.name} is not finished: its last heartbeat was at {time_text(running.renewed_ms)}"
        )


def _store_text(backup: Finished, stores: Sequence[tuple[str, str, str]]) -> str:
    """Name a backup's store, and number the stores that have had the same URL."""
    namesakes = [store for store in stores if store[1] == backup.source]
    number = f" (store {namesakes.index(backup.store) + 1})" if len(namesakes) > 1 else ""
    return (backup.source or "unknown") + number


def verify(
    ctx: typer.Context,
    url: Url,
    name: Annotated[
        str | None, typer.Argument(metavar="[NAME]", help="The backup to check. [default: all]")
    ] = None,
) -> None:
    """Read every object of the backups, and name each one that is missing or damaged."""
    from woodpecker.tools import backup as backups
    from woodpecker.tools.backup.upkeep import mark_damage

    session: Session = ctx.obj
    with ProgressBar(None, sys.stderr) as progress:
        found: Verified = with_place(url, lambda place: backups.verify(place, name, progress))
    lines = [
        f"{damage.problem}; needed by {', '.join(damage.backups) or 'no backup'}"
        for damage in found.damage
    ]
    lines += [
        f"{name} is incomplete: `woodpecker backups list` says why" for name in found.incomplete
    ]
    checked = f"{counted(len(found.backups), 'backup')} in {counted(found.objects, 'object')}"
    session.report(found, "\n".join([*lines, f"read {checked}, {bytes_text(found.bytes)}"]))
    advice = "back up again, which replaces that data"
    if found.damage or found.recovered:
        try:
            session.writable()
            with_place(url, lambda place: mark_damage(place, found), writes=True)
        except WoodpeckerError:
            advice = (
                "run `woodpecker backup --full`, because later backups would share damaged data"
            )
    _raise_damage(session, url, found.damage, advice)
    if found.backups and found.backups[-1] in found.incomplete:
        raise Corrupt(
            f"backup {found.backups[-1]} is incomplete: remove the cause, and back up again",
            where=url,
        )


def _end_pruning(session: Session, url: str, pruned: Pruned | None) -> None:
    if pruned is not None:
        advice = "older backups were kept instead. Back up again, which replaces that data"
        _raise_damage(session, url, pruned.damage, advice)


def _prune(
    session: Session,
    url: str,
    *,
    keep: int | None = None,
    beside: Finished | None = None,
    names: Sequence[str] = (),
) -> Pruned:
    from woodpecker.tools import backup as backups

    try:
        work = partial(backups.prune, keep=keep, beside=beside, names=names)
        return with_place(url, work, writes=True)
    except Corrupt:
        _tell_store(session, url, set())
        raise


def _tell_store(
    session: Session, url: str, damaged: set[str], removed: Sequence[Finished] = ()
) -> bool:
    """Keep unusable backups out of the store's metric. Return False if it is not their store."""
    from woodpecker.tools.backup.last_good import withdraw_unusable

    async def work(place: BackupRepository) -> bool:
        async with session.connect() as client:
            return await withdraw_unusable(client, place, damaged, removed)

    with suppress(WoodpeckerError):
        return with_place(url, work)
    return False


def _raise_damage(session: Session, url: str, damage: Sequence[Damage], advice: str) -> None:
    """End with an error if there is damage, after telling the store's metric of it."""
    if not damage:
        return
    if names := _names_in(damage):
        advice += (
            ". The store's metric and alert no longer count these backups"
            if _tell_store(session, url, names)
            else ". To correct the store's metric and alert, repeat this with its --store"
        )
    raise Corrupt(
        f"{counted(len(damage), 'object')} missing or damaged, first {damage[0].object}: {advice}",
        where=damage[0].object,
    )


def _names_in(damage: Sequence[Damage]) -> set[str]:
    return {name for damaged in damage for name in damaged.backups}


def prune(
    ctx: typer.Context,
    url: Url,
    keep: KeepOwn = None,
    all_stores: AllStores = False,
    yes: Yes = False,
) -> None:
    """Delete the data that no backup needs, including that of backups that were killed."""
    session: Session = ctx.obj
    session.writable()
    beside = None
    if keep is None and all_stores:
        raise InvalidRequest("--all-stores needs --keep")
    if keep is not None:
        finished = _finished_in(url)
        beside = None if all_stores or not finished else _last_own(session, finished)
        whose = "each store" if beside is None else beside.source or "the store"
        confirm(f"remove all but the newest {counted(keep, 'good backup')} of {whose}", yes=yes)
    pruned = _prune(session, url, keep=keep, beside=beside)
    session.report(pruned, _pruned_text(pruned))
    _end_pruning(session, url, pruned)


def _last_own(session: Session, finished: Sequence[Finished]) -> Finished:
    """Return the last backup of the selected store, or of the only one if none is selected."""
    from woodpecker.app.store.marker import store_id_in

    async def identify(client: Client) -> tuple[str, str]:
        return await store_id_in(client.environment.catalog.store), client.environment.url

    if session.config.source("store") == "default" and len(by_store(finished)) == 1:
        return finished[-1]
    try:
        here = session.with_client(identify, reads=True)
    except WoodpeckerError as error:
        reason = str(error)
    else:
        if own := [backup for backup in finished if (backup.store_id, backup.source) == here]:
            return own[-1]
        reason = f"the place has no backup of {here[1]}"
    raise InvalidRequest(
        f"nothing was removed: select the store whose backups --keep counts with --store, or add "
        f"--all-stores ({reason})"
    )


def delete(
    ctx: typer.Context,
    url: Url,
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="The backups to remove.")],
    yes: Yes = False,
) -> None:
    """Remove backups by name, also unfinished ones, and delete the data that no other backup needs."""
    session: Session = ctx.obj
    session.writable()
    before, note = _finished_in(url), ""
    confirm(f"remove {counted(len(names), 'backup')} ({', '.join(names)})", yes=yes)
    try:
        pruned = _prune(session, url, names=names)
    finally:
        # The backups may be gone although their data could not be deleted.
        with suppress(WoodpeckerError):
            note = _tell_of_removed(session, url, before)
    session.report(pruned, _pruned_text(pruned) + note)


def _finished_in(url: str) -> Sequence[Finished]:
    return with_place(url, lambda place: place.newest()).catalog.finished


def _tell_of_removed(session: Session, url: str, before: Sequence[Finished]) -> str:
    """Correct the store's time of its last backup, or return a line that says it is wrong."""
    left = _finished_in(url)
    removed = [finished for finished in before if finished not in left]
    if not removed or _tell_store(session, url, set(), removed):
        return ""
    newest = {finished.store: finished for finished in before if not finished.is_incomplete}
    return "".join(
        f"\nthe status and alert of {finished.source or 'its store'} may still count "
        f"{finished.name}, because --store gave no write access to it: back that store up again "
        "if it is in use"
        for finished in newest.values()
        if finished in removed
    )


def _pruned_text(pruned: Pruned) -> str:
    names = f" ({', '.join(pruned.removed)})" if pruned.removed else ""
    return (
        f"removed {counted(len(pruned.removed), 'backup')}{names}, and deleted "
        f"{counted(pruned.objects, 'object')} with {bytes_text(pruned.bytes)}"
    )
