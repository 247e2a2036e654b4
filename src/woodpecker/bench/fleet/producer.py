"""An idempotent producer, so light that one process can run thousands."""

import asyncio
import random
import struct
import time
from collections import defaultdict
from functools import cache, partial
from typing import NamedTuple

from woodpecker.bench.error_codes import check, name_of
from woodpecker.bench.fleet.connection import (
    REQUEST_TIMEOUT_S,
    Backoff,
    Client,
    Connection,
    frame_of,
    response_in,
)
from woodpecker.bench.fleet.plan import STAMP, Job, Progress, body_of
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    InitProducerIdRequest,
    ProducePartition,
    ProduceRequest,
    ProduceTopic,
)
from woodpecker.kafka.wire.varints import varint
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import MAGIC

IN_FLIGHT, BUFFER, BATCH_BYTES = 5, 10_000, 500_000
KEY_BYTES = 8  # The key is the producer and the sequence, with which the value also begins.
# A batch's header up to its checksum, and the rest, which that covers.
_UNCOVERED, _COVERED = struct.Struct(">qiibI"), struct.Struct(">hiqqqhii")
_LENGTH_FROM = 12
_WRITTEN = {0, 46}  # The second is DUPLICATE_SEQUENCE_NUMBER.
# The codes that Kafka's clients retry after a Produce request.
_RETRIED = {2, 3, 5, 6, 7, 9, 13, 14, 15, 16, 19, 20, 56, 74, 75, 89}
_ACKED, _UNACKED = b"10"


class _Batch(NamedTuple):
    data: bytes
    sequences: list[int]


class _Queue:
    """What waits for one partition. The first ``sent`` batches are in flight."""

    __slots__ = ("batches", "limit", "messages", "partition", "sent", "sequence")

    def __init__(self, partition: int) -> None:
        self.partition = partition
        self.messages: list[tuple[int, int]] = []
        self.batches: list[_Batch] = []
        self.sent = self.sequence = 0
        # A server that does not know a producer yet may accept its second batch without the first.
        self.limit = 1


