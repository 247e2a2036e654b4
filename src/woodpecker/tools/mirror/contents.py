"""Compares the messages of a partition with its source's, where offsets alone leave a doubt."""

from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import OutOfRange, Unavailable
from woodpecker.kafka.api.offsets import EARLIEST
from woodpecker.streaming.client.channel import Channel as Handle
from woodpecker.streaming.client.channel import consume_parts
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.read.deliveries import BatchConsumption
from woodpecker.streaming.codec.kafka_records import OpenBatch, read_head
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror.core.batches import (
    LONGEST_WAIT_MS,
    aborts_in,
    longer_wait,
    pick_committed,
)
from woodpecker.tools.mirror.core.keys import Suspects
from woodpecker.tools.mirror.core.rules import stale_keys_problem
from woodpecker.tools.mirror.link import Compared, Link
from woodpecker.tools.mirror.source import FETCH_WAIT_MS, SourcePartition, require

FETCH_BYTES = 4 << 20
# The last write of a copier may have been only a gap, such as that of a transaction's marker.
LOOK_BACK_MS = (0, 1_000, 60_000)


async def keys_problem(link: Link, there: SourcePartition, here: Channel) -> str:
    """Say which deleted keys the copy keeps, or return "" if it keeps none [C281].

    This reads the whole partition on both sides, while it continues to be copied.
    """
    suspects: Suspects | None = Suspects()
    while suspects is not None:
        if last := await _find_suspects(link, there, here, suspects):
            await _follow_up(link, there, here, suspects, last)
        if suspects.offsets:
            return stale_keys_problem(min(suspects.offsets.values()))
        suspects = suspects.next_pass()
    return ""


async def has_diverged(link: Link, found: Compared) -> bool:
    """Return whether the source has another message at the offset of the copy's last one [C284]."""
    last = None
    for back_ms in LOOK_BACK_MS if found.state.copied_ms else ():
        since = datetime.fromtimestamp((found.state.copied_ms - back_ms) / 1000, UTC)
        async with _read(link, found.here, since) as read:
            async for messages in read:
                last = messages[-1]
        if last is not None:
            break
    if last is None or (offset := _offset_of(last)) < found.offsets.start:
        return False
    if (batch := await _SourceReader(link, found.there, offset).next_batch()) is None:
        return False
    index, budget = offset - read_head(batch).base_offset, WorkBudget()
    for part in OpenBatch(batch).scan():
        if index in part.indexes:
            row = part.indexes.index(index)
            theirs = part.keys[row] or b"", part.values[row] or b""
            return theirs != (last.key or b"", last.payload)
        await budget.spend(part.work)
    return False


async def _find_suspects(
    link: Link, there: SourcePartition, here: Channel, suspects: Suspects
) -> Message | None:
    """Read both sides in step, and return the copy's last message."""
    (start,) = await link.source.offsets([there], EARLIEST)
    source, last = _SourceReader(link, there, start), None
    async with _read(link, here, "earliest") as read:
        async for messages in read:
            last = messages[-1]
            for message in messages:
                if not message.key or (offset := _offset_of(message)) < start:
                    continue
                if message.is_tombstone or await source.has(offset):
                    suspects.supersede(message.key)
                else:
                    suspects.add(message.key, offset)
    return last


async def _follow_up(
    link: Link, there: SourcePartition, here: Channel, suspects: Suspects, last: Message
) -> None:
    """Read what is newer on both sides. A new tombstone may already be left only in the copy."""
    source, budget = _SourceReader(link, there, _offset_of(last) + 1), WorkBudget()
    while suspects.offsets and (batch := await source.next_batch()):
        for part in OpenBatch(batch).scan():
            for key in part.keys:
                suspects.supersede(key or b"")
            await budget.spend(part.work)
    if suspects.offsets:
        async with _read(link, here, last.position.after()) as read:
            async for messages in read:
                for message in messages:
                    suspects.supersede(message.key or b"")


@asynccontextmanager
async def _read(
    link: Link, here: Channel, start: str | datetime | Position
) -> AsyncIterator[BatchConsumption]:
    """Read a partition of the copy, up to where it ends when the read begins."""
    lanes = Lanes(link.mirrors.environment)
    try:
        handle = Handle(link.mirrors.environment, lanes, here)
        async with consume_parts(handle, start, end="tail") as read:
            yield read
    except OutOfRange as error:
        raise Unavailable(f"{here.name} was trimmed while it was being checked") from error
    finally:
        await lanes.close()


def _offset_of(message: Message) -> int:
    offset = message.offset
    assert offset is not None
    return offset


class _SourceReader:
    """Reads committed batches from an offset, up to where the source ends at the first Fetch."""

    def __init__(self, link: Link, there: SourcePartition, offset: int) -> None:
        self._link = link
        self._there = there
        self._next = offset
        self._end: int | None = None
        self._wait_ms = FETCH_WAIT_MS
        self._batches = deque[bytes]()
        self._offsets: Sequence[int] = ()
        self._work = WorkBudget()
        self._known_end = 0

    async def has(self, offset: int) -> bool:
        """Return whether the source has a message at this offset. Offsets must be asked in order."""
        while offset >= self._known_end:
            if not self._batches and offset > self._next:
                self._next = offset
            if (batch := await self.next_batch()) is not None:
                await self._open(batch)
            elif self._end is not None and offset >= self._end:
                raise Unavailable(f"{self._there} ends in the source before its copy does")
            else:
                self._offsets, self._known_end = (), self._next
        at = bisect_left(self._offsets, offset)
        return at < len(self._offsets) and self._offsets[at] == offset

    async def next_batch(self) -> bytes | None:
        """Return the next batch, or None at the end."""
        while not self._batches and (self._end is None or self._next < self._end):
            await self._fetch()
        return self._batches.popleft() if self._batches else None

    async def _open(self, batch: bytes) -> None:
        head = read_head(batch)
        first, self._known_end = head.base_offset, head.base_offset + head.span
        if head.count == head.span:
            self._offsets = range(first, self._known_end)
        else:
            self._offsets = offsets = array("q")
            for part in OpenBatch(batch).scan():
                offsets.extend([first + index for index in part.indexes])
                await self._work.spend(part.work)

    async def _fetch(self) -> None:
        there, offset = self._there, self._next
        answers = await self._link.source.fetch({there: offset}, FETCH_BYTES, wait_ms=self._wait_ms)
        if (answer := answers.get(there)) is not None:
            require(answer.error_code, f"return the messages of {there.topic}")
            picked = pick_committed(b"".join(answer.records), offset, aborts_in(answer))
            self._batches += picked.batches
            self._next = picked.end
            if self._end is None and answer.last_stable_offset >= 0:
                self._end = answer.last_stable_offset
        if self._next == offset and (self._end is None or offset < self._end):
            if self._wait_ms == LONGEST_WAIT_MS:
                raise Unavailable(f"the source returns nothing at offset {offset} of {there}")
            self._wait_ms = longer_wait(self._wait_ms)
