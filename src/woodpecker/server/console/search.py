"""Reads the messages of several partitions, with a bounded amount of work for each request."""

import asyncio
import re
from bisect import bisect_right
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import field
from datetime import datetime
from math import ceil

from msgspec.structs import replace

from woodpecker.app.positions import start_of
from woodpecker.app.times import HINT
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, OutOfRange
from woodpecker.server.console import answers, messages, slow_reads
from woodpecker.server.console.asked import Reading
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.decoding import ChannelDecoding
from woodpecker.server.console.messages import (
    KEPT_BYTES,
    Filter,
    is_further_copy,
    position_text,
    shown,
)
from woodpecker.server.console.partitions import AT_ONCE, gather_some, read_point_of
from woodpecker.streaming.client.channel import Channel, consume_parts
from woodpecker.streaming.client.messages import Message, Tick
from woodpecker.streaming.client.read.bounds import parse_start
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import ReadPoint

# A request stops after the first batch that exceeds one of these budgets, so it always advances.
SEARCH_MS = 2_000.0
SEARCH_BYTES = 64 << 20
SMALL_BYTES = 256 << 10
# A response that took this long names the quotas on reading its channel.
SLOW_MS = 2_000.0
NEWEST_S = 4.0
# Under a quota even a small partition can take long. It is then searched batch by batch.
LOOK_AHEAD_S = 1.0
# Each further read of a partition for the newest messages takes up to this many times more of them.
GROWTH_FACTOR = 4

_RESUME = re.compile(
    r"(\d{1,9})/(\d{1,19}(?:\.\d{1,9})?)?/(earliest|latest|tick:\d{1,19})", re.ASCII
)


async def read_messages(backend: Backend, asked: Reading) -> answers.Messages:
    """Read or search the messages of one partition or of all partitions"""
    if asked.start and asked.before:
        raise InvalidRequest("give either 'from' or 'before', not both")
    if asked.all_partitions and asked.partition is not None:
        raise InvalidRequest("give either 'partition' or 'all_partitions', not both")
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        began_ms = backend.runtime.monotonic_ms()
        page, source = await _read(backend, channel, asked)
        if backend.runtime.monotonic_ms() - began_ms < SLOW_MS:
            return page
        return replace(page, quota_notice=await slow_reads.quota_notice(backend, source))


async def _read(
    backend: Backend, channel: Channel, asked: Reading
) -> tuple[answers.Messages, Channel]:
    """Return a page, and the whole channel or the partition from which it was read."""
    is_search = bool(asked.text or asked.text_base64) or asked.until_tick is not None
    is_filtered = is_search or bool(asked.key or asked.key_base64 or asked.type)
    is_resumed = _RESUME.fullmatch(asked.start) is not None
    has_seq = bool(asked.before) or (not is_resumed and _is_seq(asked.start))
    wants_all = asked.all_partitions or is_resumed or (is_filtered and not has_seq)
    if wants_all and asked.partition is None and channel.partitions > 1:
        if has_seq:
            raise InvalidRequest("a seq is a position in one partition: choose the partition")
        if not is_filtered and not asked.start:
            return await _newest_of_all(backend, channel, asked), channel
        return await _search(backend, channel, range(channel.partitions), asked), channel
    number = asked.partition or 0
    part = channel.partition(number)
    async with slow_reads.in_time(backend, part, slow_reads.WAIT_S):
        if has_seq and asked.start:
            await _check_seq(part, asked.start)
        if not is_search and not is_resumed:
            page = await messages.read_partition(backend, part, asked)
            # One large batch can take all the time of a page, whereas a search always advances.
            if page.is_end or page.next != asked.start:
                return page, part
    if asked.before:
        raise InvalidRequest("a search for text runs forward: give 'from' instead of 'before'")
    return await _search(backend, channel, range(number, number + 1), asked), part


def _is_seq(text: str) -> bool:
    position = start_of(text or "earliest", "from")
    return isinstance(position, Position) or type(position) is int


async def _check_seq(part: Channel, start: str) -> None:
    """Refuse a seq beyond the end, which is often a date or a Unix time. Raises: OutOfRange."""
    end = await part.read_point()
    if int(start.partition(".")[0]) > end.seq:
        raise OutOfRange(
            f"seq {start} is beyond the end of channel {part.name!r}, which is at seq {end.seq}. "
            f"A plain number means a seq; write {HINT}",
            tail=end.seq,
        )


