"""Reads one channel out of its pchannel, by position. ``offset_reader.py`` builds on this.

Recent batches come from the tail buffer, older ones from the log, and everything below the end of the
channel's archive from its slices. This module chooses the source, skips other channels, and
assembles batches into deliveries. What to send, and when, is left to the caller.
"""

import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence

from msgspec import structs

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt, OutOfRange
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.archive.search import Wanted, read_low
from woodpecker.streaming.core.batch_meta import BatchMeta, Data, Grant
from woodpecker.streaming.core.read.assembly import Assembly, Delivery, Piece, join, plain_delivery
from woodpecker.streaming.core.read.start import channel_in, out_of_range
from woodpecker.streaming.core.read.tail_buffer import Slot
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.outgoing_batches import cost_of, decoding
from woodpecker.streaming.node.read.runs import Run
from woodpecker.streaming.node.read.tail import Content
from woodpecker.streaming.node.serving import Serving

# A reader looks at this many slots of the tail buffer before other tasks get their turn.
SLOTS_A_TURN = 1000
_FIRST = Position(0)


class ChannelReader:
    """Keeps one reader's position in a channel and returns the acknowledged batches that follow it.

    Besides the channel's own batches it returns Grants, because a Grant aborts the open
    transactions of its producer in every channel.

    Args:
        read_from: The seq at which reading begins.
        start: ``feed`` delivers nothing below this position [C16].

    Attributes:
        assembly: Holds the open transactions and the seq of the next batch.
        slot: The number of the next slot in the tail buffer, or None if the log must be read.
        is_at_tail: Whether the reader has reached the end of the tail buffer.
        follows_start: Whether it wants the first message that is kept, whichever that is by now.
    """

    def __init__(
        self, serving: Serving, vcid: int, read_from: int, start: Position = _FIRST
    ) -> None:
        self.assembly: Assembly[LogBatch] = Assembly(
            vcid, start=start, read_from=read_from, assembly_bytes=serving.settings.assembly_bytes
        )
        self.slot: int | None = None
        self.is_at_tail = False
        self.follows_start = False
        self._serving = serving
        self._vcid = vcid
        self._newest: BatchMeta | None = None
        self._passed_tick = -1
        self._next_offset = -1  # after the last entry that was taken from the slices

    @property
    def last_tick(self) -> int:
        """The last tick of the newest batch that was fed or passed in the tail buffer, or -1."""
        return max(self._passed_tick, -1 if self._newest is None else self._newest.last_tick)

    def pass_to(self, seq: int, tick: int) -> None:
        """Move on to ``seq``, below which nothing is left to deliver. ``tick`` precedes it."""
        self.assembly.pass_over(seq)
        self._passed_tick = tick

    @property
    def is_in_archive(self) -> bool:
        """Whether the next messages must be read from the slices."""
        return self.assembly.next.seq < self._serving.sequencer.fold.archives.of(self._vcid).end_seq

    def attach(self) -> bool:
        """Attach to the tail buffer, or return False if it does not reach back far enough [C18].

        What is archived is never read from there, because its aborts may be forgotten [C77].
        """
        self.slot = None
        return not self.is_in_archive and self._attach()

    def _attach(self) -> bool:
        self.slot = self._serving.tail.attach(self.assembly.next_seq)
        return self.slot is not None

    def resume_at(self, slot: int, seq: int) -> None:
        """Continue at this slot. The caller has handled everything below ``seq``."""
        self.is_at_tail = False
        self.slot = slot
        self.assembly.pass_over(seq)

    def from_tail(self) -> Iterator[Slot[Content]]:
        """Yield the channel's slots from the tail buffer, to which the reader must be attached.

        The reader moves past a slot only when the next one is requested, so a caller that stops
        early gets the same slot again. The iteration ends at the tail, at a slot that was evicted
        (``slot`` is then None), or after one turn.
        """
        assert self.slot is not None
        tail, assembly, vcid = self._serving.tail, self.assembly, self._vcid
        for _ in range(SLOTS_A_TURN):
            try:
                slot = tail.read(self.slot)
            except KeyError:
                self.slot = None
                return
            if slot is None:
                self.is_at_tail = True
                return
            meta = slot.meta
            if slot.vcid == vcid or (meta is not None and isinstance(meta.column.body, Grant)):
                yield slot
                self.slot = slot.number + 1
            else:
                self.slot = tail.skip(slot.number + 1, vcid)
            if meta is not None:
                assembly.pass_over(slot.end)
                self._newest = meta

    async def from_log(self) -> Iterator[LogBatch]:
        """Read the next run of the log. The reader moves past it when the iterator is exhausted.

        Raises:
            OutOfRange: The log was trimmed. Other errors of the log pass through as well.
        """
        return self._batches_in(await self._run_at(self.assembly.next_seq))

    async def from_slices(
        self, admit: Callable[[int], bool], until: Wanted | None, stored_max_bytes: int
    ) -> Sequence[Entry]:
        """Read the next block of the archive. Call ``take`` for each of its entries.

        There are none if ``admit`` has refused the size of a large block. Nothing is read ahead
        beyond the block that reaches ``until``. ``decoding_block`` explains ``stored_max_bytes``.

        Raises:
            Refused: GONE; OUT_OF_RANGE if the channel's start has passed the reader; MOVED.
            Corrupt: and the other errors of the store.
        """
        sequencer, position = self._serving.sequencer, self.assembly.next
        wanted = Wanted(seq=position.seq)
        block = await self._serving.slices.try_block(
            self._vcid, wanted, admit=admit, until=until, stored_max_bytes=stored_max_bytes
        )
        if block is None or await self.skip_removed():
            return ()
        entries = block.entries
        archive = sequencer.fold.archives.of(self._vcid)
        if not entries:
            low = read_low(sequencer.fold, self._vcid, sequencer.low)
            self._move_to(Position(archive.end_seq), low)
        return entries

    async def skip_removed(self) -> bool:
        """Move on to the channel's start if that has passed the reader, and return whether it has.

        Above the start, missing messages are gaps. Below it, they may have been removed [C32].

        Raises:
            Refused: OUT_OF_RANGE if the reader has missed a message [C122]; GONE; MOVED.
        """
        serving, position = self._serving, self.assembly.next
        start = serving.starts.sequenced(self._vcid)
        if position >= start.position:
            return False
        if serving.starts.is_moving(self._vcid):
            await serving.settled()
        has_all = start.is_exact and self._next_offset >= start.offset
        if start.is_missed_from(position) and not (has_all or self.follows_start):
            channel = channel_in(serving.sequencer.fold, self._vcid)
            raise Refused(out_of_range(channel, position.seq, start.position.seq))
        self.assembly.skip_below(start.position)
        return True

    def take(self, entry: Entry) -> Position:
        """Move past the next entry of the slices, and return the position from which it is due."""
        if self.follows_start:
            self._follow_start()
        start = self.assembly.next
        self._move_to(max(start, Position(entry.end_seq)), entry.low)
        self._passed_tick, self._next_offset = entry.last_tick, entry.end_offset
        return start

    def put_back(self, position: Position) -> None:
        """Go back to a message of the entry that was taken last."""
        self._move_to(position, position.low)
        self._newest, self._passed_tick, self._next_offset = None, position.tick - 1, -1

    async def skip_unneeded(self) -> bool:
        """Skip the part of the log in which the channel has nothing, and return whether there is one.

        That part may be trimmed already [C57]. The reader must not be in the archive.

        Raises: the errors of ``skip_removed``.
        """
        sequencer = self._serving.sequencer
        if self._vcid not in sequencer.fold.vchannels:
            return False
        low = read_low(sequencer.fold, self._vcid, sequencer.low)
        if low <= self.assembly.next_seq:
            return False
        if not await self.skip_removed():
            self._move_to(self.assembly.next, low)
        return True

    def _follow_start(self) -> None:
        if self._vcid in self._serving.sequencer.fold.vchannels:
            self.assembly.skip_below(self._serving.starts.durable(self._vcid).position)

    def _move_to(self, start: Position, read_from: int) -> None:
        most_bytes = self._serving.settings.assembly_bytes
        self.assembly = Assembly(
            self._vcid, start=start, read_from=read_from, assembly_bytes=most_bytes
        )

    async def scan(self) -> AsyncIterator[Iterable[LogBatch]]:
        """Yield the batches up to the tail from either source, one run or one turn at a time.

        This is for callers that pick single batches. The reader may already have moved past them,
        so they cannot be given to ``feed``. The slices are not used.
        """
        while (batches := await self.next_batches()) is not None:
            yield batches

    async def next_batches(self) -> Iterable[LogBatch] | None:
        """Return what ``scan`` would yield next, or None at the tail."""
        if self.assembly.next_seq >= self._serving.sequencer.acked:
            return None
        if self._attach():
            return (slot.content for slot in self.from_tail() if isinstance(slot.content, LogBatch))
        return list(await self.from_log())

    def feed(self, batch: LogBatch) -> Delivery[LogBatch] | None:
        """Take in the next batch and return what it makes deliverable. Raises: Corrupt."""
        if self.follows_start:
            self._follow_start()
        self.assembly.pass_over(batch.meta.seq)
        delivery = self.assembly.feed(batch.meta, batch)
        self._newest = batch.meta
        return delivery

    async def complete(self, delivery: Delivery[LogBatch]) -> Delivery[LogBatch]:
        """Read again the batches of a transaction that was too large to hold in memory.

        The pieces of a large message are joined, once for all its readers.

        Raises:
            OutOfRange: The log was trimmed. The reader then stands before the transaction again.
        """
        try:
            if delivery.is_joined:
                return await _joined(self._serving, delivery)
            pieces = [
                piece
                if piece.content
                else Piece(meta=piece.meta, content=await _content(self._serving, piece))
                for piece in delivery.pieces
            ]
        except OutOfRange:
            self._move_to(delivery.position(delivery.skip), delivery.low)
            self._newest, self._passed_tick = None, delivery.tick - 1
            raise
        return structs.replace(delivery, pieces=tuple(pieces))

    async def _run_at(self, seq: int) -> Run:
        return await self._serving.runs.at(seq, self._serving.sequencer.acked)

    def _batches_in(self, run: Run) -> Iterator[LogBatch]:
        yield from run.with_grants(self._vcid, self.assembly.next_seq)
        self._serving.runs.use(self._vcid, run)
        self.assembly.pass_over(run.end)


