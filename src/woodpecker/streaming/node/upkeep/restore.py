"""Prepares logs that were imported from a backup, or have lost their end, for their next leaders.

``core/restoring.py`` has the rules. Each log is folded here exactly as a leader will fold it, so a
restore that succeeds can be served.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from woodpecker import Log
from woodpecker.errors import Corrupt
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.codec.checkpoint import decoding
from woodpecker.streaming.codec.cursors import decode_cursor, encode_cursor
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core import archive
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord
from woodpecker.streaming.core.restoring import (
    can_open,
    group_within,
    is_within,
    missing_objects,
    pending_within,
    queue_after_loss,
    subscription_within,
)
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.cursors import vcid_of
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex, drop_parts_beyond

_log = logging.getLogger("woodpecker.backup")


class Restoring:
    """Prepares the pchannels of one restore, before any node serves them."""

    def __init__(self, records: StreamRecords, runtime: Runtime) -> None:
        self._records = records
        self._runtime = runtime

    async def prepare(
        self,
        logs: Iterable[Log],
        named: Mapping[str, Sequence[CheckpointRef]],
        vcids: Iterable[int],
    ) -> list[Corrupt]:
        """Record each log's checkpoints and rewind consumers that are past the restored end.

        Args:
            named: the checkpoints that the backup lists, by the name of their log.
            vcids: the channels in the backup. A channel that no log knows yet counts as empty.

        Returns: an error for each log that no leader could open.
        Raises: Unavailable, OutcomeUnknown; InvalidRequest if the format is newer.
        """
        ends = dict.fromkeys(vcids, 0)
        with_groups: list[Log] = []
        broken: list[Corrupt] = []
        for log in logs:
            await self._choose_checkpoints(log, named.get(log.name, ()))
            await drop_parts_beyond(log, await log.tail())
            try:
                fold, index = await self._fold(log)
                await _check_archive(log, fold)
            except Corrupt as error:
                broken.append(error)
                continue
            await _rewind_subscriptions(log, fold)
            if self._renew_queues(fold):
                await self._save_as_only_checkpoint(log, fold, index)
            ends.update((vcid, offsets.next) for vcid, offsets in fold.offsets.items())
            if fold.groups or fold.pending_offsets:
                with_groups.append(log)
        # Folds can be large, so logs with consumer groups are folded a second time instead of being
        # kept in memory.
        for log in with_groups:
            await self._rewind_groups(log, ends)
        return broken

    async def rewind_after_loss(self, log: Log) -> None:
        """Drop what refers to the lost end of a log, before those seqs are used again [C59].

        Raises: Corrupt: no checkpoint lies within what is left. Unavailable, OutcomeUnknown.
        """
        earliest, tail = await log.earliest(), await log.tail()
        record = (await self._records.load(CHECKPOINTS.key(log.log_id))).record
        refs = () if record is None else record.refs
        if not can_open((ref.seq for ref in refs), earliest=earliest, tail=tail):
            raise Corrupt(
                f"log {log.name!r} has lost its entries from seq {tail} on, and has no earlier "
                "checkpoint: restore a backup",
                where=log.name,
            )
        await self._choose_checkpoints(log, refs)
        await drop_parts_beyond(log, tail)
        fold, index = await self._fold(log)
        await _rewind_subscriptions(log, fold)
        # Other logs may know epochs that this one has lost. Without the log's id in its row, each
        # transactional id gets a new producer id, as it does after a restore [C73].
        rows = fold.transactional_ids
        rows.update({name: structs.replace(row, log_id="") for name, row in rows.items()})
        if self._renew_queues(fold) or rows:
            await self._save_as_only_checkpoint(log, fold, index)

    def _renew_queues(self, fold: Fold) -> bool:
        """Give each queue a new generation, and return whether there is any [C85]."""
        now_us = self._runtime.now_us()
        fold.queues.update({key: queue_after_loss(row, now_us) for key, row in fold.queues.items()})
        return bool(fold.queues)

    async def _choose_checkpoints(self, log: Log, named: Sequence[CheckpointRef]) -> None:
        """Keep the newest checkpoints that lie within the restored log.

        Later checkpoints describe entries that the backup does not contain.
        """
        earliest, tail = await log.earliest(), await log.tail()
        there = [one.name for one in await log.objects.list(checkpoints.PREFIX)]
        found = [ref for ref in named if ref.object in there]
        usable = [ref for ref in found if is_within(ref.seq, earliest=earliest, tail=tail)]
        if not usable and earliest > 0:
            # Backups made by older versions may contain a checkpoint that their index omits.
            found = [ref for name in reversed(there) if (ref := await self._examine(log, name))]
            usable = [ref for ref in found if is_within(ref.seq, earliest=earliest, tail=tail)]
        await self._keep_only(log, usable[: checkpoints.KEPT])

    async def _examine(self, log: Log, name: str) -> CheckpointRef | None:
        data = memoryview(await log.objects.get(name))
        try:
            fold = await checkpoints.in_steps(self._runtime, decoding(data))
        except Corrupt:
            return None
        return checkpoints.ref_of(fold, name, data)

    async def _keep_only(self, log: Log, refs: Sequence[CheckpointRef]) -> None:
        def decide(found: CheckpointsRecord | None) -> CheckpointsRecord:
            return replace(found or CheckpointsRecord(), checkpoints=tuple(refs), reserve=())

        await self._records.change(CHECKPOINTS.key(log.log_id), decide)
        there = {one.name for one in await log.objects.list(checkpoints.PREFIX)}
        await log.objects.delete(*sorted(there - {ref.object for ref in refs}))

    async def _fold(self, log: Log) -> tuple[Fold, OffsetIndex]:
        fold = await checkpoints.load_checkpoint(self._records, log, self._runtime)
        index = OffsetIndex(log, fold)
        await checkpoints.fold_rest(log, fold, await log.tail(), checkpoints.Progress(), index)
        return fold, index

    async def _rewind_groups(self, log: Log, ends: Mapping[int, int]) -> None:
        """Save the rewound group offsets as the log's only checkpoint.

        That way no leader folds the old commits again. Appending a commit instead would need a
        writer, and a log in quorum mode has no journals yet.
        """
        fold, index = await self._fold(log)
        groups = {name: group_within(group, ends) for name, group in fold.groups.items()}
        pending = {name: pending_within(ones, ends) for name, ones in fold.pending_offsets.items()}
        moved = {name for name, group in groups.items() if group != fold.groups[name]}
        moved |= {name for name, ones in pending.items() if ones != fold.pending_offsets[name]}
        if not moved:
            return
        fold.groups.update(groups)
        fold.pending_offsets.update(pending)
        await self._save_as_only_checkpoint(log, fold, index)
        for group in sorted(moved):
            _log.warning(
                "group %r had read messages that are newer than the backup; "
                "it continues at the end of the restored partitions",
                group,
            )

    async def _save_as_only_checkpoint(self, log: Log, fold: Fold, index: OffsetIndex) -> None:
        token = self._runtime.token()
        index.cut(fold)
        await index.save(fold, earliest=await log.earliest(), token=token)
        name = checkpoints.name_of(fold.next_seq, token)
        await self._keep_only(
            log, [await checkpoints.put_checkpoint(log, self._runtime, fold, name)]
        )


async def _check_archive(log: Log, fold: Fold) -> None:
    """Raise Corrupt unless the log has every object that its fold names [C61]."""
    if not fold.archive_objects:
        return
    missing = missing_objects(fold, {one.name for one in await log.objects.list(archive.PREFIX)})
    if missing:
        raise Corrupt(
            f"log {log.name!r} lacks {len(missing)} objects of its archive, such as {missing[0]}",
            where=log.name,
        )


async def _rewind_subscriptions(log: Log, fold: Fold) -> None:
    for cursor in await log.cursors():
        if vcid_of(cursor.name) is None:
            continue
        found = decode_cursor(
            cursor.data, position=cursor.position, where=f"cursor {cursor.name!r}"
        )
        wanted = subscription_within(found, fold)
        if wanted != found:
            await cursor.commit(max(wanted.low, await log.earliest()), data=encode_cursor(wanted))
