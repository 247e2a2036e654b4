"""Handles Fetch, which responds once there is enough data or the client's wait is over.

Only partitions that have changed are read. ``idle_partitions.py`` has the responses for the others.

[C313] A partition that waits for a quota on reading is treated as if it had nothing new. The Fetch
ends on time, with the records of its other partitions, so a client need not obey the throttle time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import compress, count
from operator import not_
from typing import cast

from msgspec import Struct, structs

from woodpecker.codec.kafka_records import head_with
from woodpecker.kafka.api.login import check, within_session
from woodpecker.kafka.api.refusals import fetch_error_of
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.fetch_session import FetchSession
from woodpecker.kafka.idle_partitions import Watched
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
from woodpecker.kafka.wire.tables import encode
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.core.access.permissions import Action

ANSWER_MAX_BYTES = 50 << 20
WAIT_MAX_MS = 60_000
FETCH_WAIT_MS = 100  # the least time allowed to search the log for older data
# Each lagging partition costs a Fetch about as much time as so many bytes of records. A client with
# very many therefore gets larger and rarer responses, of up to this part of a second's quota.
LAGGING_PARTITION_BYTES, LARGEST_TURN_S = 16 << 10, 0.25
THROTTLE_MAX_MS = 1_000
_PATCHED = 16
_UNKNOWN = Fetched(batches=(), start=-1, end=-1)  # for partitions after the response is full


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


class _Topic:
    """Tracks one topic of a request. Partitions are known by their position in it.

    Attributes:
        idle: The cached response for each partition, or None if it is among ``reads``.
    """

    __slots__ = ("idle", "name", "reads", "rows")

    def __init__(self, name: str, rows: Rows[FetchPartition]) -> None:
        self.name = name
        self.rows = rows
        self.idle: list[bytes | None] = []
        self.reads: dict[int, _Read] = {}

    def full_response(self) -> Encoded:
        """Join the responses of all partitions, without copying any records."""
        idle = cast("list[bytes]", self.idle)
        parts: list[Part] = []
        begin = 0
        for position, read in self.reads.items():
            parts.append(b"".join(idle[begin:position]))
            parts += read.parts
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
    topics = [_Topic(name, rows) for name, rows in asked]
    poll = _FetchPoll(context, request)
    await poll.run(topics)
    responses = []
    for topic in topics:
        encoded = topic.incremental_response(session) if session.id else topic.full_response()
        if encoded.count:
            partitions = cast("Sequence[FetchPartitionResponse]", encoded)
            responses.append(FetchTopicResponse(topic=topic.name, partitions=partitions))
    return FetchResponse(
        throttle_time_ms=poll.throttle_ms(topics), session_id=session.id, responses=responses
    )


def count_consumer(context: RequestContext, topic: str) -> None:
    """Raise KafkaRefusal if this client would be one consumer too many for a quota on the topic."""
    quotas, rules = context.quotas, context.authorizer.rules
    if quotas is None or rules is None or not rules.quotas:
        return
    client = id(context.session)
    context.session.on_close = partial(quotas.disconnected, client)
    if refusal := quotas.fetched(client, topic):
        raise KafkaRefusal(Error.POLICY_VIOLATION, refusal.message)


class _FetchPoll:
    """Polls the partitions of a Fetch until it has enough data, an error, or no time left."""

    def __init__(self, context: RequestContext, request: FetchRequest) -> None:
        self._context = context
        self._cache = context.session.idle_partitions
        self._version = context.session.version
        self._isolation_level = request.isolation_level
        self._is_committed = request.isolation_level == READ_COMMITTED
        self._max_bytes = min(request.max_bytes, ANSWER_MAX_BYTES)
        self._min_bytes = min(request.min_bytes, self._max_bytes)
        now = context.runtime.monotonic_ms()
        self._deadline = now + within_session(context, min(request.max_wait_ms, WAIT_MAX_MS))
        self._size = 0  # bytes found in all partitions
        self._is_due = False  # set by an error, a backlog, or the end of the wait
        self._turns = context.session.read_turns
        self._limited: dict[tuple[_Topic, int], _Limited] = {}  # those that are not read yet
        self._delaying: dict[_Topic, Rates] = {}  # the quotas that have made each topic wait

    async def run(self, topics: Sequence[_Topic]) -> None:
        """Read what has changed, and do so again after each change during the wait."""
        cache = self._cache
        self._context.session.pace.begin_fetch()
        while True:
            cache.changed.clear()
            cache.revalidate(self._version, self._isolation_level)
            for topic in topics:
                await self._update(topic)
            if self._limited:
                await self._read_limited()
            left_ms = self._deadline - self._context.runtime.monotonic_ms()
            if self._is_due or self._size >= self._min_bytes or left_ms <= 0:
                return
            timer = asyncio.get_running_loop().call_later(left_ms / 1000, self._time_out)
            try:
                await cache.changed.wait()
            finally:
                timer.cancel()

    def throttle_ms(self, topics: Sequence[_Topic]) -> int:
        """Return the throttle time for the response, which is above 0 if a quota has delayed it.

        Java's client sends this broker no request for that long. So it ends before the next turn, and
        is only nominal if the client also reads other topics.
        """
        if len(self._delaying) < len(topics) or not topics:
            return int(bool(self._delaying))
        wait_ms = min(max(rate.wait_ms for rate in rates) for rates in self._delaying.values())
        return max(1, min(wait_ms // 2, THROTTLE_MAX_MS))

    def _time_out(self) -> None:
        self._is_due = True
        self._cache.changed.set()

    async def _update(self, topic: _Topic) -> None:
        earlier, topic.reads = topic.reads, {}
        try:
            check(self._context, Action.READ, topic.name)
            count_consumer(self._context, topic.name)
        except KafkaRefusal as refusal:
            for position in earlier:
                self._discard(topic, position, earlier[position])
            topic.idle = [None] * len(topic.rows)
            for position, asked in enumerate(topic.rows):
                topic.reads[position] = self._refused(topic.name, asked, refusal)
            return
        topic.idle = list(map(self._cache.responses(topic.name).get, topic.rows.encoded))
        for position in list(compress(count(), map(not_, topic.idle))):
            read = earlier.get(position)
            if read is not None and read.watched is not None and read.watched.is_current:
                topic.reads[position] = read
                continue
            if read is not None:
                self._discard(topic, position, read)
            asked = topic.rows[position]
            watched = self._cache.watched(topic.name, asked.partition)
            # The client has moved past the batches that it got, and nothing has come since.
            if watched is not None and self._is_idle(asked, watched):
                self._remember(topic, position, watched)
                continue
            try:
                await self._read(topic, position, asked)
            except KafkaRefusal as refusal:
                topic.reads[position] = self._refused(topic.name, asked, refusal)

    def _discard(self, topic: _Topic, position: int, read: _Read) -> None:
        self._size -= read.size_bytes
        self._turns.reader.charge(read.rates, -read.size_bytes)
        self._limited.pop((topic, position), None)

    @property
    def _is_full(self) -> bool:
        return self._size >= max(self._max_bytes, 1)

    async def _read(self, topic: _Topic, position: int, asked: FetchPartition) -> None:
        """Read one partition, or leave it to ``_read_limited``. Raises: KafkaRefusal."""
        context, index = self._context, asked.partition
        if self._is_full:
            topic.reads[position] = _Read(self._encoded(index, _UNKNOWN))
            return
        partition = await context.partitions.open(topic.name, index)
        _check_epoch(asked, partition.leader_epoch)
        watched = self._cache.watch(topic.name, index, partition)
        if partition.read_rates() and asked.fetch_offset < partition.end:
            known = partition.peek()
            if asked.fetch_offset < self._visible_end(known):
                topic.reads[position] = _Read(self._encoded(index, known), 0, watched)
                self._limited[topic, position] = _Limited(topic, position, asked, partition)
                return
        await self._fetch(topic, position, asked, partition, watched, asked.partition_max_bytes)

    async def _read_limited(self) -> None:
        """Read the partitions whose quotas have room, beginning with the one that waited longest."""
        turns, waiting, served = self._turns, dict[Rates, None](), list[int]()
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
                self._delaying[one.topic] = rates
        turns.served(served)
        if self._size and waiting:
            self._is_due = True
            # The client could not use a turn before its next request.
            for rates in waiting.keys() & extra_bytes.keys():
                turns.reader.leave(rates)

    async def _read_in_turn(self, one: _Limited, rates: Rates, room: int) -> int:
        """Read a limited partition, charge its quotas, and return the size of its records."""
        topic, position, reader = one.topic, one.position, self._turns.reader
        del self._limited[topic, position]
        watched = self._cache.watch(topic.name, one.asked.partition, one.partition)
        most, before = max(1, min(one.asked.partition_max_bytes, room)), self._size
        # Other readers must not get the same room while this one waits for the store.
        reader.charge(rates, most)
        try:
            await self._fetch(topic, position, one.asked, one.partition, watched, most)
        except KafkaRefusal as refusal:
            topic.reads[position] = self._refused(topic.name, one.asked, refusal)
        finally:
            reader.charge(rates, self._size - before - most)
        if position in topic.reads:
            topic.reads[position].rates = rates
        return self._size - before

    async def _fetch(
        self, topic: _Topic, position: int, asked: FetchPartition, partition: Partition,
        watched: Watched, most_bytes: int,
    ) -> None:  # fmt: skip
        """Read one partition as far as the response has room. Raises: KafkaRefusal."""
        context, index = self._context, asked.partition
        room = self._max_bytes - self._size
        left_ms = max(self._deadline - context.runtime.monotonic_ms(), FETCH_WAIT_MS)
        most = min(most_bytes, room)
        offset, pace = asked.fetch_offset, context.session.pace
        found = await partition.fetch(
            offset, most, int(left_ms), pace, committed=self._is_committed
        )
        watched.at_end = structs.replace(found, batches=())
        end = self._visible_end(found)
        if offset >= end:
            topic.reads.pop(position, None)
            self._remember(topic, position, watched)
            return
        size = sum([len(batch.data) for batch in found.batches])
        if size > room and self._size:
            # Only the first batch of a response may exceed the size limit.
            found, size = watched.at_end, 0
        self._size += size
        self._is_due = self._is_due or _has_more(found, end)
        topic.reads[position] = _Read(self._encoded(index, found), size, watched)

    def _visible_end(self, found: Fetched) -> int:
        return found.stable if self._is_committed else found.end

    def _is_idle(self, asked: FetchPartition, watched: Watched) -> bool:
        """Return whether an unchanged partition has nothing for this request."""
        known = watched.at_end
        return (
            known is not None
            and self._visible_end(known) <= asked.fetch_offset <= known.end
            and asked.current_leader_epoch in (-1, watched.leader_epoch)
        )

    def _remember(self, topic: _Topic, position: int, watched: Watched) -> None:
        assert watched.at_end is not None
        response = topic.idle[position] = b"".join(self._encoded(watched.index, watched.at_end))
        self._cache.remember(watched, topic.rows.encoded[position], response)

    def _refused(self, topic: str, asked: FetchPartition, refusal: KafkaRefusal) -> _Read:
        self._is_due = True
        error = fetch_error_of(refusal)
        self._context.warn(topic, error, refusal.message)
        response = FetchPartitionResponse(partition_index=asked.partition, error_code=error)
        return _Read(encode(response, self._version))

    def _encoded(self, index: int, found: Fetched) -> list[Part]:
        records: list[Part] = []
        for batch in found.batches:
            head = head_with(batch.base_offset, batch.leader_epoch, batch.data)
            records += head, memoryview(batch.data)[_PATCHED:]
        response = FetchPartitionResponse(
            partition_index=index,
            high_watermark=found.end,
            last_stable_offset=found.stable,
            log_start_offset=found.start,
            records=records,
        )
        return encode(response, self._version)


def _has_more(found: Fetched, end: int) -> bool:
    """Return whether a partition that is not at ``end`` has a backlog, so waiting is useless."""
    if not found.batches:
        return True
    last = found.batches[-1]
    return last.base_offset + last.count < end


def _check_epoch(asked: FetchPartition, leader_epoch: int) -> None:
    """Raise KafkaRefusal if the client knows another leader epoch, so that it refreshes its metadata."""
    epoch = asked.current_leader_epoch
    if epoch not in (-1, leader_epoch):
        error = Error.FENCED_LEADER_EPOCH if epoch < leader_epoch else Error.UNKNOWN_LEADER_EPOCH
        raise KafkaRefusal(error, f"the leader epoch is {leader_epoch}, not {epoch}")
