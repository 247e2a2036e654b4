"""Handles Fetch, which responds once there is enough data or the client's wait is over.

Only partitions that have changed are read. ``idle_partitions.py`` has the responses for the others.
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
from woodpecker.kafka.ports import READ_COMMITTED, Fetched, KafkaRefusal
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
from woodpecker.streaming.core.access.permissions import Action

ANSWER_MAX_BYTES = 50 << 20
WAIT_MAX_MS = 60_000
FETCH_WAIT_MS = 100  # the least time allowed to search the log for older data
_PATCHED = 16
_UNKNOWN = Fetched(batches=(), start=-1, end=-1)  # for partitions after the response is full


class _Read(Struct):
    """Holds the encoded response for a partition that is not idle.

    While the Fetch waits, it stays valid for as long as ``watched`` is current.
    """

    parts: Sequence[Part]
    size_bytes: int = 0
    watched: Watched | None = None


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


async def fetch(context: RequestContext, request: FetchRequest) -> FetchResponse:
    """Return whole batches from the requested partitions, in the order of the request or session."""
    session = context.session.fetch_session
    try:
        asked = session.partitions_for(request, context.session.version)
    except KafkaRefusal as refusal:
        return FetchResponse(error_code=refusal.reason, responses=())
    topics = [_Topic(name, rows) for name, rows in asked]
    await _FetchPoll(context, request).run(topics)
    responses = []
    for topic in topics:
        encoded = topic.incremental_response(session) if session.id else topic.full_response()
        if encoded.count:
            partitions = cast("Sequence[FetchPartitionResponse]", encoded)
            responses.append(FetchTopicResponse(topic=topic.name, partitions=partitions))
    return FetchResponse(session_id=session.id, responses=responses)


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

    async def run(self, topics: Sequence[_Topic]) -> None:
        """Read what has changed, and do so again after each change during the wait."""
        cache = self._cache
        self._context.session.pace.begin_fetch()
        while True:
            cache.changed.clear()
            cache.revalidate(self._version, self._isolation_level)
            for topic in topics:
                await self._update(topic)
            left_ms = self._deadline - self._context.runtime.monotonic_ms()
            if self._is_due or self._size >= self._min_bytes or left_ms <= 0:
                return
            timer = asyncio.get_running_loop().call_later(left_ms / 1000, self._time_out)
            try:
                await cache.changed.wait()
            finally:
                timer.cancel()

    def _time_out(self) -> None:
        self._is_due = True
        self._cache.changed.set()

    async def _update(self, topic: _Topic) -> None:
        earlier, topic.reads = topic.reads, {}
        try:
            check(self._context, Action.READ, topic.name)
            count_consumer(self._context, topic.name)
        except KafkaRefusal as refusal:
            self._size -= sum(read.size_bytes for read in earlier.values())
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
                self._size -= read.size_bytes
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

    async def _read(self, topic: _Topic, position: int, asked: FetchPartition) -> None:
        """Read one partition as far as the response has room. Raises: KafkaRefusal."""
        context, index = self._context, asked.partition
        room = self._max_bytes - self._size
        if room <= 0 and self._size:
            topic.reads[position] = _Read(self._encoded(index, _UNKNOWN))
            return
        partition = await context.partitions.open(topic.name, index)
        _check_epoch(asked, partition.leader_epoch)
        watched = self._cache.watch(topic.name, index, partition)
        left_ms = max(self._deadline - context.runtime.monotonic_ms(), FETCH_WAIT_MS)
        most = min(asked.partition_max_bytes, room)
        offset, pace = asked.fetch_offset, context.session.pace
        found = await partition.fetch(
            offset, most, int(left_ms), pace, committed=self._is_committed
        )
        watched.at_end = structs.replace(found, batches=())
        end = self._visible_end(found)
        if offset >= end:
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
