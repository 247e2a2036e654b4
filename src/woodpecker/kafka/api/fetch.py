"""Handles Fetch, which responds once there is enough data or the client's wait is over.

Only partitions that have changed are read. ``idle_partitions.py`` has the responses for the others.

[C313] A partition that waits for a quota on reading is treated as if it had nothing new. The Fetch
ends on time, with the records of its other partitions, so a client need not obey the throttle time.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Mapping, Sequence
from itertools import compress, count, starmap
from operator import attrgetter, not_
from typing import Any

from msgspec import Struct, field

from woodpecker.codec.kafka_records import head_with
from woodpecker.kafka.api.login import check, within_session
from woodpecker.kafka.api.refusals import fetch_error_of
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.fetch_session import FetchSession
from woodpecker.kafka.idle_partitions import AtEnd, Watched
from woodpecker.kafka.ports import READ_COMMITTED, Fetched, KafkaRefusal, Partition
from woodpecker.kafka.wire.encoded import Encoded, Part, Rows
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
    FetchTopicResponse,
)
from woodpecker.kafka.wire.tables import encode, packer
from woodpecker.kafka.wire.varints import NO_TAGS, varint
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.core.access.permissions import Action

FLEXIBLE_VERSION = 12
ANSWER_MAX_BYTES = 50 << 20
WAIT_MAX_MS = 60_000
FETCH_WAIT_MS = 100  # the least time allowed to search the log for older data
# Each lagging partition costs a Fetch about as much time as so many bytes of records. A client with
# very many therefore gets larger and rarer responses, of up to this part of a second's quota.
LAGGING_PARTITION_BYTES, LARGEST_TURN_S = 16 << 10, 0.25
THROTTLE_MAX_MS = 1_000
_PATCHED = 16
_DATA = attrgetter("data")
_NO_RESPONSES: Mapping[bytes, bytes] = {}
_UNCHECKED = object()


class _Read(Struct):
    """Holds the encoded response for a partition that is not idle.

    While the Fetch waits, it stays valid for as long as ``watched`` is current.

    Attributes:
        rates: The quotas that were charged for ``size_bytes``.
    """

    parts: Sequence[Part]
    size_bytes: int = 0
    watched: Watched | None = None
    rates: Rates = ()


class _Topic(Struct, eq=False):
    """Tracks one topic of a request. Partitions are known by their position in it.

    Attributes:
        idle: The cached response for each partition, or None if it is among ``reads``.
    """

    name: str
    rows: Rows[FetchPartition]
    idle: list[Any] = field(default_factory=list)
    reads: dict[int, _Read] = field(default_factory=dict)

    def full_response(self) -> Encoded:
        """Join the responses of all partitions, without copying any records."""
        idle, begin = self.idle, 0
        parts: list[Part] = []
        for position, read in self.reads.items():
            parts += b"".join(idle[begin:position]), *read.parts
            begin = position + 1
        parts.append(b"".join(idle[begin:]))
        return Encoded(len(idle), parts)

    def incremental_response(self, session: FetchSession) -> Encoded:
        """Join the responses of the partitions about which the session's client lacks news."""
        served = [position for position, read in self.reads.items() if read.size_bytes]
        positions = session.respond(self.name, self.idle, served)
        parts: list[Part] = []
        for position in positions:
            idle = self.idle[position]
            parts += self.reads[position].parts if idle is None else (idle,)
        return Encoded(len(positions), parts)


class _Limited(Struct):
    """A partition that has records for the client, and is read when its quotas allow it."""

    topic: _Topic
    position: int
    asked: FetchPartition
    partition: Partition


async def fetch(context: RequestContext, request: FetchRequest) -> FetchResponse:
    """Return whole batches from the requested partitions, in the order of the request or session."""
    session = context.session.fetch_session
    try:
        asked = session.partitions_for(request, context.session.version)
    except KafkaRefusal as refusal:
        return FetchResponse(error_code=refusal.reason, responses=())
    topics = [*starmap(_Topic, asked)]
    poll = _FetchPoll(context, request)
    await poll.run(topics)
    responses = []
    for topic in topics:
        encoded: Any = topic.incremental_response(session) if session.id else topic.full_response()
        if encoded.count:
            responses.append(FetchTopicResponse(topic=topic.name, partitions=encoded))
    throttle_ms = poll.throttle_ms(topics) if poll.delaying else 0
    return FetchResponse(throttle_time_ms=throttle_ms, session_id=session.id, responses=responses)


