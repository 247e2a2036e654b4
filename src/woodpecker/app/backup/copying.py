"""Copies a running store, to a place (``incremental.py``) or to a directory of files.

    <directory>/logs/<name>.wal    each log, as ``log.export`` writes it
    <directory>/backup.json        written last: log names and the streaming service's records

``planning.py`` chooses where the pchannels' logs end, and the logs are then copied one after another
while others write.

The log of a pchannel is held until it is copied [L33], and the copy is then checked for a
checkpoint [C45] and for the objects of the archive [C61]. A log that was split from another also
needs parts of that one's copy [C217].
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path

from woodpecker.app.backup.ends import CopyPlan, fold_at, overtaken
from woodpecker.app.backup.index import (
    INDEX,
    LOGS,
    Backup,
    Meter,
    Told,
    make_empty,
    write_index,
)
from woodpecker.app.backup.planning import Plan, planning
from woodpecker.app.backup.records import (
    all_of,
    layout_of,
)
from woodpecker.client.client import Client
from woodpecker.client.export import ExportReport, export_to, export_until
from woodpecker.client.export_output import FileOutput, Output
from woodpecker.client.holds import PATIENCE_S, holding
from woodpecker.client.log import Log
from woodpecker.codec.records import LastBackup
from woodpecker.errors import NotFound, Unavailable, WoodpeckerError
from woodpecker.host.file_names import new_file_for
from woodpecker.host.local_paths import local_path
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.metadata.last_backup import note_backup
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.restoring import (
    Borrowed,
    Contents,
    borrowed_by,
    can_open,
    missing_in_ancestors,
    missing_objects,
)
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    CheckpointRef,
    CheckpointsRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, log_of
from woodpecker.streaming.metadata.store import StreamRecords

COPY_RETRIES = 3
TRIMMED = "lacks entries that were trimmed meanwhile"
SIZES_AT_ONCE = 16

Target = Callable[[], Output]
"""Makes an output for one log. A later output replaces what an earlier one got."""

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Copy:
    """The copy of a pchannel's log. ``checkpoints`` are those in it, newest first."""

    checkpoints: tuple[CheckpointRef, ...]
    contents: Contents
    borrowed: Borrowed


async def back_up(
    client: Client, directory: Path, told: Told, *, meter: Meter | None = None
) -> Backup:
    """Write all logs and channels of a store into a new directory, while they are in use.

    Raises:
        InvalidRequest: the directory is not empty, or cannot be written.
        Unavailable: the copy would not be restorable. Other errors are those of ``log.export``.

    Cancellation: leaves a directory without ``backup.json``, which is never taken for a backup.
    """

    async def file_of(name: str) -> Target:
        path = new_file_for(directory / LOGS, name, ".wal")
        return partial(FileOutput, path, None if meter is None else meter.advance)

    make_empty(local_path(directory, "this kind of backup") / LOGS)
    started_ms = client.environment.runtime.now_us() // 1000
    backup = await copy_store(client, file_of, told, meter)
    write_index(directory / INDEX, backup)
    await note_success(client, started_ms)
    return backup


async def copy_store(
    client: Client, target_of: Callable[[str], Awaitable[Target]], told: Told, meter: Meter | None
) -> Backup:
    """Export each log to its target, check the copies, and return what their index must hold."""
    logs: list[str] = []
    copies: dict[str, _Copy] = {}
    async with planning(client) as plan:
        of_service = plan.pchannels
        if meter is not None:
            meter.expect(sum(await in_pool(partial(_size, client), plan.logs, SIZES_AT_ONCE)))
        for name in plan.logs:
            target = await target_of(name)
            try:
                log = await client.open_log(name)
                if name in plan.copies:
                    report, copies[of_service[name]] = await _copy_pchannel(
                        client, log, target, plan
                    )
                    await plan.release(name)
                else:
                    report = await export_to(client.environment, name, log.log_id, target())
            except NotFound:
                if await client.log_exists(name):
                    raise
                continue  # The log was deleted in the meantime.
            told(name, report)
            logs.append(name)
        records = await plan.records()
    for record in all_of(records, codec.PCHANNELS):
        if record.name not in copies:
            raise NotFound(
                f"log {record.log!r} has channels but is gone: this backup is incomplete"
            )
    _check_ancestors(layout_of(records), copies)
    checkpoints = {
        log: copies[name].checkpoints for log, name in of_service.items() if name in copies
    }
    tails = {name: one.snapshot.tail for name, one in plan.copies.items()}
    return Backup(
        logs=tuple(logs), records=records, checkpoints=checkpoints, tails=tails, caveat=plan.caveat
    )