async def delivery_of(serving: Serving, batch: LogBatch) -> Delivery[LogBatch]:
    """Return what one batch delivers, for callers that have not read the batches before it.

    For a commit, the rest of its transaction is read first.

    Raises:
        Corrupt: The batch delivers nothing, or its transaction is incomplete.
    """
    meta, body = batch.meta, batch.meta.column.body
    if isinstance(body, Data) and body.txn < 0:
        if not batch.is_ready:
            await WorkBudget(serving.listeners.scheduler).run(batch.decode())
        return plain_delivery(meta, batch)
    first = body.txn if isinstance(body, Data) else meta.seq
    assembly: Assembly[LogBatch] = Assembly(
        meta.column.vcid, start=_FIRST, read_from=first, assembly_bytes=sys.maxsize
    )
    if first < meta.seq:
        for earlier in await _before_commit(serving, meta, first):
            assembly.pass_over(earlier.meta.seq)
            assembly.feed(earlier.meta, earlier)
        assembly.pass_over(meta.seq)
    delivery = assembly.feed(meta, batch)
    if delivery is None:
        where = f"seq {meta.seq}"
        raise Corrupt(f"the batch at {where} has an offset but no messages", where=where)
    await WorkBudget(serving.listeners.scheduler).run(decoding(delivery))
    return await _joined(serving, delivery) if delivery.is_joined else delivery


