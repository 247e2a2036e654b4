"""Copies a running store, to a place (``incremental.py``) or to a directory of files.

    <directory>/logs/<name>.wal    each log, as ``log.export`` writes it
    <directory>/backup.json        written last: log names and the streaming service's records

``planning.py`` chooses where the pchannels' logs end, and the logs are then copied one after another
while others write.

Each log is held until it is copied [L33]. The copy of a pchannel's log is checked for a checkpoint
[C45] and for the objects of the archive [C61]. A log that was split from another also needs parts
of that one's copy [C217].

[C244] A backup is good only if its store was whole, it is one moment of the service, it has all
that was acknowledged before it began, and all its data matched the store's own checksums. Any other
keeps what could be copied, lists what it lacks, and ends with an error.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from woodpecker.app.unadopted_replicas import NeededLogs, is_overtaken, stranded
from woodpecker.base.host.file_names import new_file_for
from woodpecker.base.host.local_paths import local_path
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import run_on_path
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.export.export import (
    ExportExtent,
    ExportReport,
    export_until,
    take_snapshot,
    with_tail,
)
from woodpecker.log.export.export_output import CannotWrite, FileOutput, Output
from woodpecker.log.formats.records import LastBackup
from woodpecker.log.handle import Log, snapshot_log_of
from woodpecker.log.metadata.last_backup import note_backup
from woodpecker.log.replicas.channel_snapshots import listings_in
from woodpecker.log.rules.channel_snapshots import Listing
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import may_be_hidden
from woodpecker.log.upkeep.held_deletions import seeing_deleted
from woodpecker.log.upkeep.holds import PATIENCE_S, holding
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.restoring import (
    Borrowed,
    Contents,
    borrowed_by,
    can_open,
    missing_in_ancestors,
    own_objects,
)
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.forks import load_history
from woodpecker.tools.backup.checking import ObjectChecks
from woodpecker.tools.backup.ends import CopyPlan, fold_at, overtaken
from woodpecker.tools.backup.index import INDEX, LOGS, Backup, Meter, Told, make_empty, write_index
from woodpecker.tools.backup.locating import refuse_inside_store
from woodpecker.tools.backup.planning import Plan, SplitMeanwhile, planning
from woodpecker.tools.backup.problems import advice_for, as_one, texts_of
from woodpecker.tools.backup.records import layout_of
from woodpecker.tools.backup.replicas import ReplicaCopies

COPY_RETRIES = 3
TRIMMED = "lacks entries that were trimmed meanwhile"
SIZES_AT_ONCE = 16

Target = Callable[[], Output]
"""Makes an output for one log. A later output replaces what an earlier one got."""

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Needs:
    """What the fold at the end of a copy names: objects of its own log, and parts of its ancestors."""

    objects: Sequence[str]
    borrowed: Borrowed


@dataclass(frozen=True, slots=True, kw_only=True)
class _Copy:
    """The copy of a pchannel's log. ``checkpoints`` are those in it, newest first."""

    report: ExportReport
    checkpoints: tuple[CheckpointRef, ...]
    contents: Contents
    borrowed: Borrowed
    problems: Sequence[WoodpeckerError]
    is_overtaken: bool


async def back_up(
    client: Client, directory: Path, told: Told, *, meter: Meter | None = None
) -> Backup:
    """Write all logs and channels of a store into a new directory, while they are in use.

    Raises:
        InvalidRequest: the directory is not empty, lies in a store, or cannot be written.
        Corrupt, NotFound, Unavailable: the backup lacks something. What it has can be restored,
            unless it has no log at all.

    Cancellation: leaves a directory without ``backup.json``, which is never taken for a backup.
    """

    async def file_of(name: str) -> Target:
        path = await run_on_path(directory, partial(new_file_for, directory / LOGS, name, ".wal"))
        return partial(FileOutput, path, None if meter is None else meter.advance)

    async def discard() -> None:
        for path in await run_on_path(directory, lambda: [*(directory / LOGS).iterdir()]):
            await run_on_path(directory, path.unlink)

    env = client.environment
    await refuse_inside_store(local_path(directory, "this kind of backup"), env.runtime)
    await env.require_whole()
    await run_on_path(directory, partial(make_empty, directory / LOGS))
    started_ms = env.runtime.now_us() // 1000
    backup, problems = await copy_store(client, file_of, told, meter, discard)
    await run_on_path(directory, partial(write_index, directory / INDEX, backup))
    if problems:
        raise as_one(f"the backup in {directory} is incomplete", problems, advice_for(problems))
    await note_success(client, started_ms)
    return backup