async def _newest_of_all(backend: Backend, channel: Channel, asked: Reading) -> answers.Messages:
    """Read an equal share of each partition, and then more of those that may have newer messages."""
    share = ceil(asked.limit / channel.partitions)
    share_bytes = KEPT_BYTES // (share * channel.partitions)
    asked = replace(asked, payload_bytes=min(asked.payload_bytes, share_bytes))
    numbers = range(channel.partitions)
    until_ms = backend.runtime.monotonic_ms() + 1000 * NEWEST_S
    wanted = dict.fromkeys(numbers, (share, ""))  # how many messages, and before which position

    async def read(number: int) -> answers.Messages:
        part, (limit, before) = channel.partition(number), wanted[number]
        return await messages.read_partition(
            backend, part, replace(asked, before=before), number=number, limit=limit
        )

    found: list[answers.Message] = []
    unread: list[int] = []
    while wanted:
        wait_s = max(0.0, until_ms - backend.runtime.monotonic_ms()) / 1000
        pages = await gather_some(backend.runtime, read, list(wanted), wait_s)
        # An empty page that points to older messages ran out of time before it found any.
        unread += [
            n for n in wanted if n not in pages or (pages[n].older and not pages[n].messages)
        ]
        added = [message for page in pages.values() for message in page.messages]
        found = _newest_first([*found, *added], asked)
        share *= GROWTH_FACTOR
        wanted = {
            number: (min(share, room), page.older)
            for number, page in pages.items()
            if page.older
            and page.messages
            and (room := _room_below(page.messages[0], found, asked))
        }
    return answers.Messages(
        messages=found[::-1], next="", older="", is_end=not unread, unread_partitions=sorted(unread)
    )


def _age_of(message: answers.Message) -> tuple[int, ...]:
    """Order messages from the newest to the oldest. Those of one batch can share their tick."""
    seq, _, index = message.place.partition(".")
    return -message.tick, -message.partition, -int(seq), -int(index or 0)


def _newest_first(found: list[answers.Message], asked: Reading) -> list[answers.Message]:
    """Return as many of the newest messages as the request wants."""
    kept: dict[object, answers.Message] = {}
    for message in sorted(found, key=_age_of):
        origin = message.broadcast if asked.barriers_once else None
        kept.setdefault(origin.id if origin and origin.is_barrier else _age_of(message), message)
    return list(kept.values())[: asked.limit]


def _room_below(message: answers.Message, found: list[answers.Message], asked: Reading) -> int:
    """Return how many messages that are older than this one could still be among the newest."""
    return asked.limit - bisect_right(found, _age_of(message), key=_age_of)


async def _search(
    backend: Backend, channel: Channel, numbers: range, asked: Reading
) -> answers.Messages:
    search = _Search.of(backend, numbers, asked)
    began = search.resume_at
    try:
        async with asyncio.timeout(slow_reads.WAIT_S):
            while search.number < numbers.stop and not search.is_spent:
                group = range(search.number, min(search.number + AT_ONCE, numbers.stop))
                await search.read([channel.partition(number) for number in group], backend)
    except TimeoutError:
        if search.resume_at == began:
            part = channel.partition(search.number)
            raise await slow_reads.too_slow(backend, part, slow_reads.WAIT_S) from None
    is_end = search.number == numbers.stop
    return answers.Messages(
        messages=search.found,
        next="" if is_end else search.resume_at,
        older="",
        is_end=is_end,
        searched=search.count,
        open_transactions=search.open_transactions,
        decode_error=search.wanted.decode_error,
    )