async def _content(serving: Serving, piece: Piece[LogBatch]) -> LogBatch:
    if piece.content is not None:
        return piece.content
    seq = piece.meta.seq
    for batch in serving.tail.batches(range(seq, seq + 1), 1, 0):
        if isinstance(batch, LogBatch):
            return batch
    return (await serving.runs.at(seq, serving.sequencer.acked)).holding(seq)


async def _joined(serving: Serving, delivery: Delivery[LogBatch]) -> Delivery[LogBatch]:
    """Return the delivery with the whole message in its first piece, and nothing in the others."""
    work = WorkBudget(serving.listeners.scheduler)

    async def messages_of(piece: Piece[LogBatch]) -> Messages:
        return await work.run((await _content(serving, piece)).decode())

    async def read() -> list[bytes]:
        # Readers that were woken together must meet here before the first of them has finished.
        await serving.runtime.sleep_ms(0)
        parts: list[bytes] = []
        for piece in delivery.pieces:
            parts += (await messages_of(piece)).payloads
        return [join(parts)]

    first, *others = delivery.pieces
    head = await messages_of(first)
    message = Messages(
        payloads=await serving.runs.joined.get(delivery.seq, read),
        keys=head.keys[:1],
        properties=head.properties[:1],
        types=head.types[:1],
    )
    pieces = [Piece(meta=first.meta, content=LogBatch(first.meta, cost_of(message), message))]
    pieces += [structs.replace(piece, content=None) for piece in others]
    return structs.replace(delivery, pieces=tuple(pieces), is_joined=False)


async def _before_commit(serving: Serving, commit: BatchMeta, txn: int) -> list[LogBatch]:
    """Return the earlier batches of a transaction, whose id is the seq of its first batch."""
    found: list[LogBatch] = []
    async for batches in ChannelReader(serving, commit.column.vcid, txn).scan():
        for batch in batches:
            if batch.meta.seq >= commit.seq:
                return found
            body = batch.meta.column.body
            if isinstance(body, Data) and body.txn == txn:
                found.append(batch)
    return found