@functools.cache
def _packer(version: int) -> tuple[Callable[[int, int, int, int, int], bytes], Sequence[bytes]]:
    """Return the encoder of a partition's response up to its records, and what follows records."""
    if version >= FLEXIBLE_VERSION:
        return _pack_flexible, (NO_TAGS,)
    names = "partition_index", "high_watermark", "last_stable_offset", "log_start_offset", "records"
    return packer(FetchPartitionResponse(partition_index=0), version, *names), ()


def _pack_flexible(index: int, end: int, stable: int, start: int, size: int) -> bytes:
    empty = FetchPartitionResponse(
        partition_index=index, high_watermark=end, last_stable_offset=stable, log_start_offset=start
    )
    whole = b"".join(encode(empty, FLEXIBLE_VERSION, is_flexible=True))
    return whole.removesuffix(varint(1) + NO_TAGS) + varint(size + 1) if size else whole


def count_consumer(context: RequestContext, topic: str) -> None:
    """Raise KafkaRefusal if this client would be one consumer too many for a quota on the topic."""
    rules = context.authorizer.rules
    if rules is None or not rules.quotas or (quotas := context.quotas) is None:
        return
    client = id(context.session)
    context.session.on_close = functools.partial(quotas.disconnected, client)
    if refusal := quotas.fetched(client, topic):
        raise KafkaRefusal(Error.POLICY_VIOLATION, refusal.message)


