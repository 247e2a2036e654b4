"""Handles Fetch, which responds once there is enough data or the client's wait is over.

Only partitions that have changed are read, and only their topics are decoded. ``fetch/idle_partitions.py``
has the responses for the others.
A waiting Fetch keeps the batches that it has read, and counts them as delivered when it responds.

A partition that waits for a quota on reading is treated as if it had nothing new. The Fetch
ends on time, with the records of its other partitions, so a client need not obey the throttle time.
So does a Fetch that waits for memory, whose client keeps its place in line for the next one.

After a move, every consumer of the log asks for metadata and reconnects. Those that have had no
records for a while learn of the move with an empty answer's priority, so that the busy ones go first.
"""

import asyncio
import functools
from collections.abc import Callable, Mapping, Sequence
from itertools import compress, count
from operator import attrgetter, not_
from typing import Any

from msgspec import Struct, field

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.kafka.api.login import check, is_admitted, within_session
from woodpecker.kafka.api.refusals import fetch_error_of
from woodpecker.kafka.api.topics_by_id import TopicsById, without_name
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.batches import Fetched
from woodpecker.kafka.connection.request_costs import kind_of_fetch
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.fetch.fetch_session import FetchSession
from woodpecker.kafka.fetch.idle_partitions import AtEnd, Watched
from woodpecker.kafka.groups.values import ADMIN_CLIENT
from woodpecker.kafka.wire.encoded import Encoded, Part, Rows
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.records_api import (
    READ_COMMITTED,
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from woodpecker.kafka.wire.tables import encode, packer
from woodpecker.kafka.wire.varints import NO_TAGS, varint
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.codec.kafka_records import head_with
from woodpecker.streaming.core.access.permissions import Action

FLEXIBLE_VERSION, TOPIC_ID_VERSION = 12, 13
ANSWER_MAX_BYTES = 50 << 20
WAIT_MAX_MS = 60_000
FETCH_WAIT_MS = 100  # the least time allowed to search the log for older data
# Each lagging partition costs a Fetch about as much time as so many bytes of records. A client with
# very many therefore gets larger and rarer responses, of up to this part of a second's quota.
LAGGING_PARTITION_BYTES, LARGEST_TURN_S = 16 << 10, 0.25
THROTTLE_MAX_MS = 1_000
QUIET_MS = 5_000  # without records, after which a consumer gives way to others in a move
# Reading a batch takes about this long. After a step of them, a Fetch waits for another turn.
READ_US, STEP_BATCHES = 4, 1_000
RESUME_US = 100  # the cost of reading what has ended a wait, and of responding
_PATCHED = 16
_DATA = attrgetter("data")
_NO_RESPONSES: Mapping[bytes, bytes] = {}
_NO_NEWS = b"no news"  # is cached for an idle topic of a session, and never sent


class _Read(Struct):
    """Holds the encoded response for a partition that is not idle.

    Attributes:
        parts: What precedes the records, and then the records.
        watched: The partition, unless it was not read. While that is current, it has nothing more.
        next_offset: Where reading continues.
        charges: What was charged to which quotas for the records.
    """

    parts: list[Part]
    watched: Watched | None = None
    next_offset: int = 0
    messages: int = 0
    size_bytes: int = 0
    charges: list[tuple[Rates, int]] = field(default_factory=list)


class _Topic(Struct, eq=False):
    """Tracks one topic of a request. Partitions are known by their position in it.

    Attributes:
        idle: The cached response for each partition, or None if it is among ``reads``.
    """

    name: str
    rows: Rows[FetchPartition]
    idle: list[Any] = field(default_factory=list)
    reads: dict[int, _Read] = field(default_factory=dict)

    def add_all(self, parts: list[Part]) -> int:
        """Append the responses of all partitions without copying records, and return how many."""
        idle, begin = self.idle, 0
        for position in sorted(self.reads):
            parts += b"".join(idle[begin:position]), *self.reads[position].parts
            begin = position + 1
        parts.append(b"".join(idle[begin:]))
        return len(idle)

    def add_news(self, parts: list[Part], session: FetchSession) -> int:
        """Append only the responses that are news to the session's client, and return how many."""
        served = [position for position, read in sorted(self.reads.items()) if read.size_bytes]
        positions = session.respond(self.name, self.idle, served)
        for position in positions:
            idle = self.idle[position]
            parts += self.reads[position].parts if idle is None else (idle,)
        return len(positions)


class _Limited(Struct):
    """A partition that has records for the client, and is read when its quotas allow it."""

    topic: _Topic
    position: int
    asked: FetchPartition
    partition: LedPartition


async def fetch(context: RequestContext, request: FetchRequest) -> FetchResponse:
    """Return whole batches from the requested partitions, in the order of the request or session."""
    state = context.session
    session, state.carries_records = state.fetch_session, True
    poll = (_FetchPoll if state.version < TOPIC_ID_VERSION else _FetchPollById)(context, request)
    try:
        asked = session.topics_for(request, state.version)
    except KafkaRefusal as refusal:
        return FetchResponse(error_code=refusal.reason, responses=())
    memory = state.responses
    memory.last_bytes, memory.is_starved = 0, False
    try:
        responses: Any = await poll.run(asked)
    except BaseException:
        memory.next.release()
        raise
    if memory.next.size_bytes:
        memory.finish(poll.size_bytes)
    throttle_ms = poll.throttle_ms(len(asked)) if poll.delaying else 0
    return FetchResponse(throttle_time_ms=throttle_ms, session_id=session.id, responses=responses)


class _Encoders(Struct, frozen=True):
    """Encode the pieces of a response in one version, which is much cheaper than its messages.

    Attributes:
        topic: Encodes what precedes the partitions of a topic, given its name and their number.
        partition: Encodes what precedes the records of a partition.
        end: What follows the partitions of a topic, and the records of a partition.
    """

    topic: Callable[[bytes, int], bytes]
    partition: Callable[[int, int, int, int, int], bytes]
    end: Sequence[bytes] = ()


@functools.cache
def _encoders(version: int) -> _Encoders:
    if version >= TOPIC_ID_VERSION:
        return _Encoders(_pack_topic_id, _pack_flexible, (NO_TAGS,))
    if version >= FLEXIBLE_VERSION:
        return _Encoders(_pack_flexible_topic, _pack_flexible, (NO_TAGS,))
    names = "partition_index", "high_watermark", "last_stable_offset", "log_start_offset", "records"
    return _Encoders(
        _pack_topic, packer(FetchPartitionResponse(partition_index=0), version, *names)
    )


def _pack_topic(name: bytes, partitions: int) -> bytes:
    return len(name).to_bytes(2) + name + partitions.to_bytes(4)


def _pack_flexible_topic(name: bytes, partitions: int) -> bytes:
    return varint(len(name) + 1) + name + varint(partitions + 1)


def _pack_topic_id(name: bytes, partitions: int) -> bytes:
    return bytes.fromhex(name.decode()) + varint(partitions + 1)


def _pack_flexible(index: int, end: int, stable: int, start: int, size: int) -> bytes:
    empty = FetchPartitionResponse(
        partition_index=index, high_watermark=end, last_stable_offset=stable, log_start_offset=start
    )
    whole = b"".join(encode(empty, FLEXIBLE_VERSION, is_flexible=True))
    return whole.removesuffix(varint(1) + NO_TAGS) + varint(size + 1) if size else whole


def count_consumer(context: RequestContext, topic: str) -> None:
    """Raise KafkaRefusal if this client would be one consumer too many for a quota on the topic."""
    rules = context.authorizer.rules
    if rules is None or not rules.quotas:
        return
    client = id(context.session)
    context.session.on_close = functools.partial(context.quotas.disconnected, client)
    if refusal := context.quotas.fetched(client, topic):
        raise KafkaRefusal(Error.POLICY_VIOLATION, refusal.message)


class _FetchPoll:
    """Polls the partitions of a Fetch until it has enough data, an error, or no time left.

    Attributes:
        delaying: The quotas that have made each topic wait.
    """

    _deadline_ms = 0.0
    _size = 0  # bytes found in all partitions
    _batches = 0  # found since its last turn
    _is_due = False  # set by an error, a backlog, or the end of the wait
    _gives_way = False  # set when a quiet consumer's partition has moved
    _is_starved = False  # set when it gets no more memory
    _is_denied = False  # whether the present read has met something that it has no memory for

    def __init__(self, context: RequestContext, request: FetchRequest) -> None:
        self._context, self._request = context, request
        self._partitions: LedPartitions | TopicsById = context.partitions
        self._cache = context.session.idle_partitions
        self._encoders = _encoders(context.session.version)
        self._max_bytes = min(request.max_bytes, ANSWER_MAX_BYTES)
        self._is_committed = request.isolation_level == READ_COMMITTED
        self._limited: dict[tuple[_Topic, int], _Limited] = {}  # those that are not read yet
        self.delaying: dict[_Topic, Rates] = {}

    @property
    def size_bytes(self) -> int:
        """The size of the records that it has found."""
        return self._size

    async def run(self, asked: Rows[FetchTopic]) -> Encoded:
        """Read what has changed, and do so again after each change. Return the response's topics."""
        context, cache, request = self._context, self._cache, self._request
        session, authorizer = context.session, context.authorizer
        topics: dict[int, _Topic] = {}  # those without a cached response, by position
        now_ms = context.runtime.monotonic_ms()
        self._deadline_ms = now_ms + within_session(context, min(request.max_wait_ms, WAIT_MAX_MS))
        session.pace.begin_fetch()
        cache.begin_fetch((session.version, request.isolation_level), now_ms)
        min_bytes = min(request.min_bytes, self._max_bytes)
        while True:
            cache.revalidate(rules := authorizer.rules, session.principal)
            idle = [*map(cache.topics.get, asked.encoded)]
            for position in compress(count(), map(not_, idle)):
                if position not in topics:
                    requested: Any = asked.read(asked.encoded[position])
                    topics[position] = _Topic(requested.topic, requested.partitions)
                topic = topics[position]
                # The rules may have changed while an earlier topic was read.
                is_known = topic.name in cache.permitted and authorizer.rules is rules
                if is_known or self._is_permitted(topic):
                    await self._update(topic)
            if self._limited:
                await self._read_limited()
            if self._is_due or self._size >= min_bytes:
                break
            left_ms = self._deadline_ms - context.runtime.monotonic_ms()
            if left_ms <= 0 and not self._gives_way:
                break
            if not cache.changed.is_set:
                await self._wait(0 if self._gives_way else left_ms)
                # A busy server may have let it wait beyond the end of its token.
                if session.principal is not None and not is_admitted(context):
                    break
        if self._size or session.quiet_since_ms is None:
            session.quiet_since_ms = now_ms
        return self._respond(asked.encoded, idle, topics)

    async def _wait(self, left_ms: float) -> None:
        """Wait for a change or the end of the client's wait, and then for a turn."""
        session, scheduler = self._context.session, self._context.scheduler
        loop = asyncio.get_running_loop()
        timer = loop.call_later(left_ms / 1000, self._on_deadline)
        try:
            if session.responses.next.size_bytes:
                await self._wait_with_memory(self._cache.changed.next(loop))
            else:
                await self._cache.changed.next(loop)
        finally:
            timer.cancel()
            session.empty_answer.cancel()
        # One batch can wake thousands of consumers.
        if not self._is_due:
            await scheduler.turn(Kind.FOLLOW, RESUME_US)

    def _on_deadline(self) -> None:
        context, session = self._context, self._context.session
        if self._size:
            self._time_out()
        else:
            session.empty_answer.when_due(
                context.scheduler, context.lull, session.version, self._time_out
            )

    async def _wait_with_memory(self, change: asyncio.Future[None]) -> None:
        """Keep only what the records need, and respond early if others wait for that."""
        memory, reservation = self._context.memory, self._context.session.responses.next
        if self._size <= memory.small_bytes:
            reservation.release()
        elif memory.responses.is_short:
            self._time_out()
        else:
            reservation.resize(self._size)
            memory.stalls.watch(self._time_out, reservation.held_in)
        try:
            await change
        finally:
            memory.stalls.unwatch(self._time_out)

    def _respond(self, keys: list[bytes], idle: list[Any], topics: dict[int, _Topic]) -> Encoded:
        """Join the responses of idle and other topics, count the records and cache what is idle."""
        session, encoders = self._context.session.fetch_session, self._encoders
        begin, number = 0, len(idle) - len(topics)
        if session.id:
            # Its client knows everything about the idle topics.
            idle, number = [], 0
        parts: list[Part] = []
        for position in sorted(topics):
            topic = topics[position]
            for read in topic.reads.values():
                if read.size_bytes and read.watched is not None:
                    read.parts.extend(encoders.end)
                    # Our own tools fetch only to measure a lag.
                    if self._context.session.client != ADMIN_CLIENT:
                        read.watched.partition.count_delivered(read.messages, read.size_bytes)
            if begin < position:
                parts.append(b"".join(idle[begin:position]))
            begin = position + 1
            own: list[Part] = []
            if size := topic.add_news(own, session) if session.id else topic.add_all(own):
                own = [encoders.topic(topic.name.encode(), size), *own, *encoders.end]
                parts += own
                number += 1
            if not topic.reads and topic.idle:
                key, response = keys[position], _NO_NEWS if session.id else b"".join(own)
                self._cache.remember_topic(
                    topic.name, topic.rows.encoded, topic.idle, key, response
                )
        parts.append(b"".join(idle[begin:]))
        return Encoded(number, parts)

    def throttle_ms(self, topics: int) -> int:
        """Return the throttle time for the response, after a quota has delayed it.

        Java's client sends this broker no request for that long. So it ends before the next turn, and
        is only nominal if the client also reads other topics.
        """
        if len(self.delaying) < topics:
            return 1
        wait_ms = min(max(rate.wait_ms for rate in rates) for rates in self.delaying.values())
        return max(1, min(wait_ms // 2, THROTTLE_MAX_MS))

    def _time_out(self) -> None:
        self._is_due = True
        self._cache.changed.set()

    def _is_permitted(self, topic: _Topic) -> bool:
        """Return whether the client may read a topic, and refuse all its partitions if not."""
        if not topic.rows.encoded:
            return False
        try:
            self._check(topic.name)
        except KafkaRefusal as refusal:
            topic.idle = [None] * len(topic.rows)
            for position, asked in enumerate(topic.rows):
                self._refuse(topic, position, asked, refusal)
            return False
        self._cache.permit(topic.name)
        return True

    def _check(self, name: str) -> None:
        check(self._context, Action.READ, name)
        count_consumer(self._context, name)

    async def _update(self, topic: _Topic) -> None:
        cache, encoded = self._cache, topic.rows.encoded
        topic.idle = [*map(cache.responses.get(topic.name, _NO_RESPONSES).get, encoded)]
        for position in compress(count(), map(not_, topic.idle)):
            read = topic.reads.get(position)
            if read is not None and read.watched is not None and read.watched.is_current:
                continue
            asked = topic.rows.read(row := encoded[position])
            # The client has moved past the batches that it got, and nothing has come since.
            if (
                read is None
                and (watched := cache.watched.get((topic.name, asked.partition))) is not None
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
                self._refuse(topic, position, asked, refusal)
            if self._batches >= STEP_BATCHES:
                cost_us, self._batches = READ_US * self._batches, 0
                await self._context.scheduler.turn(kind_of_fetch(self._context.session), cost_us)

    def _discard(self, topic: _Topic, position: int) -> None:
        """Take a partition's records out of the response, and give its quotas their bytes back."""
        self._limited.pop((topic, position), None)
        if (read := topic.reads.pop(position, None)) is not None:
            self._size -= read.size_bytes
            for rates, size_bytes in read.charges:
                self._context.session.read_turns.reader.charge(rates, -size_bytes)

    @property
    def _is_full(self) -> bool:
        return self._is_starved or self._size >= max(self._max_bytes, 1)

    async def _read(self, topic: _Topic, position: int, asked: FetchPartition) -> None:
        """Read what is new in a partition, or leave it to ``_read_limited``. Raises: KafkaRefusal."""
        index = asked.partition
        partition = await self._partitions.open(topic.name, index)
        if asked.current_leader_epoch not in (-1, partition.leader_epoch):
            raise _wrong_epoch(asked.current_leader_epoch, partition.leader_epoch)
        read = topic.reads.get(position)
        if (self._size or self._is_starved) and self._is_full:
            if read is None or not read.size_bytes:
                # Clients take these offsets for true, even if they come without records.
                read = topic.reads[position] = _Read([b""])
                self._limited.pop((topic, position), None)
                self._describe(read, asked, known := partition.peek(), known.stable)
            return
        if read is not None:
            self._limited.pop((topic, position), None)
            # What was read under another leader, or from a deleted topic, may not exist here.
            if read.watched is None or read.watched.partition is not partition:
                self._discard(topic, position)
                read = None
        if read is None:
            read = topic.reads[position] = _Read([b""], None, asked.fetch_offset)
        read.watched = self._cache.watch(topic.name, index, partition)
        if partition.read_rates() and read.next_offset < partition.end:
            known = partition.peek()
            if read.next_offset < (known.stable if self._is_committed else known.end):
                self._describe(read, asked, known, known.stable)
                self._limited[topic, position] = _Limited(topic, position, asked, partition)
                return
        found = self._newest_if_small(read, partition)
        found = found or await self._fetch_in_budget(read, partition, self._room(read, asked))
        self._add(topic, position, asked, found)

    async def _read_limited(self) -> None:
        """Read the partitions whose quotas have room, beginning with the one that waited longest."""
        turns = self._context.session.read_turns
        waiting, served = dict[Rates, None](), list[int]()
        lagging_bytes = LAGGING_PARTITION_BYTES * (len(self._limited) - 1)
        extra_bytes: dict[Rates, int] = {}  # what may still be read, even if the turn has ended
        for limited in sorted(
            self._limited.values(), key=lambda limited: turns.rank(limited.partition.vcid)
        ):
            if self._is_full:
                break
            rates = limited.partition.read_rates()
            room = 0 if rates in waiting else turns.reader.room(rates)
            if room and rates:
                largest_bytes = int(LARGEST_TURN_S * min(rate.bytes_s for rate in rates))
                extra_bytes.setdefault(rates, min(lagging_bytes, largest_bytes))
            if (room := max(room, extra_bytes.get(rates, 0))) > 0:
                served.append(limited.partition.vcid)
                size_bytes = await self._read_in_turn(limited, rates, room)
                extra_bytes[rates] = extra_bytes.get(rates, 0) - size_bytes
            else:
                waiting[rates] = None
                self.delaying[limited.topic] = rates
        turns.served(served)
        if self._size and waiting:
            self._is_due = True
            # The client could not use a turn before its next request.
            for rates in waiting.keys() & extra_bytes.keys():
                turns.reader.leave(rates)

    async def _read_in_turn(self, limited: _Limited, rates: Rates, room: int) -> int:
        """Read a limited partition, charge its quotas, and return the size of its records."""
        topic, position, reader = (
            limited.topic,
            limited.position,
            self._context.session.read_turns.reader,
        )
        del self._limited[topic, position]
        read, asked, partition = topic.reads[position], limited.asked, limited.partition
        read.watched = self._cache.watch(topic.name, asked.partition, partition)
        most, size_bytes = max(1, min(self._room(read, asked), room)), 0
        # Other readers must not get the same room while this one waits for the store.
        reader.charge(rates, most)
        try:
            found = self._newest_if_small(read, partition)
            found = found or await self._fetch_in_budget(read, partition, most)
            size_bytes = self._add(topic, position, asked, found)
            read.charges.append((rates, size_bytes))
        except KafkaRefusal as refusal:
            self._refuse(topic, position, asked, refusal)
        finally:
            reader.charge(rates, size_bytes - most)
        return size_bytes

    def _room(self, read: _Read, asked: FetchPartition) -> int:
        """Return how many more bytes the request allows for a partition."""
        return min(asked.partition_max_bytes - read.size_bytes, self._max_bytes - self._size)

    def _newest_if_small(self, read: _Read, partition: LedPartition) -> Fetched | None:
        found = partition.fetch_newest(read.next_offset, committed=self._is_committed)
        if found and self._size + len(found.batches[0].data) > self._context.memory.small_bytes:
            return None
        return found

    async def _fetch_in_budget(
        self, read: _Read, partition: LedPartition, most_bytes: int
    ) -> Fetched:
        """Continue to read one partition, or find nothing for lack of memory. Raises: KafkaRefusal."""
        memory, responses = self._context.memory, self._context.session.responses
        offset, line = read.next_offset, memory.responses
        most_bytes = min(most_bytes, line.step_bytes - memory.small_bytes)
        is_small = offset >= partition.end
        if not is_small and not line.admits(self._size + most_bytes):
            # A consumer that keeps up does not queue behind those that catch up.
            is_small = partition.is_near_end(offset, memory.small_bytes - self._size)
            room_bytes = max(memory.light.step_bytes, responses.next.size_bytes) - self._size
            most_bytes = min(most_bytes, max(room_bytes, 1))
        may_read = is_small or self._admit(most_bytes)
        while may_read or (not self._is_starved and await responses.wait(self._left_ms)):
            if (found := await self._fetch(offset, partition, most_bytes)) is not None:
                return found
            may_read = False
        self._is_starved = self._is_due = True
        return partition.peek()

    def _admit(self, more_bytes: int) -> bool:
        """Return whether the response may grow. If not, it ends or, while it is small, lines up."""
        small_bytes, size_bytes = self._context.memory.small_bytes, self._size + more_bytes
        reservation = self._context.session.responses.next
        if self._size > small_bytes:
            self._is_denied = self._is_starved = not reservation.grow(size_bytes)
        else:
            self._is_denied = size_bytes > small_bytes and not reservation.ask(size_bytes)
        return not self._is_denied

    @property
    def _left_ms(self) -> int:
        return int(max(self._deadline_ms - self._context.runtime.monotonic_ms(), FETCH_WAIT_MS))

    async def _fetch(self, offset: int, partition: LedPartition, most_bytes: int) -> Fetched | None:
        """Read, or return None if the first batch needs more memory. Raises: KafkaRefusal."""
        pace, committed = self._context.session.pace, self._is_committed
        pace.admit, self._is_denied = self._admit, False
        try:
            found = partition.fetch_newest(offset, committed=committed) or await partition.fetch(
                offset, most_bytes, self._left_ms, pace, committed=committed
            )
        except KafkaRefusal:
            self._context.session.responses.next.resize(self._size)
            raise
        finally:
            pace.admit = None
        if found.batches and not self._is_denied:
            self._admit(sum(map(len, map(_DATA, found.batches))))
        return None if self._is_denied else found

    def _add(self, topic: _Topic, position: int, asked: FetchPartition, found: Fetched) -> int:
        """Add what was found to a partition's response, and return its size. Raises: KafkaRefusal."""
        read, stable = topic.reads[position], found.stable
        watched = read.watched
        assert watched is not None
        end = stable if self._is_committed else found.end
        empty = self._encoders.partition(asked.partition, found.end, stable, found.start, 0)
        if watched.is_current:
            watched.at_end = AtEnd(range(end, found.end + 1), empty)
        if asked.fetch_offset >= end:
            self._discard(topic, position)
            topic.idle[position] = empty
            self._cache.remember(watched, topic.rows.encoded[position], empty)
            return 0
        size = sum(map(len, map(_DATA, found.batches)))
        # Only the first batch of a partition may exceed its limit, and only the first of all the total.
        if self._size and size > (
            self._room(read, asked) if read.size_bytes else self._max_bytes - self._size
        ):
            size = 0
        if size:
            for batch in found.batches:
                head = head_with(batch.base_offset, batch.leader_epoch, batch.data)
                read.parts += head, memoryview(batch.data)[_PATCHED:]
                read.messages += batch.count
            if found.has_marker:
                read.messages -= 1
            read.next_offset = batch.base_offset + batch.count
            read.size_bytes += size
            self._batches += len(found.batches)
            self._size += size
        self._describe(read, asked, found, stable)
        # Waiting is useless while a partition has a backlog.
        if read.next_offset < end:
            self._is_due = True
            if size:
                self._context.scheduler.note_lagging_read(size, len(found.batches))
        return size

    def _describe(self, read: _Read, asked: FetchPartition, found: Fetched, stable: int) -> None:
        """Encode the partition's newest offsets before its records. Raises: KafkaRefusal."""
        if read.size_bytes and asked.fetch_offset < found.start:
            text = f"offset {asked.fetch_offset} was removed while the Fetch waited"
            raise KafkaRefusal(Error.OFFSET_OUT_OF_RANGE, text)
        read.parts[0] = self._encoders.partition(
            asked.partition, found.end, stable, found.start, read.size_bytes
        )

    def _refuse(
        self, topic: _Topic, position: int, asked: FetchPartition, refusal: KafkaRefusal
    ) -> None:
        """Replace the response for a partition with an error, which ends the wait."""
        error = self._report(topic, position, refusal)
        self._discard(topic, position)
        since_ms, now_ms = (
            self._context.session.quiet_since_ms,
            self._context.runtime.monotonic_ms(),
        )
        is_quiet = since_ms is not None and now_ms - since_ms >= QUIET_MS
        if error is Error.NOT_LEADER_OR_FOLLOWER and is_quiet and not self._size:
            self._gives_way = True
        else:
            self._is_due = True
        response = FetchPartitionResponse(partition_index=asked.partition, error_code=error)
        version = self._context.session.version
        parts = encode(response, version, is_flexible=version >= FLEXIBLE_VERSION)
        topic.reads[position] = _Read(parts)

    def _report(self, topic: _Topic, position: int, refusal: KafkaRefusal) -> Error:
        """Log a refusal if the operator should know of it, and return its error code."""
        error = fetch_error_of(refusal)
        self._context.warn(topic.name, error, refusal.message)
        return error


class _FetchPollById(_FetchPoll):
    """Polls for a request with topic ids, which it puts in place of the names, in hexadecimal.

    The session and the cache of idle partitions therefore never confuse two topics of one name.
    """

    def __init__(self, context: RequestContext, request: FetchRequest) -> None:
        super().__init__(context, request)
        self._partitions = self._by_id = TopicsById(context)
        named: Rows[FetchTopic] = request.topics  # type: ignore[assignment]  # it stays encoded
        request.topics = self._asked = Rows(named.encoded, functools.partial(_by_id, named.read))
        for topic in request.forgotten_topics_data:
            topic.topic = topic.topic_id.hex()

    async def run(self, asked: Rows[FetchTopic]) -> Encoded:
        self._asked = asked
        return await super().run(asked)

    def _is_permitted(self, topic: _Topic) -> bool:
        """Leave the check to ``_update``, which can wait for the topic's name."""
        return True

    async def _update(self, topic: _Topic) -> None:
        if not self._by_id.knows(topic.name):
            await self._by_id.look_up(asked.topic for asked in self._asked)
        if super()._is_permitted(topic):
            await super()._update(topic)

    def _check(self, name: str) -> None:
        super()._check(self._by_id.topic(name).name)

    def _report(self, topic: _Topic, position: int, refusal: KafkaRefusal) -> Error:
        context, name = self._context, self._by_id.name_or_nothing(topic.name)
        context.warn(name, fetch_error_of(refusal), refusal.message)
        was_open = position in topic.reads and topic.reads[position].watched is not None
        return fetch_error_of(without_name(context, name, refusal, was_open=was_open))


def _by_id(read: Callable[[bytes], FetchTopic], data: bytes) -> FetchTopic:
    topic = read(data)
    topic.topic = topic.topic_id.hex()
    return topic


def _wrong_epoch(asked: int, leader_epoch: int) -> KafkaRefusal:
    """Return the refusal that makes a client with another leader epoch refresh its metadata."""
    error = Error.FENCED_LEADER_EPOCH if asked < leader_epoch else Error.UNKNOWN_LEADER_EPOCH
    return KafkaRefusal(error, f"the leader epoch is {leader_epoch}, not {asked}")