async def note_success(client: Client, started_ms: int) -> None:
    """Record a finished backup in its store, for the metric of its age, if the client may write."""
    env = client.environment
    if env.read_only:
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
    except NotFound:
        return 0
    segments = sum(one.bytes for one in manifest.pages) + sum(s.bytes for s in manifest.segments)
    return segments + sum(one.size for one in objects)


def _check_ancestors(layout: LayoutRecord, copies: Mapping[str, _Copy]) -> None:
    """Raise Unavailable if a child needs something that its ancestors' copies lack [C217]."""
    contents = {pchannel: copy.contents for pchannel, copy in copies.items()}
    for pchannel, copy in copies.items():
        if missing := missing_in_ancestors(layout, pchannel, copy.borrowed, contents):
            raise overtaken(log_of(pchannel), f"lacks {missing}")


async def _copy_pchannel(
    client: Client, log: Log, target: Target, plan: Plan
) -> tuple[ExportReport, _Copy]:
    """Export a pchannel's log as planned, or up to a later tail if retention has overtaken that."""
    outcome = await _try_copy(client, log, target, plan.copies[log.name])
    for _ in range(COPY_RETRIES):
        if not isinstance(outcome, str):
            break
        async with holding(client.environment, log.name, log.log_id):
            if later := await plan.later(log):
                outcome = await _try_copy(client, log, target, later)
    if isinstance(outcome, str):
        raise overtaken(log.name, outcome)
    return outcome


async def _try_copy(
    client: Client, log: Log, target: Target, plan: CopyPlan
) -> tuple[ExportReport, _Copy] | str:
    """Export a log, and check that a leader could open the copy. If not, return what is wrong."""
    env, manifest = client.environment, plan.snapshot.manifest
    records, key = StreamRecords(env.catalog.store, env.runtime), codec.CHECKPOINTS.key(log.log_id)
    planned = max(manifest.trim_point, manifest.anchor.seq), plan.end
    output = target()
    try:
        report = await export_until(env, plan.snapshot, plan.end, output)
    except Unavailable:
        if await log.earliest() == manifest.trim_point:
            raise
        return TRIMMED
    last = (await records.load(key)).record or CheckpointsRecord()
    named = {ref.object: ref for ref in (*plan.checkpoints, *last.checkpoints)}
    earliest, digests = output.earliest, output.digests
    if (earliest, report.next_seq) != planned:
        return TRIMMED
    copied = [ref for ref in named.values() if digests.get(ref.object) == ref.digest]
    copied.sort(key=lambda ref: ref.seq, reverse=True)
    if not can_open((ref.seq for ref in copied), earliest=earliest, tail=plan.end):
        return "contains no usable checkpoint"
    # After a restore, ``has_archive`` is missing until the log gets a leader.
    may_name_objects = last.has_archive or any(ref.copied for ref in copied)
    fold = await fold_at(log, plan.end, copied, env.runtime) if may_name_objects else Fold()
    if fold is None or missing_objects(fold, digests):
        return "may lack objects of its archive"
    contents = Contents(earliest=earliest, objects=digests)
    return report, _Copy(checkpoints=tuple(copied), contents=contents, borrowed=borrowed_by(fold))
