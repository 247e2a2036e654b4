"""Turns an offset into the record batches of a Fetch response.

An ``OffsetReader`` finds the stored batches, unless they are among the newest. Kafka's own batches
are returned as they were stored, and native messages are packed into new ones.

A Fetch passes over offsets that hold no message. If no batch follows them, the response ends
with a commit marker at the last of them. Connect and Streams wait until their position reaches the
end of a partition, and would otherwise wait forever.
"""

from collections.abc import Callable
from itertools import islice

from msgspec import Struct, field

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt
from woodpecker.kafka.backend.catch_up import CatchUpPace
from woodpecker.kafka.backend.native import packing
from woodpecker.kafka.backend.views import PartitionView
from woodpecker.kafka.batches import StoredBatch
from woodpecker.streaming.codec.kafka_markers import commit_marker
from woodpecker.streaming.codec.slices import KAFKA, Entry
from woodpecker.streaming.core.batch_meta import BatchMeta, Data, Records
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.channel_reader import delivery_of
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch
from woodpecker.streaming.node.read.moving_starts import exact_start
from woodpecker.streaming.node.read.offset_reader import NumberedBatch, OffsetReader, has_messages
from woodpecker.streaming.node.read.outgoing_batches import whole_of, whole_of_entry

# One step of a Fetch takes at most so many batches from memory before other requests get their turn.
BATCHES_MAX_COUNT = 1_000
SLOW_STEPS_A_TURN = 64  # the same for those that need a closer look


class Found(Struct, kw_only=True):
    """Collects the batches of one response. ``next`` is the first offset that is still missing.

    It gets nothing from ``end`` on. A consumer of committed messages gets no aborted batch.
    ``admit`` says whether there is memory for a large message, before that is read.
    """

    next: int
    end: int
    max_bytes: int
    is_committed: bool = False
    batches: list[StoredBatch] = field(default_factory=list)
    size_bytes: int = 0
    is_in_gap: bool = False  # whether offsets were skipped after the last batch
    steps: int = 0
    admit: Callable[[int], bool] | None = None

    def add(self, batch: StoredBatch) -> bool:
        """Add a batch if it fits or is the first, and return whether there is room for more."""
        size_bytes = self.size_bytes + len(batch.data)
        if size_bytes > self.max_bytes and self.batches:
            return False
        self.batches.append(batch)
        self.size_bytes = size_bytes
        self.next, self.is_in_gap = batch.base_offset + batch.count, False
        return size_bytes < self.max_bytes

    def may_fit(self, content_bytes: int) -> bool:
        """Return whether messages of this size are worth converting, which the next Fetch would repeat."""
        return not self.batches or self.size_bytes + content_bytes <= self.max_bytes

    def skip_to(self, offset: int) -> None:
        """Pass over the offsets below ``offset``, which hold nothing for this consumer."""
        if offset > self.next:
            self.next, self.is_in_gap = offset, True

    def end_gap(self) -> None:
        """End the response with a marker, because its last offsets were skipped."""
        marker = commit_marker()
        self.add(StoredBatch(base_offset=self.next - 1, leader_epoch=-1, count=1, data=marker))