@dataclass(slots=True, kw_only=True)
class _Search:
    """One request's part of a search, which reads one partition after another.

    The filter is applied here and not by the leader, so that every batch advances ``position`` and
    counts towards the budget, whether or not it matches.

    Attributes:
        origin: where the search begins in each partition.
        number: the partition that is being read.
        position: the position of its next message, or "" if none has been read yet.
    """

    runtime: Runtime
    decoding: ChannelDecoding
    wanted: Filter
    asked: Reading
    until_ms: float
    origin: str
    number: int
    position: str
    counts_barriers_once: bool
    found: list[answers.Message] = field(default_factory=list)
    open_transactions: list[int] = field(default_factory=list)
    count: int = 0
    read_bytes: int = 0
    kept_bytes: int = 0

    @classmethod
    def of(cls, backend: Backend, numbers: range, asked: Reading) -> _Search:
        """Begin a search, or resume the one that ``from`` names. Raises: InvalidRequest."""
        number, position, origin = numbers.start, "", asked.start or "earliest"
        if resumed := _RESUME.fullmatch(origin):
            number, position, origin = int(resumed[1]), resumed[2] or "", resumed[3]
            if number not in numbers:
                raise InvalidRequest(f"from={asked.start!r} belongs to another search")
        elif _is_seq(origin):
            position, origin = origin, "earliest"
        elif isinstance(moment := start_of(origin, "from"), datetime):
            # A relative time such as 1h must not move while the search goes on.
            origin = f"tick:{parse_start(moment).value}"
        until_ms = backend.runtime.monotonic_ms() + SEARCH_MS
        return cls(
            runtime=backend.runtime,
            decoding=backend.decoding.of(asked.name),
            wanted=Filter(asked, backend.decoding.of(asked.name)),
            asked=asked,
            until_ms=until_ms,
            origin=origin,
            number=number,
            position=position,
            counts_barriers_once=asked.barriers_once and len(numbers) > 1,
        )

    @property
    def resume_at(self) -> str:
        """The value of ``from`` that continues this search."""
        return f"{self.number}/{self.position}/{self.origin}"

    @property
    def is_full(self) -> bool:
        return len(self.found) >= self.asked.limit or self.kept_bytes >= KEPT_BYTES

    @property
    def is_spent(self) -> bool:
        is_late = self.runtime.monotonic_ms() > self.until_ms
        return self.is_full or is_late or self.read_bytes >= SEARCH_BYTES

    async def read(self, parts: Sequence[Channel], backend: Backend) -> None:
        """Search consecutive partitions until the budget is spent."""
        starts = [self.position or self.origin, *[self.origin] * (len(parts) - 1)]
        until_tick = self.asked.until_tick
        async with Scope(self.runtime) as scope:
            looks = [
                scope.task(_look_ahead(backend, part, start, until_tick), "look at a partition")
                for part, start in zip(parts, starts, strict=True)
            ]
            for part, start, look in zip(parts, starts, looks, strict=True):
                point, batches = await look
                if batches is not None:
                    await self.decoding.load([message for batch in batches for message in batch])
                    is_done = all(self._take(batch) for batch in batches)
                else:
                    is_done = await self._read_large(part, start, point)
                if not is_done:
                    return
                if point.stable is not None and point.stable < point.position:
                    self.open_transactions.append(self.number)
                self.number, self.position = self.number + 1, ""
                if self.is_spent:
                    return

    async def _read_large(self, part: Channel, start: str, point: ReadPoint) -> bool:
        """Return whether the end of the partition was reached."""
        whole = _batches(self.runtime, part, start, point, self.wanted.credit_bytes)
        async with aclosing(_before(self.asked.until_tick, whole)) as batches:
            async for batch in batches:
                await self.decoding.load(batch)
                if not self._take(batch):
                    return False
                # Batches that have already arrived would keep producers off the event loop.
                await self.runtime.sleep_ms(0)
        return True

    def _take(self, batch: Sequence[Message]) -> bool:
        """Search a batch, and return whether the budget allows another."""
        wanted, last = self.wanted, None
        for message in batch:
            if message.is_ephemeral:
                continue
            last = message
            self.count += not (self.counts_barriers_once and is_further_copy(message, self.number))
            self.read_bytes += message.size_bytes
            if wanted.matches(message):
                self.found.append(
                    shown(message, self.decoding, self.asked.payload_bytes, self.number)
                )
                self.kept_bytes += min(len(message.payload), self.asked.payload_bytes)
                if self.is_full:
                    break
        if last is not None:
            self.position = position_text(last.position.after())
        return not self.is_spent


async def _look_ahead(
    backend: Backend, part: Channel, start: str, until_tick: int | None
) -> tuple[ReadPoint, list[list[Message]] | None]:
    """Return a partition's end, and all its batches from ``start`` if they are small.

    Reading many small partitions one after another would spend most of the time in round trips.
    """
    point = await read_point_of(backend, part)
    if point.stored_bytes > SMALL_BYTES:
        return point, None
    found: list[list[Message]] = []
    size_bytes = 0
    until_ms = backend.runtime.monotonic_ms() + 1000 * LOOK_AHEAD_S
    whole = _batches(backend.runtime, part, start, point, SMALL_BYTES)
    async with aclosing(_before(until_tick, whole)) as batches:
        async for batch in batches:
            # A first batch that is late only shows that the store is slow.
            is_late = bool(found) and backend.runtime.monotonic_ms() > until_ms
            found.append(batch)
            # The stored size may be that of compressed batches.
            size_bytes += sum(message.size_bytes for message in batch)
            if size_bytes > SMALL_BYTES or is_late:
                return point, None
    return point, found


async def _before(
    tick: int | None, batches: AsyncGenerator[list[Message]]
) -> AsyncGenerator[list[Message]]:
    """End a partition's batches at a tick. A consumer with that end might wait for it to come."""
    async with aclosing(batches):
        async for batch in batches:
            if tick is not None and batch[-1].tick >= tick:
                yield [message for message in batch if message.tick < tick]
                return
            yield batch


async def _batches(
    runtime: Runtime, part: Channel, start: str, point: ReadPoint, credit_bytes: int | None
) -> AsyncGenerator[list[Message]]:
    """Yield a partition's batches from ``start`` up to its end or its first open transaction."""
    position = start_of(start, "from")
    end = point.position if point.stable is None else point.stable
    # A consumer would wait for a time or a position that is still to come.
    if isinstance(position, Tick):
        if position > max(runtime.now_us(), point.position.tick):
            return
    elif _is_seq(start) and int(start.partition(".")[0]) > end.seq:
        return
    try:
        async with consume_parts(part, position, end=end, credit_bytes=credit_bytes) as batches:
            async for batch in batches:
                yield batch
    except OutOfRange:
        # Retention has removed the position, so everything that is left is still to be searched.
        async with consume_parts(part, "earliest", end=end, credit_bytes=credit_bytes) as batches:
            async for batch in batches:
                yield batch