class _FetchPoll:
    """Polls the partitions of a Fetch until it has enough data, an error, or no time left.

    Attributes:
        delaying: The quotas that have made each topic wait.
    """

    _deadline_ms = 0.0
    _size = 0  # bytes found in all partitions
    _is_due = False  # set by an error, a backlog, or the end of the wait

    def __init__(self, context: RequestContext, request: FetchRequest) -> None:
        self._context, self._request = context, request
        self._cache = context.session.idle_partitions
        self._pack, self._after_records = _packer(context.session.version)
        self._max_bytes = min(request.max_bytes, ANSWER_MAX_BYTES)
        self._is_committed = request.isolation_level == READ_COMMITTED
        self._limited: dict[tuple[_Topic, int], _Limited] = {}  # those that are not read yet
        self.delaying: dict[_Topic, Rates] = {}

    async def run(self, topics: Sequence[_Topic]) -> None:
        """Read what has changed, and do so again after each change during the wait."""
        context, cache, request = self._context, self._cache, self._request
        now_ms = context.runtime.monotonic_ms()
        self._deadline_ms = now_ms + within_session(context, min(request.max_wait_ms, WAIT_MAX_MS))
        context.session.pace.begin_fetch()
        cache.begin_fetch((context.session.version, request.isolation_level), now_ms)
        min_bytes = min(request.min_bytes, self._max_bytes)
        permitted_by: object = _UNCHECKED
        while True:
            cache.revalidate()
            rules = context.authorizer.rules
            for topic in topics:
                # The permissions that it has checked hold for as long as the rules stay the same.
                if context.authorizer.rules is permitted_by or self._is_permitted(topic):
                    await self._update(topic)
            if self._limited:
                await self._read_limited()
            if self._is_due or self._size >= min_bytes:
                return
            permitted_by, left_ms = rules, self._deadline_ms - context.runtime.monotonic_ms()
            if left_ms <= 0:
                return
            if not cache.changed.is_set:
                loop = asyncio.get_running_loop()
                timer = loop.call_later(left_ms / 1000, self._time_out)
                try:
                    await cache.changed.next(loop)
                finally:
                    timer.cancel()

    def throttle_ms(self, topics: Sequence[_Topic]) -> int:
        """Return the throttle time for the response, after a quota has delayed it.

        Java's client sends this broker no request for that long. So it ends before the next turn, and
        is only nominal if the client also reads other topics.
        """
        if len(self.delaying) < len(topics):
            return 1
        wait_ms = min(max(rate.wait_ms for rate in rates) for rates in self.delaying.values())
        return max(1, min(wait_ms // 2, THROTTLE_MAX_MS))

    def _time_out(self) -> None:
        self._is_due = True
        self._cache.changed.set()

    def _is_permitted(self, topic: _Topic) -> bool:
        """Return whether the client may read a topic, and refuse all its partitions if not."""
        try:
            check(self._context, Action.READ, topic.name)
            count_consumer(self._context, topic.name)
        except KafkaRefusal as refusal:
            for position, read in topic.reads.items():
                self._discard(topic, position, read)
            topic.idle = [None] * len(topic.rows)
            topic.reads = {
                position: self._refused(topic.name, asked, refusal)
                for position, asked in enumerate(topic.rows)
            }
            return False
        return True

    async def _update(self, topic: _Topic) -> None:
        cache, encoded = self._cache, topic.rows.encoded
        earlier, topic.reads = topic.reads, {}
        topic.idle = [*map(cache.responses.get(topic.name, _NO_RESPONSES).get, encoded)]
        for position in compress(count(), map(not_, topic.idle)):
            if position in earlier:
                read = earlier[position]
                if read.watched is not None and read.watched.is_current:
                    topic.reads[position] = read
                    continue
                self._discard(topic, position, read)
            row = encoded[position]
            asked = topic.rows.read(row)
            watched = cache.watched.get((topic.name, asked.partition))
            # The client has moved past the batches that it got, and nothing has come since.
            if (
                watched is not None
                and (at_end := watched.at_end) is not None
                and asked.fetch_offset in at_end.offsets
                and asked.current_leader_epoch in (-1, watched.partition.leader_epoch)
            ):
                topic.idle[position] = at_end.response
                cache.remember(watched, row, at_end.response)
                continue
            try:
                await self._read(topic, position, asked)
            except KafkaRefusal as refusal:
                topic.reads[position] = self._refused(topic.name, asked, refusal)

    def _discard(self, topic: _Topic, position: int, read: _Read) -> None:
        self._size -= read.size_bytes
        self._context.session.read_turns.reader.charge(read.rates, -read.size_bytes)
        self._limited.pop((topic, position), None)

    @property
    def _is_full(self) -> bool:
        return self._size >= max(self._max_bytes, 1)

    async def _read(self, topic: _Topic, position: int, asked: FetchPartition) -> None:
        """Read one partition, or leave it to ``_read_limited``. Raises: KafkaRefusal."""
        index = asked.partition
        if self._size and self._is_full:
            topic.reads[position] = _Read([self._pack(index, -1, -1, -1, 0)])
            return
        partition = await self._context.partitions.open(topic.name, index)
        if asked.current_leader_epoch not in (-1, partition.leader_epoch):
            raise _wrong_epoch(asked.current_leader_epoch, partition.leader_epoch)
        watched = self._cache.watch(topic.name, index, partition)
        if partition.read_rates() and asked.fetch_offset < partition.end:
            known = partition.peek()
            if asked.fetch_offset < (known.stable if self._is_committed else known.end):
                response = self._pack(index, known.end, known.stable, known.start, 0)
                topic.reads[position] = _Read([response], 0, watched)
                self._limited[topic, position] = _Limited(topic, position, asked, partition)
                return
        found = partition.fetch_newest(asked.fetch_offset, committed=self._is_committed)
        found = found or await self._fetch(asked, partition, asked.partition_max_bytes)
        self._add(topic, position, asked, watched, found)

    async def _read_limited(self) -> None:
        """Read the partitions whose quotas have room, beginning with the one that waited longest."""
        turns = self._context.session.read_turns
        waiting, served = dict[Rates, None](), list[int]()
        lagging_bytes = LAGGING_PARTITION_BYTES * (len(self._limited) - 1)
        extra_bytes: dict[Rates, int] = {}  # what may still be read, even if the turn has ended
        for one in sorted(self._limited.values(), key=lambda one: turns.rank(one.partition.vcid)):
            if self._is_full:
                break
            rates = one.partition.read_rates()
            room = 0 if rates in waiting else turns.reader.room(rates)
            if room and rates:
                largest_bytes = int(LARGEST_TURN_S * min(rate.bytes_s for rate in rates))
                extra_bytes.setdefault(rates, min(lagging_bytes, largest_bytes))
            if (room := max(room, extra_bytes.get(rates, 0))) > 0:
                served.append(one.partition.vcid)
                size_bytes = await self._read_in_turn(one, rates, room)
                extra_bytes[rates] = extra_bytes.get(rates, 0) - size_bytes
            else:
                waiting[rates] = None
                self.delaying[one.topic] = rates
        turns.served(served)
        if self._size and waiting:
            self._is_due = True
            # The client could not use a turn before its next request.
            for rates in waiting.keys() & extra_bytes.keys():
                turns.reader.leave(rates)

    async def _read_in_turn(self, one: _Limited, rates: Rates, room: int) -> int:
        """Read a limited partition, charge its quotas, and return the size of its records."""
        topic, position, reader = one.topic, one.position, self._context.session.read_turns.reader
        del self._limited[topic, position]
        watched = self._cache.watch(topic.name, one.asked.partition, one.partition)
        most, before = max(1, min(one.asked.partition_max_bytes, room)), self._size
        # Other readers must not get the same room while this one waits for the store.
        reader.charge(rates, most)
        try:
            found = one.partition.fetch_newest(one.asked.fetch_offset, committed=self._is_committed)
            found = found or await self._fetch(one.asked, one.partition, most)
            self._add(topic, position, one.asked, watched, found)
        except KafkaRefusal as refusal:
            topic.reads[position] = self._refused(topic.name, one.asked, refusal)
        finally:
            reader.charge(rates, self._size - before - most)
        if position in topic.reads:
            topic.reads[position].rates = rates
        return self._size - before

    async def _fetch(self, asked: FetchPartition, partition: Partition, most_bytes: int) -> Fetched:
        """Read one partition as far as the response has room. Raises: KafkaRefusal."""
        left_ms = max(self._deadline_ms - self._context.runtime.monotonic_ms(), FETCH_WAIT_MS)
        return await partition.fetch(
            asked.fetch_offset, min(most_bytes, self._max_bytes - self._size), int(left_ms),
            self._context.session.pace, committed=self._is_committed,
        )  # fmt: skip

    def _add(
        self, topic: _Topic, position: int, asked: FetchPartition, watched: Watched, found: Fetched
    ) -> None:
        """Encode the response for what was found in a partition."""
        index = asked.partition
        stable = found.stable
        end = stable if self._is_committed else found.end
        empty = self._pack(index, found.end, stable, found.start, 0)
        if watched.is_current:
            watched.at_end = AtEnd(range(end, found.end + 1), empty)
        if asked.fetch_offset >= end:
            topic.reads.pop(position, None)
            topic.idle[position] = empty
            self._cache.remember(watched, topic.rows.encoded[position], empty)
            return
        size, reached = sum(map(len, map(_DATA, found.batches))), 0
        # Only the first batch of a response may exceed the size limit.
        if self._size and size > self._max_bytes - self._size:
            size = 0
        parts: list[Part] = [self._pack(index, found.end, stable, found.start, size)]
        if size:
            for batch in found.batches:
                head = head_with(batch.base_offset, batch.leader_epoch, batch.data)
                parts += head, memoryview(batch.data)[_PATCHED:]
            parts += self._after_records
            reached = batch.base_offset + batch.count
        self._size += size
        # Waiting is useless while a partition has a backlog.
        self._is_due |= reached < end
        topic.reads[position] = _Read(parts, size, watched)

    def _refused(self, topic: str, asked: FetchPartition, refusal: KafkaRefusal) -> _Read:
        self._is_due = True
        error = fetch_error_of(refusal)
        self._context.warn(topic, error, refusal.message)
        response = FetchPartitionResponse(partition_index=asked.partition, error_code=error)
        version = self._context.session.version
        return _Read(encode(response, version, is_flexible=version >= FLEXIBLE_VERSION))


def _wrong_epoch(asked: int, leader_epoch: int) -> KafkaRefusal:
    """Return the refusal that makes a client with another leader epoch refresh its metadata."""
    error = Error.FENCED_LEADER_EPOCH if asked < leader_epoch else Error.UNKNOWN_LEADER_EPOCH
    return KafkaRefusal(error, f"the leader epoch is {leader_epoch}, not {asked}")
