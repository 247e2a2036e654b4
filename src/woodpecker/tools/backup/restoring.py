"""Restores a whole backup as a new store, or one plain log of it into any store."""

import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import ExportReport
from woodpecker.log.export.import_file import PASSES, import_frames
from woodpecker.log.formats.records import RestoreRecord
from woodpecker.log.handle import Log
from woodpecker.log.rules.manifest import Options, Segment
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.replicas.hidden_log import CLAIM, HiddenLogs
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.streaming.core.backup.logins import admitted_by
from woodpecker.streaming.core.replicas.names import vcid_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.backup.core.catalog import Finished
from woodpecker.tools.backup.index import Backup, Meter, Told
from woodpecker.tools.backup.place import BackupRepository
from woodpecker.tools.backup.problems import as_one, texts_of
from woodpecker.tools.backup.service import restore_service
from woodpecker.tools.backup.sources import Source, open_backup, open_directory

MOST_SHOWN = 5
IF_LOST = (
    "Everything else is restored, but nothing can write to the store. Delete it and restore "
    "another backup, or repeat this command with --accept-loss to use it as it is"
)

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """What the owner has decided.

    Attributes:
        accepts_loss: the new store may be used although something could not be restored.
        confirms_users: everybody who had access at the backup, and is still listed, may have it.
        keeps_expired: as in ``AgeLimits``.
    """

    accepts_loss: bool = False
    confirms_users: bool = False
    keeps_expired: bool | None = None


DEFAULTS = Choices()


async def restore(
    client: Client,
    directory: Path,
    told: Told,
    *,
    choices: Choices = DEFAULTS,
    meter: Meter | None = None,
) -> Backup:
    """Restore the backup in a directory. Raises: as ``open_directory`` and ``restore_all``."""
    source = await open_directory(directory)
    await restore_all(client, source, told, choices, meter=meter)
    return source.index.backup


async def restore_from(
    client: Client,
    place: BackupRepository,
    chosen: Finished,
    told: Told,
    *,
    meter: Meter | None = None,
) -> None:
    """Restore a backup of a place, to which nothing is written. Raises: as ``restore_all``."""
    await restore_all(client, await open_backup(place, chosen), told, meter=meter)


async def restore_all(
    client: Client,
    source: Source,
    told: Told,
    choices: Choices = DEFAULTS,
    *,
    meter: Meter | None = None,
) -> None:
    """Restore the logs and channels of a backup into a store that has none.

    Raises:
        InvalidRequest: the store is in use. Other errors are those of ``client.import_log``.
        Corrupt: the backup lacks something. Everything else is restored, but the store stays
            marked as unfinished [C229].
        InvalidRequest: the users are not confirmed. The store stays marked in the same way [C1013].

    Cancellation: some logs may have been restored. Delete the store and start again.
    """
    env, identity = client.environment, source.index.digest
    records = StreamRecords(env.catalog.store, env.runtime)
    mark = (await records.load(codec.RESTORE)).record
    if mark is not None and mark.backup == identity and not mark.is_finished:
        problems: list[WoodpeckerError] = [
            Corrupt(problem, where=source.where) for problem in mark.lacks
        ]
    else:
        await _refuse_used(client)
        await records.change(codec.RESTORE, lambda _: RestoreRecord(is_finished=False))
        if meter is not None:
            meter.expect(PASSES * source.size_bytes())
        try:
            problems = await _restore(client, source, told, choices, meter)
        except WoodpeckerError as error:
            error.args = (f"{error}; delete the new store before you try again",)
            raise
    lacks = texts_of(problems)
    is_short = bool(lacks) and not choices.accepts_loss
    held = "" if choices.confirms_users else await _unconfirmed_access(records)
    mark = RestoreRecord(is_finished=not (is_short or held), backup=identity, lacks=lacks)
    await records.change(codec.RESTORE, lambda _: mark)
    if is_short:
        advice = f"{IF_LOST}. Besides, {held}" if held else IF_LOST
        raise as_one(f"{source.where} cannot be restored whole", problems, advice)
    if held:
        raise InvalidRequest(
            f"{source.where} is restored, but the store cannot be used yet: {held}"
        )
    for text in lacks:
        _log.warning("accepted as lost: %s", text)