async def copy_store(
    client: Client,
    target_of: Callable[[str], Awaitable[Target]],
    told: Told,
    meter: Meter | None,
    discard: Callable[[], Awaitable[None]],
) -> tuple[Backup, list[WoodpeckerError]]:
    """Export each log to its target, and return the index and what keeps the backup from being good.

    If it has to start again, it has ``discard`` drop the copies, and tells of the logs once more.

    Raises: the errors of the logs, if none could be copied; those of the store and the targets.
    """
    # Each repeat needs a new split, and a store has at most MOST_SPLITS of them.
    while True:
        try:
            return await _copy_once(client, target_of, told, meter)
        except SplitMeanwhile as reason:
            _log.warning("%s, so the backup starts again to include the new logs", reason)
        await discard()


async def _copy_once(
    client: Client, target_of: Callable[[str], Awaitable[Target]], told: Told, meter: Meter | None
) -> tuple[Backup, list[WoodpeckerError]]:
    async with planning(client) as plan:
        if meter is not None:
            meter.expect(sum(await in_pool(partial(_size, client), plan.logs, SIZES_AT_ONCE)))
        copier, logs = _Copier(client, plan), []
        await copier.fold_all()
        for name in plan.logs:
            if name in plan.copies:
                await plan.check_splits()
            target = await target_of(name)
            try:
                report = await copier.copy(name, target)
            except CannotWrite:
                raise
            except WoodpeckerError as error:
                await plan.lose(name, error)
            else:
                told(name, report)
                logs.append(name)
            finally:
                await plan.release(name)
        records = await plan.records()
    problems = [_missing(name, error) for name, error in sorted(plan.lost.items())]
    if problems and not logs:
        raise as_one("nothing could be backed up", problems)
    problems += plan.damage + copier.problems
    problems += await copier.replicas.problems()
    problems += await copier.needed_logs.problems(client.environment)
    contents = {plan.pchannels[name]: copy.contents for name, copy in copier.copies.items()}
    for name, copy in copier.copies.items():
        pchannel = plan.pchannels[name]
        if missing := missing_in_ancestors(layout_of(records), pchannel, copy.borrowed, contents):
            problems.append(overtaken(log_of(pchannel), f"lacks {missing}"))
    if plan.caveat:
        problems.append(Unavailable(plan.caveat))
    backup = Backup(
        logs=tuple(logs),
        records=records,
        checkpoints={name: copy.checkpoints for name, copy in copier.copies.items()},
        tails={name: planned.snapshot.tail for name, planned in plan.copies.items()},
        caveat=plan.caveat,
        lacks=texts_of(problems),
        short_logs=(*copier.short_logs, *copier.replicas.short_logs),
        hidden_logs=tuple(sorted({*plan.hidden, *filter(may_be_hidden, plan.lost)})),
        is_checked=True,
    )
    return backup, problems


async def _check_unadopted(
    log: Log, listings: list[Listing], channels: Channels, copied: Container[str]
) -> list[Corrupt]:
    """Return an error for each replica that cannot start from the copy, but might from the store."""
    saved, problems = snapshot_log_of(log), []
    for listing in listings:
        for error in await stranded(saved, [listing], channels, copied):
            if await is_overtaken(saved, listing, channels):
                _log.warning("the backup lacks nothing that the store has, but in both, %s", error)
            else:
                problems.append(error)
    return problems


def _missing(name: str, error: WoodpeckerError) -> WoodpeckerError:
    return as_one(f"log {name!r} is missing", [error])


