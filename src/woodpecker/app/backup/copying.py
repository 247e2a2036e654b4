"""Copies a running store to a directory of files.

    <directory>/logs/<name>.wal    each log, as ``log.export`` writes it
    <directory>/backup.json        written last: log names and the streaming service's records

The ends of the pchannels' logs are chosen together [C220], and the logs are then copied one after
another while others write. So the records may be ahead of a log or behind it. The set of channels
and broadcasts is read before the logs. Counters whose values must never be used twice are read
after them. Anything created in between is not part of the backup.

The log of a pchannel is held until it is copied [L33], and the file is then checked for a
checkpoint [C45] and for the objects of the archive [C61]. A log that was split from another also
needs parts of that one's file [C217].
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from woodpecker.app.backup.ends import CopyPlan, fold_at, overtaken
from woodpecker.app.backup.index import (
    INDEX,
    LOGS,
    Backup,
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
from woodpecker.client.export import ExportReport, export_until, exported_objects
from woodpecker.client.holds import holding
from woodpecker.client.log import Log
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.host.file_names import new_file_for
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


@dataclass(frozen=True, slots=True, kw_only=True)
class _Copy:
    """The file of a pchannel's log. ``checkpoints`` are those in it, newest first."""

    checkpoints: tuple[CheckpointRef, ...]
    contents: Contents
    borrowed: Borrowed


async def back_up(client: Client, directory: Path, told: Told) -> None:
    """Write all logs and channels of a store into a new directory, while they are in use.

    Raises:
        InvalidRequest: the directory is not empty, or cannot be written.
        Unavailable: the copy would not be restorable. Other errors are those of ``log.export``.

    Cancellation: leaves a directory without ``backup.json``, which is never taken for a backup.
    """
    make_empty(directory / LOGS)
    logs: list[str] = []
    copies: dict[str, _Copy] = {}
    async with planning(client) as plan:
        of_service = plan.pchannels
        for name in plan.logs:
            path = new_file_for(directory / LOGS, name, ".wal")
            try:
                log = await client.open_log(name)
                if name in plan.copies:
                    report, copies[of_service[name]] = await _copy_pchannel(client, log, path, plan)
                    await plan.release(name)
                else:
                    report = await log.export(str(path))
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
    backup = Backup(logs=tuple(logs), records=records, checkpoints=checkpoints, tails=tails)
    write_index(directory / INDEX, backup)


def _check_ancestors(layout: LayoutRecord, copies: Mapping[str, _Copy]) -> None:
    """Raise Unavailable if a child needs something that its ancestors' copies lack [C217]."""
    contents = {pchannel: copy.contents for pchannel, copy in copies.items()}
    for pchannel, copy in copies.items():
        if missing := missing_in_ancestors(layout, pchannel, copy.borrowed, contents):
            raise overtaken(log_of(pchannel), f"lacks {missing}")


async def _copy_pchannel(
    client: Client, log: Log, path: Path, plan: Plan
) -> tuple[ExportReport, _Copy]:
    """Export a pchannel's log as planned, or up to a later tail if retention has overtaken that."""
    outcome = await _try_copy(client, log, path, plan.copies[log.name])
    for _ in range(COPY_RETRIES):
        if not isinstance(outcome, str):
            break
        async with holding(client.environment, log.name, log.log_id):
            if later := await plan.later(log):
                outcome = await _try_copy(client, log, path, later)
    if isinstance(outcome, str):
        raise overtaken(log.name, outcome)
    return outcome


async def _try_copy(
    client: Client, log: Log, path: Path, plan: CopyPlan
) -> tuple[ExportReport, _Copy] | str:
    """Export a log, and check that a leader could open the copy. If not, return what is wrong."""
    env, manifest = client.environment, plan.snapshot.manifest
    records, key = StreamRecords(env.catalog.store, env.runtime), codec.CHECKPOINTS.key(log.log_id)
    planned = max(manifest.trim_point, manifest.anchor.seq), plan.end
    try:
        report = await export_until(env, plan.snapshot, plan.end, path)
    except Unavailable:
        if await log.earliest() == manifest.trim_point:
            raise
        return TRIMMED
    last = (await records.load(key)).record or CheckpointsRecord()
    named = {ref.object: ref for ref in (*plan.checkpoints, *last.checkpoints)}
    try:
        earliest, digests = await asyncio.to_thread(exported_objects, path, named)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error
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