class Producer:
    """Sends to random partitions. After an error, it reconnects and sends all unanswered batches.

    Attributes:
        acked: for each sequence, the digit 1 or 0.
        waiting: the messages that are neither acknowledged nor failed.
    """

    def __init__(self, job: Job, topic: str, number: int, text: bytes, progress: Progress) -> None:
        self.acked, self.waiting = bytearray(), 0
        self._job, self._number, self._text, self._progress = job, number, text, progress
        self._client, self._backoff = Client(job, topic), Backoff()
        self._identity: tuple[int, int] | None = None
        self._leaders: list[Connection] = []  # by partition, and empty after an error
        self._new: list[tuple[int, int]] = []
        self._queues: dict[int, _Queue] = {}
        self._sendable: set[_Queue] = set()
        self._in_flight = 0
        self._is_leaving = False
        self._connecting = asyncio.create_task(self._connect(is_retry=False))

    def add(self, due_ms: int) -> None:
        """Add a message for the next ``flush``, unless the buffer is full."""
        if self.waiting < (self._job.buffer or BUFFER):
            self._new.append((len(self.acked), due_ms))
            self.acked.append(_UNACKED)
            self.waiting += 1

    def flush(self) -> None:
        """Send what may be sent now."""
        if not self._leaders:
            return
        for message in self._new:
            partition = int(random.random() * len(self._leaders))  # noqa: S311  no secret
            if (queue := self._queues.get(partition)) is None:
                queue = self._queues[partition] = _Queue(partition)
            queue.messages.append(message)
            self._sendable.add(queue)
        self._new.clear()
        while self._sendable and self._in_flight < IN_FLIGHT:
            self._send_one_batch_each()

    def leave(self) -> None:
        """Close as soon as no message waits."""
        self._is_leaving = True
        if not self.waiting:
            self.close()

    def close(self) -> None:
        """Close at once."""
        self._is_leaving, self._leaders, self.waiting = True, [], 0
        self._connecting.cancel()
        self._client.close()

    async def _connect(self, *, is_retry: bool) -> None:
        while not self._leaders:
            if is_retry:
                await self._backoff.wait()
            try:
                leaders = await self._client.leaders()
                if self._identity is None:
                    request = InitProducerIdRequest(transaction_timeout_ms=60_000)
                    given = await (await self._client.any_server()).ask(request)
                    check(given.error_code)
                    self._identity = given.producer_id, given.producer_epoch
                found = {one: await self._client.connection("produce", one) for one in set(leaders)}
                self._leaders = [found[leader] for leader in leaders]
            except Unavailable:
                is_retry = True
        self._sendable = {one for one in self._queues.values() if one.batches or one.messages}
        for queue in self._sendable:
            queue.sent = 0
        self.flush()

    def _send_one_batch_each(self) -> None:
        requests = defaultdict[Connection, dict[int, _Batch]](dict)
        queues, self._sendable = self._sendable, set()
        for queue in queues:
            if queue.sent < queue.limit:
                if queue.sent == len(queue.batches):
                    queue.batches.append(self._cut(queue))
                requests[self._leaders[queue.partition]][queue.partition] = queue.batches[
                    queue.sent
                ]
                queue.sent += 1
                if queue.messages or queue.sent < len(queue.batches):
                    self._sendable.add(queue)
        for connection, batches in requests.items():
            data = [ProducePartition(index=at, records=one.data) for at, one in batches.items()]
            request = ProduceRequest(
                acks=-1,
                timeout_ms=int(REQUEST_TIMEOUT_S * 1000),
                topic_data=[ProduceTopic(name=self._client.topic, partition_data=data)],
            )
            self._in_flight += 1
            connection.send(frame_of(request)).add_done_callback(partial(self._answered, batches))

    def _cut(self, queue: _Queue) -> _Batch:
        assert self._identity is not None
        size, number, now_ms = self._job.size_bytes, self._number, int(time.time() * 1000)
        messages = queue.messages[: BATCH_BYTES // (size + 32) or 1]
        del queue.messages[: (count := len(messages))]
        parts = [
            _COVERED.pack(0, count - 1, now_ms, now_ms, *self._identity, queue.sequence, count)
        ]
        queue.sequence += count
        for delta, (sequence, due_ms) in enumerate(messages):
            stamp, body = (
                STAMP.pack(number, sequence, due_ms),
                body_of(self._text, number, sequence, size),
            )
            before_key, before_value = _record_heads(delta, size)
            parts += (before_key, stamp[:KEY_BYTES], before_value, stamp, body, b"\0")
        covered = b"".join(parts)
        length = _UNCOVERED.size - _LENGTH_FROM + len(covered)
        head = _UNCOVERED.pack(0, length, -1, MAGIC, crc32c(covered))
        return _Batch(head + covered, [sequence for sequence, _ in messages])

    def _answered(self, batches: dict[int, _Batch], response: asyncio.Future[bytes]) -> None:
        self._in_flight -= 1
        if response.exception() is not None:
            self._leaders = []
        elif self._queues:
            (topic,) = response_in(response.result(), ProduceRequest).responses
            for one in topic.partition_responses:
                if (queue := self._queues.get(one.index)) is not None:
                    self._settle(queue, batches[one.index], one.error_code)
        if self._is_leaving and not self.waiting:
            self.close()
        elif self._leaders:
            self.flush()
        elif not self._in_flight:
            self._connecting = asyncio.create_task(self._connect(is_retry=True))

    def _settle(self, queue: _Queue, batch: _Batch, code: int) -> None:
        if code in _WRITTEN:
            for sequence in batch.sequences:
                self.acked[sequence] = _ACKED
            self._progress.acked += len(batch.sequences)
            self.waiting -= len(batch.sequences)
            queue.batches.remove(batch)
            queue.sent, queue.limit = queue.sent - 1, IN_FLIGHT
            if queue.messages or queue.sent < len(queue.batches):
                self._sendable.add(queue)
            self._backoff.reset()
            return
        self._leaders = []
        follows_a_refused_one = (
            code == Error.OUT_OF_ORDER_SEQUENCE_NUMBER and batch is not queue.batches[0]
        )
        if code not in _RETRIED and not follows_a_refused_one:
            # The sequences now have a gap, so all that waits fails, and a new identity is needed.
            self._progress.failed += self.waiting
            self._progress.error = name_of(code)
            self._identity, self._queues, self._new, self.waiting = None, {}, [], 0


@cache
def _record_heads(offset_delta: int, size_bytes: int) -> tuple[bytes, bytes]:
    """Return what a record has before its key, and between its key and its value."""
    # The numbers are in zigzag form, which doubles them. The attributes and the time's delta are 0.
    before_key = b"\0\0" + varint(2 * offset_delta) + varint(2 * KEY_BYTES)
    before_value = varint(2 * size_bytes)
    length = len(before_key) + KEY_BYTES + len(before_value) + size_bytes + 1
    return varint(2 * length) + before_key, before_value