async def note_success(client: Client, started_ms: int) -> None:
    """Record a finished backup in its store, for the metric of its age, if the client may write."""
    env = client.environment
    if env.read_only:
        _log.warning(
            "the backup is complete, but `woodpecker status` and the alert on its age do not "
            "count it, because access to the store is read-only: watch `woodpecker backups list`"
        )
        return
    try:
        async with asyncio.timeout(PATIENCE_S):
            await note_backup(env.catalog.store, env.runtime, LastBackup(started_ms=started_ms))
    except (WoodpeckerError, TimeoutError) as error:
        reason = str(error) or "the store does not answer"
        _log.warning("the backup is complete, but the store's metrics do not show it: %s", reason)


async def _size(client: Client, name: str) -> int:
    """Estimate the size of a log's export. The size of an open segment is unknown."""
    try:
        manifest = await client.environment.catalog.read(name)
        objects = await (await client.open_log(name)).objects.list()
    except NotFound, Corrupt:
        return 0
    segments = sum(page.bytes for page in manifest.pages) + sum(s.bytes for s in manifest.segments)
    return segments + sum(obj.size for obj in objects)


class _Copier:
    """Copies the logs of a plan, and checks the copies.

    Attributes:
        copies: those of the pchannels, by the name of the log.
        problems: what is wrong with the logs that were copied.
        replicas: those of the channels at the cut.
        needed_logs: the logs in which those channels have snapshots that are not adopted yet.
        short_logs: as in ``Backup``. A restore of one channel finds damage in an archive by itself.
    """

    def __init__(self, client: Client, plan: Plan) -> None:
        self.copies: dict[str, _Copy] = {}
        self.problems: list[WoodpeckerError] = []
        self.needed_logs = NeededLogs()
        self.short_logs: list[str] = []
        self._env = seeing_deleted(client.environment)
        self._records = StreamRecords(self._env.catalog.store, self._env.runtime)
        self._plan = plan
        self._checks = ObjectChecks()
        self._needs: dict[str, _Needs | None] = {}
        self._channels = Channels(plan.partitions())  # filled only if there are replicas
        self._has_replicas = bool(plan.hidden) or any(
            listings_in(start.cursors) for start in plan.starts.values()
        )
        self.replicas = ReplicaCopies(self._env, self._channels, plan.hidden)

    async def fold_all(self) -> None:
        """Find out what the pchannels need. A parent may be copied before its child."""
        for name, plan in self._plan.copies.items():
            # The copy meets the same error, or else notices that this has failed.
            with suppress(WoodpeckerError):
                self._needs[name] = await self._fold(plan)
        await self.replicas.choose()

    async def copy(self, name: str, target: Target) -> ExportReport:
        """Export one log. Raises: whatever leaves no usable copy."""
        if name not in self._plan.copies:
            return await self._copy_plain(name, target)
        copy = self.copies[name] = await self._copy_pchannel(name, target)
        self.problems += copy.problems
        if self._plan.damage or not self._plan.copies[name].snapshot.is_certain:
            self.short_logs.append(name)
        return copy.report

    async def _copy_plain(self, name: str, target: Target) -> ExportReport:
        start, output = self.replicas.start_of(name, self._plan.starts[name]), target()
        output.wants = self.replicas.filter_of(name)
        log, snapshot = self._log_of(start.manifest), await with_tail(self._env, start)
        try:
            report = await export_until(self._env, snapshot, None, output)
        except Unavailable:
            if await log.earliest() == start.manifest.trim_point:
                raise
            output, snapshot = target(), await take_snapshot(self._env, name, log.log_id)
            output.wants = self.replicas.filter_of(name)
            report = await export_until(self._env, snapshot, None, output)
        # Without a hold, a deletion may have removed objects before they were listed.
        await self._env.catalog.read(name, log_id=log.log_id)
        problems = _problems_of(snapshot, output)
        if output.earliest > _earliest(start.manifest):
            problems.append(overtaken(name, TRIMMED))
        await self.replicas.check(name, output.digests)
        listings = listings_in(snapshot.cursors)
        self.needed_logs.add_listings(name, listings_in(snapshot.cursors, fenced=True))
        problems += await _check_unadopted(log, listings, self._channels, output.digests)
        self.problems += problems
        self.short_logs += [name] if problems else []
        return report

    async def _copy_pchannel(self, name: str, target: Target) -> _Copy:
        """Export a pchannel's log as planned, or up to a later tail if retention has overtaken that."""
        plan = self._plan.copies[name]
        log = self._log_of(plan.snapshot.manifest)
        outcome = await self._try_copy(target, plan, self._needs.pop(name, None))
        for _ in range(COPY_RETRIES):
            if isinstance(outcome, _Copy) and not outcome.is_overtaken:
                break
            async with holding(self._env, name, log.log_id):
                if later := await self._plan.later(log):
                    outcome = await self._try_copy(target, later, await self._fold(later))
        if isinstance(outcome, str):
            raise overtaken(name, outcome)
        return outcome

    async def _try_copy(self, target: Target, plan: CopyPlan, needs: _Needs | None) -> _Copy | str:
        """Export a log, and check that a leader could open the copy. If not, return what is wrong."""
        manifest, output = plan.snapshot.manifest, target()
        log = self._log_of(manifest)
        output.checks_of = partial(self._checks.of, self._plan.pchannels[log.name])
        try:
            report = await export_until(self._env, plan.snapshot, plan.end, output)
        except Unavailable:
            if await log.earliest() == manifest.trim_point:
                raise
            return TRIMMED
        if (output.earliest, report.next_seq) != (_earliest(manifest), plan.end):
            return TRIMMED
        last = await self._checkpoints_of(log)
        named = {ref.object: ref for ref in (*plan.checkpoints, *last.checkpoints)}
        copied = [ref for ref in named.values() if output.digests.get(ref.object) == ref.digest]
        copied.sort(key=lambda ref: ref.seq, reverse=True)
        if not can_open((ref.seq for ref in copied), earliest=output.earliest, tail=plan.end):
            return "contains no usable checkpoint"
        if needs is None:
            return "cannot be checked against its checkpoints"
        problems, is_overtaken = _problems_of(plan.snapshot, output), False
        if missing := [name for name in needs.objects if name not in output.digests]:
            lacks = f"lacks {len(missing)} objects of its archive, such as {missing[0]}"
            is_overtaken = not await log.is_held()
            lost = Corrupt(f"log {log.name!r} {lacks}", where=log.name)
            problems.append(overtaken(log.name, lacks) if is_overtaken else lost)
        return _Copy(
            report=report,
            checkpoints=tuple(copied),
            contents=Contents(earliest=output.earliest, objects=output.digests),
            borrowed=needs.borrowed,
            problems=problems,
            is_overtaken=is_overtaken,
        )

    async def _fold(self, plan: CopyPlan) -> _Needs | None:
        """Note the slices that the copy must have, or return None if the log cannot be folded."""
        log, refs = self._log_of(plan.snapshot.manifest), plan.checkpoints
        # After a restore, ``has_archive`` is missing until the log gets a leader.
        has_slices = (await self._checkpoints_of(log)).has_archive or any(r.copied for r in refs)
        is_needed = has_slices or self._has_replicas
        fold = await fold_at(log, plan.end, refs, self._env.runtime)
        if fold is None and is_needed:
            return None
        fold = fold or Fold()
        self.needed_logs.add_partitions(fold)
        if self._has_replicas or fold.holds:
            self._channels.add(fold, await load_history(log))
        self._checks.add(self._plan.pchannels[log.name], fold)
        return _Needs(objects=own_objects(fold), borrowed=borrowed_by(fold))

    async def _checkpoints_of(self, log: Log) -> CheckpointsRecord:
        stored = await self._records.load(codec.CHECKPOINTS.key(log.log_id))
        return stored.record or CheckpointsRecord()

    def _log_of(self, manifest: Manifest) -> Log:
        return Log(self._env, manifest.name, manifest.log_id)


def _earliest(manifest: Manifest) -> int:
    return max(manifest.trim_point, manifest.anchor.seq)


def _problems_of(snapshot: ExportExtent, output: Output) -> list[WoodpeckerError]:
    if snapshot.is_certain:
        return [*output.damage]
    return [snapshot.uncertain_end("back up"), *output.damage]
