"""Produce requests as the server holds them, and the cache that spares most of them the parser.

librdkafka sends one request for each partition. Such requests differ only in their correlation id
and their records, so everything else, the *envelope*, is decoded once and then found by its bytes.
"""

import struct
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.batches import BatchOutcome
from woodpecker.kafka.wire.frames import SIZE, Request, read_request, write_response
from woodpecker.kafka.wire.oversized import TOPIC_ID_VERSION
from woodpecker.kafka.wire.records_api import (
    ProducePartitionResponse,
    ProduceRequest,
    ProduceResponse,
    ProduceTopicResponse,
)
from woodpecker.kafka.wire.tables import Malformed

# Both values of acks mean the same here, because every acknowledged batch is durable.
DURABLE = (-1, 1)
# A request counts with its size and this much for its objects.
OVERHEAD_BYTES = 2 << 10
ENVELOPES_MAX_COUNT, ENVELOPE_MAX_BYTES = 20_000, 600
LAYOUTS_MAX_COUNT = 8  # for each connection, which needs one for each length of a topic's name
LOG_START_VERSION = 5
_MARK = b"\xff" * 7 + b"\xfe"  # stands for the offset
_HEAD_BYTES = 8  # the key, the version and the correlation id


class Success(Struct, frozen=True):
    """The response to a request for one partition, encoded but for its numbers.

    Attributes:
        pack: Takes the correlation id, ``before``, the offset, the append time, the log start offset
            and ``after``.
    """

    pack: Callable[[int, bytes, int, int, int, bytes], bytes]
    before: bytes
    after: bytes


class Envelope(Struct):
    """Holds all of a Produce request but its correlation id and its records.

    Attributes:
        header: The request without a body.
        names: The topic and index of each partition. With ``ids``, the handler fills the topics in.
        ids: The id of each partition's topic in hexadecimal, in the versions that have no names.
        is_plain: Whether it has partitions, names, valid acks and no transactional id, and is not
            too large.
    """

    header: Request
    acks: int
    transactional_id: str | None
    names: list[tuple[str, int]]
    topics: frozenset[str]
    is_plain: bool
    success: Success | None = None
    ids: Sequence[str] = ()


class ProduceCall(Struct, eq=False):
    """Holds one Produce request from its arrival until its response.

    Attributes:
        size: The memory that it counts with.
        partitions, outcomes: One for each batch, once the request has started. A partition is None
            if the batch was refused without it.
        sound_count: How many batches, from the first on, are known to have sound records.
    """

    envelope: Envelope
    correlation: int
    batches: list[bytes]
    size: int
    partitions: Sequence[LedPartition | None] = ()
    outcomes: list[BatchOutcome] | None = None
    throttle_ms: int = 0
    sound_count: int = 0


def call_of(request: Request, body: ProduceRequest, size: int) -> ProduceCall:
    """Return the call for a decoded request of ``size`` bytes."""
    names, batches = [], []
    for topic in body.topic_data:
        for partition in topic.partition_data:
            names.append((topic.name, partition.index))
            batches.append(partition.records or b"")
    header = Request(
        api=request.api, version=request.version, correlation=0, client=request.client, body=None,
        too_large=request.too_large,
    )  # fmt: skip
    is_plain = (
        body.acks in (0, *DURABLE) and body.transactional_id is None and not request.too_large
    )
    topics = frozenset([topic.name for topic in body.topic_data])
    envelope = Envelope(
        header, body.acks, body.transactional_id, names, topics, is_plain and bool(names)
    )
    if request.version >= TOPIC_ID_VERSION:
        envelope.ids = [
            data.topic_id.hex() for data in body.topic_data for _ in data.partition_data
        ]
        envelope.is_plain = False
    return ProduceCall(envelope, request.correlation, batches, size + OVERHEAD_BYTES)


class KnownEnvelopes:
    """Recognizes the requests for one partition that a connection sends.

    Args:
        envelopes: The envelopes of all connections, by their bytes.
    """

    def __init__(self, envelopes: dict[bytes, Envelope]) -> None:
        self._envelopes = envelopes
        self._layouts: list[struct.Struct] = []

    def find(self, data: memoryview, begin: int, end: int) -> ProduceCall | None:
        """Return the call in the frame from ``begin`` to ``end``, if its envelope is known."""
        for layout in self._layouts:
            if (at := begin + layout.size) <= end:
                head, correlation, rest, size = layout.unpack_from(data, begin)
                envelope = self._envelopes.get(head + rest)
                if envelope is not None and at + size == end:
                    return ProduceCall(
                        envelope, correlation, [bytes(data[at:end])], size + OVERHEAD_BYTES
                    )
        return None

    def learn(self, frame: memoryview, call: ProduceCall) -> None:
        """Remember the envelope of a decoded frame, if that ends with its only record batch."""
        if len(call.batches) != 1 or not call.batches[0]:
            return
        header = call.envelope.header
        if header.version >= header.api.flexible_from:
            return  # tagged fields follow its records
        size = len(frame) - len(call.batches[0]) - SIZE.size
        if size > ENVELOPE_MAX_BYTES:
            return
        key = b"".join((frame[:4], frame[_HEAD_BYTES:size]))
        if key not in self._envelopes:
            if not _ends_before_records(frame[:size]):
                return
            if len(self._envelopes) >= ENVELOPES_MAX_COUNT:
                self._envelopes.clear()
            call.envelope.success = _success_of(call.envelope)
            self._envelopes[key] = call.envelope
        if all(layout.size != size + SIZE.size for layout in self._layouts):
            self._layouts.insert(0, struct.Struct(f">4si{size - _HEAD_BYTES}si"))
            del self._layouts[LAYOUTS_MAX_COUNT:]


def _ends_before_records(envelope: memoryview) -> bool:
    """Return whether the length of the records comes next, which trailing bytes could feign."""
    try:
        body = read_request(memoryview(b"".join((envelope, SIZE.pack(0))))).body
    except Malformed:
        return False
    assert isinstance(body, ProduceRequest)
    return [
        partition.records for topic in body.topic_data for partition in topic.partition_data
    ] == [b""]


def _success_of(envelope: Envelope) -> Success | None:
    if not envelope.acks:
        return None
    ((topic, index),) = envelope.names
    written = ProducePartitionResponse(index=index, base_offset=int.from_bytes(_MARK, signed=True))
    body = ProduceResponse(
        responses=[ProduceTopicResponse(name=topic, partition_responses=[written])]
    )
    frame = b"".join(write_response(envelope.header, body))
    # The fields after the offset have fixed values, while the index before it could be anything.
    before, _, after = frame[2 * SIZE.size :].rpartition(_MARK)
    numbers = "qq" if envelope.header.version >= LOG_START_VERSION else "q"
    after = after[struct.calcsize(f">{numbers}") :]
    layout = struct.Struct(f">ii{len(before)}sq{numbers}{len(after)}s")
    pack = partial(layout.pack, len(frame) - SIZE.size)
    if envelope.header.version >= LOG_START_VERSION:
        return Success(pack, before, after)
    return Success(lambda *fields: pack(*fields[:4], after), before, after)
