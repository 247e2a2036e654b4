"""Turns the entries of a channel's archive into the record batches of a Fetch response."""

from __future__ import annotations

from msgspec import structs

from woodpecker.kafka.backend.fetcher import Found
from woodpecker.kafka.backend.native import batch_of
from woodpecker.kafka.ports import StoredBatch
from woodpecker.streaming.codec.slices import KAFKA, Entry
from woodpecker.streaming.core.admission import gone
from woodpecker.streaming.core.archive_search import Wanted
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.outgoing_batches import whole_of_entry


class ArchiveFetcher:
    """Finds the record batches of one partition below the end of its archive."""

    def __init__(self, leader: PchannelLeader, vcid: int, epoch_base: int) -> None:
        self._leader = leader
        self._vcid = vcid
        self._epoch_base = epoch_base

    @property
    def end(self) -> int:
        """The offset from which batches must be read from the tail buffer or the log."""
        return self._leader.sequencer.fold.archives.of(self._vcid).end_offset

    async def fill(self, found: Found, *, waits: bool = True, time_ms: int | None = None) -> bool:
        """Add batches while there is room, and return whether the end of the archive was reached.

        Once there is a batch, only blocks that have already arrived are added.

        Args:
            waits: Whether to wait for the first block. Otherwise its read is only started.
            time_ms: Pass over the blocks before the first batch that is at least this new.

        Raises:
            Refused: GONE or MOVED. The errors of the store pass through as well.
        """
        leader = self._leader
        while found.next < self.end:
            wanted = Wanted(offset=found.next)
            if time_ms is not None:
                wanted = structs.replace(wanted, time_ms=time_ms)
            slices = leader.slices
            read = slices.block if waits and not found.batches else slices.block_if_ready
            block = await read(self._vcid, wanted)
            offsets = leader.sequencer.fold.offsets.get(self._vcid)
            if offsets is None:
                raise Refused(gone(self._vcid))
            # What was dropped meanwhile is no gap, and the next Fetch is refused for it [C32].
            if block is None or found.next < offsets.start:
                return False
            if not block.entries:
                found.skip_to(self.end)
            elif not all(found.add(self._stored(entry)) for entry in block.entries):
                return False
            await leader.runtime.sleep_ms(0)
        return True

    def _stored(self, entry: Entry) -> StoredBatch:
        epoch = self._epoch_base + entry.term
        if entry.kind == KAFKA:
            data = entry.payloads[0]
        else:
            whole = whole_of_entry(entry)
            data = batch_of(
                whole.messages,
                offset=entry.offset,
                ticks=whole.ticks,
                leader_epoch=epoch,
                deltas=entry.indexes,
            )
        return StoredBatch(
            base_offset=entry.offset, leader_epoch=epoch, count=entry.span, data=data
        )