class BatchFetcher:
    """Finds the record batches of one partition by offset."""

    def __init__(self, leader: PchannelLeader, view: PartitionView, epochs: LeaderEpochs) -> None:
        self._leader = leader
        self._view = view
        self._epochs = epochs
        self._leader_epoch = epochs.of(leader.term)

    def newest(self, offset: int, *, committed: bool) -> StoredBatch | None:
        """Return the partition's last batch, if it begins at ``offset`` and goes out as it came."""
        newest = self._leader.tail.newest(self._view.vcid, offset)
        if newest is None or newest[0] < self._plain_from(committed=committed):
            return None
        return StoredBatch(offset, self._leader_epoch, newest[1] - offset, newest[2])

    def is_near_end(self, offset: int, most_bytes: int) -> bool:
        """Return whether all batches from ``offset`` on are in memory, and no larger than this."""
        for _, _, _, end, content in self._leader.tail.from_offset(self._view.vcid, offset):
            most_bytes -= len(content) if type(content) is bytes else content.size_bytes
            if most_bytes < 0 or end >= self._view.end:
                return most_bytes >= 0
        return False

    async def at_tail(self, found: Found) -> bool:
        """Add batches from the tail buffer, without scanning for them.

        Return False if ``found.next`` is older than those and needs ``catch_up``.
        """
        leader, vcid = self._leader, self._view.vcid
        while found.next < found.end:
            other = self._add_plain(found)
            if other is None:
                break
            slot = leader.tail.read(other)
            assert slot is not None and isinstance(slot.content, LogBatch)
            meta = slot.content.meta
            # Such a batch may be compacted, or the fold has forgotten its abort [C77].
            if meta.seq < leader.sequenced.passed(vcid):
                return False
            count = delivered(meta.column.body, meta.count)
            if not has_messages(leader, meta, committed=found.is_committed):
                found.skip_to(meta.column.offset + count)
            elif not await self._add_from_log(found, slot.content, count):
                return True
            found.steps += 1
            if found.steps % SLOW_STEPS_A_TURN == 0:
                await leader.runtime.sleep_ms(0)
        if len(found.batches) > SLOW_STEPS_A_TURN:
            await leader.runtime.sleep_ms(0)
        return found.next >= found.end or bool(found.batches)

    def _add_plain(self, found: Found) -> int | None:
        """Add the batches that go out as they came, and return the slot of the first other one."""
        leader, vcid = self._leader, self._view.vcid
        plain_from = self._plain_from(committed=found.is_committed)
        epoch, batches = self._leader_epoch, leader.tail.from_offset(vcid, found.next)
        for number, seq, first, end, content in islice(batches, BATCHES_MAX_COUNT):
            if first >= found.end:
                break
            if type(content) is not bytes or seq < plain_from:
                return number
            if not found.add(StoredBatch(first, epoch, end - first, content)):
                break
        return None

    def _plain_from(self, *, committed: bool) -> int:
        """Return the seq from which no Kafka batch is trimmed, compacted, or hidden as aborted."""
        leader, vcid = self._leader, self._view.vcid
        passed = leader.sequenced.passed(vcid)
        return max(passed, leader.isolation.plain_from(vcid)) if committed else passed

    async def catch_up(self, found: Found, until_ms: float, pace: CatchUpPace | None) -> None:
        """Add batches from the archive or the log, until there are some or the time is up.

        Once there is a batch, only blocks of the archive that have already arrived are added.

        Raises:
            OutOfRange: The log was trimmed. Refused and the errors of the store pass through too.
        """
        leader, view, now_ms = self._leader, self._view, self._leader.runtime.monotonic_ms
        end, scan_start = found.end, view.scan_start_of(found.next)
        reader = OffsetReader(
            leader, view.vcid, found.next, end, committed=found.is_committed, scan_start=scan_start
        )
        reader.admit = found.admit
        is_paced = reader.is_in_archive and pace and not pace.may_wait_for_slice(now_ms())
        while reader.is_in_archive:
            before = reader.next
            waits = not (is_paced or found.batches)
            if not await self._step(found, reader, until_ms, waits=waits) or reader.next == before:
                return
        if found.batches or reader.next >= end:
            return
        if pace is not None:
            seq = await reader.locate()
            is_cold = leader.tail.attach(seq) is None
            if is_cold and not pace.may_read(leader.name, view.vcid, seq, leader.runs.span):
                return
        while await self._step(found, reader, until_ms):
            if found.batches or reader.next >= end or now_ms() >= until_ms:
                view.remember(found.next, reader.scan_start)
                return

    async def _step(
        self, found: Found, reader: OffsetReader, until_ms: float, *, waits: bool = True
    ) -> bool:
        """Add what the reader finds next, and return whether the response can take more."""
        leader = self._leader
        try:
            batches = await reader.read(found.max_bytes - found.size_bytes, waits=waits)
        except Corrupt:
            # What precedes the damage is delivered, and the next Fetch gets the error [C576].
            if found.batches:
                return False
            raise
        # What was removed meanwhile is no gap, and the next Fetch is refused for it [C32].
        if found.next < (await exact_start(leader, self._view.vcid, found.next)).offset:
            return False
        for batch in batches:
            source, count = batch.source, batch.end - batch.offset
            if isinstance(source, Entry):
                may_fit = source.kind == KAFKA or found.may_fit(source.size_bytes)
                if may_fit and found.add(await self._from_entry(source)):
                    continue
                return False
            if isinstance(source.meta.column.body, Records):
                has_room = found.add(self._as_stored(source, count))
            else:
                # Each native transaction may need a read of its own. Many of them would outlast
                # the client's timeout, and every retry would begin with the first again.
                has_room = await self._add_from_log(found, source, count) and not (
                    _is_commit(source.meta) and leader.runtime.monotonic_ms() >= until_ms
                )
            if not has_room:
                is_added, meta = found.next == batch.end, source.meta
                scan_start = (meta.end, batch.end) if is_added else (meta.seq, batch.offset)
                self._view.remember(found.next, scan_start)
                return False
        found.skip_to(reader.next)
        await leader.runtime.sleep_ms(0)
        return True

    async def _add_from_log(self, found: Found, batch: LogBatch, count: int) -> bool:
        body = batch.meta.column.body
        if not found.may_fit(batch.size_bytes - ENTRY_OVERHEAD_BYTES * batch.meta.count):
            return False
        pieces = body.entries if isinstance(body, Data) and body.join else 0
        if pieces and found.admit and not found.admit(pieces * self._leader.settings.chunk_bytes):
            return False
        return found.add(await self._from_log(batch, count))

    async def stored(self, batch: NumberedBatch) -> StoredBatch:
        """Return a batch in Kafka's format. Raises: the errors of ``catch_up``."""
        if isinstance(batch.source, Entry):
            return await self._from_entry(batch.source)
        return await self._from_log(batch.source, batch.end - batch.offset)

    def _as_stored(self, batch: LogBatch, count: int) -> StoredBatch:
        column, data = batch.meta.column, batch.messages.payloads[0]
        epoch = self._epochs.of(column.term)
        return StoredBatch(base_offset=column.offset, leader_epoch=epoch, count=count, data=data)

    async def _from_log(self, batch: LogBatch, count: int) -> StoredBatch:
        column = batch.meta.column
        if isinstance(column.body, Records):
            return self._as_stored(batch, count)
        whole = whole_of(await delivery_of(self._leader, batch))
        if len(whole.messages) != count:
            where = f"seq {batch.meta.seq}"
            text = f"{len(whole.messages)} messages at {where}, counted are {count}"
            raise Corrupt(text, where=where)
        epoch = self._epochs.of(column.term)
        budget = WorkBudget(self._leader.context.scheduler)
        data = await budget.run(packing(whole.messages, column.offset, whole.ticks, epoch))
        return StoredBatch(base_offset=column.offset, leader_epoch=epoch, count=count, data=data)

    async def _from_entry(self, entry: Entry) -> StoredBatch:
        epoch = self._epochs.of(entry.term)
        if entry.kind == KAFKA:
            data = entry.payloads[0]
        else:
            whole = whole_of_entry(entry)
            steps = packing(whole.messages, entry.offset, whole.ticks, epoch, entry.indexes)
            data = await WorkBudget(self._leader.context.scheduler).run(steps)
        return StoredBatch(
            base_offset=entry.offset, leader_epoch=epoch, count=entry.span, data=data
        )


def _is_commit(meta: BatchMeta) -> bool:
    body = meta.column.body
    return isinstance(body, Data) and body.commit