async def _unconfirmed_access(records: StreamRecords) -> str:
    """Say whose access has come back, if anybody's has. Nothing shows what was removed since."""
    names = admitted_by((await records.load(codec.ACCESS)).record or Rules())
    if not names:
        return ""
    return (
        f"it gives access to {', '.join(names)}, as at the time of the backup. Check `woodpecker "
        "user list` and `woodpecker acl list` in the new store, take away again what you have "
        "taken away since, and restore the same backup again with --confirm-users"
    )


async def _refuse_used(client: Client) -> None:
    env = client.environment
    await env.require_whole()
    env.is_known_whole = False
    if await client.list_logs() or await env.catalog.store.list(codec.ROOT, limit=1):
        raise InvalidRequest(
            f"{env.url} has logs or channels already: restore into a new store, or bring single "
            "ones into this store with --channel NAME or --log NAME"
        )


async def _restore(
    client: Client, source: Source, told: Told, choices: Choices, meter: Meter | None
) -> list[WoodpeckerError]:
    """Restore what the backup has, and return what it lacks."""
    env, backup, logs = client.environment, source.index.backup, dict[str, Log]()
    ages = AgeLimits(env.runtime.now_us(), keeps_expired=choices.keeps_expired)
    problems: list[WoodpeckerError] = [
        Corrupt(fault, where=source.where) for fault in backup.faults
    ]
    for name in backup.logs:
        try:
            report = await restore_log(env, source, name, name, ages, meter)
        except Corrupt as error:
            await source.check_kept()
            problems.append(as_one(f"log {name!r} is missing", [error]))
        else:
            told(name, report)
            logs[name] = await client.open_log(name)
    for name in backup.hidden_logs:
        # Its channel still has the replicas' holds, for which a repair then makes new records.
        if name not in logs and (vcid := vcid_of(name)):
            await HiddenLogs(env).create(vcid)
    problems += await restore_service(client, backup, logs, ages)
    warn_of_retention(ages)
    return problems


async def restore_log(
    env: Environment, source: Source, name: str, new_name: str, ages: AgeLimits, meter: Meter | None
) -> ExportReport:
    """Import one log of a backup. Raises: as ``client.import_log``."""
    adjust = partial(restored_options, ages, new_name)
    claim = CLAIM if name in source.index.backup.hidden_logs else None
    async with source.frames(name, None if meter is None else meter.advance) as frames:
        return await import_frames(env, new_name, frames, adjust=adjust, claim=claim)


def restored_options(
    ages: AgeLimits, name: str, options: Options, segments: Sequence[Segment]
) -> Options:
    """Return the options that a log with these segments gets [C247]."""
    spans = [
        (segment.first_timestamp_us, segment.last_timestamp_us)
        for segment in segments
        if segment.end is not None and segment.end.seq > segment.base_seq
    ]
    is_removed = ages.removes("log", name, options.retention_age_s, spans)
    return replace(options, retention_age_s=None) if is_removed else options


def warn_of_retention(ages: AgeLimits) -> None:
    """Say what the age limits mean for the restored messages [C247]."""
    for (kind, name), age_s in ages.removed.items():
        _log.warning(
            "retention would have emptied much of %s %s at once, so it now has no age limit. To "
            "set that again, run `woodpecker %s alter %s --retention-age-s %ds`",
            kind, name, kind, name, age_s,
        )  # fmt: skip
    if ages.expiring:
        names = ", ".join(" ".join(pair) for pair in ages.expiring[:MOST_SHOWN])
        more = len(ages.expiring) - MOST_SHOWN
        _log.warning(
            "retention will remove the oldest messages of %s%s, which have passed the age limit. "
            "To keep them, restore with --keep-expired, under another name or into a new store",
            names, f" and {more} more" if more > 0 else "",
        )  # fmt: skip
