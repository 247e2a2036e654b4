"""Unpacks the record batches of Kafka producers for native readers, one message per record.

Not every batch is validated when it is written. One that cannot be unpacked is delivered as one
marked message, because readers must be able to get past it. All readers must agree on that, so no
message is delivered before the whole batch has been validated.
"""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import replace

from woodpecker.errors import Corrupt
from woodpecker.streaming.codec.broadcast_origin import as_copy
from woodpecker.streaming.codec.kafka_records import (
    BROADCAST_EPOCH,
    OpenBatch,
    Outline,
    RecordColumns,
)
from woodpecker.streaming.codec.kafka_writing import RecordHeaders
from woodpecker.streaming.core.broadcast_origin import ORIGIN
from woodpecker.streaming.core.values import TOMBSTONE, Properties
from woodpecker.streaming.frames import Data, Messages

TYPE_HEADER = b"woodpecker.type"
TIME = b"kafka.timestamp"  # create time, milliseconds since 1970
NULLS = b"kafka.nulls"  # a byte for the key and for each header, which is 1 if that is null
UNREADABLE = b"kafka.unreadable"  # holds the reason; the payload is the whole batch

_log = logging.getLogger("woodpecker.streaming")


class Unpacker:
    """Unpacks one stored batch in numbered parts, each of which takes one step.

    Attributes:
        opening: Yields the work of each step that must come before any part. It can be resumed.
    """

    def __init__(self, batch: bytes | memoryview) -> None:
        self._data = batch
        self._batch = OpenBatch(batch)
        # A method would form a cycle, which keeps an abandoned batch until the next collection.
        self.opening = _opening(self._batch)

    @property
    def is_readable(self) -> bool:
        """False if the batch has turned out to be damaged. It then has one part."""
        return not self._batch.damage

    @property
    def size_bytes(self) -> int:
        """The memory that the decompressed batch takes."""
        return self._batch.plain_bytes

    @property
    def first_indexes(self) -> Sequence[int]:
        """The index of the first message of each part."""
        return self._batch.first_indexes if self.is_readable else (0,)

    @property
    def outline(self) -> Outline | None:
        """See ``OpenBatch``."""
        return self._batch.outline

    def trust(self, outline: Outline) -> None:
        """See ``OpenBatch``. Call it before ``opening`` begins."""
        self._batch.trust(outline)

    def parts_from(self, index: int) -> range:
        """Return the numbers of the parts, from the one with this index on."""
        return self._batch.parts_from(index) if self.is_readable else range(1)

    def records(self, number: int) -> RecordColumns:
        """Return a part as Kafka's records. The batch must be readable."""
        return self._batch.part(number)

    def messages(
        self, number: int, *, marks_nulls: bool = False
    ) -> tuple[Messages, Sequence[int], int]:
        """Return the messages of a part, their indexes, which compaction keeps [C64], and the work.

        A native message can have neither an empty key nor a null header value. With
        ``marks_nulls``, a record that has one gets the property ``NULLS`` after ``TIME``.
        """
        if not self.is_readable:
            mark = ((UNREADABLE, self._batch.damage.encode()),)
            return Messages(payloads=[bytes(self._data)], properties=[mark]), range(1), 1
        part = self.records(number)
        properties: list[Properties] = [((TIME, b"%d" % time_ms),) for time_ms in part.times_ms]
        types = [""] * len(part)
        for row, headers in part.headers.items():
            own = [(name, value or b"") for name, value in own_headers(headers)]
            properties[row], types[row] = (*own, *properties[row]), type_of(headers)
            if own and own[0][0] == ORIGIN and self._batch.head.producer_epoch != BROADCAST_EPOCH:
                properties[row] = as_copy(properties[row])
        if marks_nulls:
            for row, nulls in _nulls(part):
                properties[row] = (*properties[row], (NULLS, nulls))
        for row, value in enumerate(part.values):
            if value is None:
                properties[row] = (*properties[row], (TOMBSTONE, b""))
        messages = Messages(
            payloads=[value or b"" for value in part.values],
            keys=[key or b"" for key in part.keys],
            properties=properties,
            types=types if any(types) else (),
        )
        return messages, part.indexes, part.work


def _nulls(part: RecordColumns) -> Iterator[tuple[int, bytes]]:
    for row, key in enumerate(part.keys):
        if key == b"" or row in part.headers:
            are_null = [value is None for _, value in own_headers(part.headers.get(row, ()))]
            if key == b"" or any(are_null):
                yield row, bytes([key is None, *are_null])


def _opening(batch: OpenBatch) -> Iterator[int]:
    try:
        yield from batch.validate()
    except Corrupt as error:
        _log.warning(
            "a Kafka batch is delivered unopened, as one message with the property "
            "kafka.unreadable; a Kafka client may be able to read it: %s",
            error,
        )
    else:
        if flaw := batch.flaw or batch.wrong_order:
            _log.warning(
                "a faulty Kafka producer has stored a batch, of which the %d records that its "
                "header counts are delivered: %s", batch.head.count, flaw,
            )  # fmt: skip


def spread(packed: Data, messages: Messages, indexes: Sequence[int]) -> Data:
    """Return a frame for some of the messages that were packed in another one."""
    return replace(
        packed,
        seqs=[*packed.seqs] * len(messages),
        ticks=[*packed.ticks] * len(messages),
        indexes=indexes,
        messages=messages,
        packed=False,
        offset=packed.offset + indexes[0] if packed.offset >= 0 else -1,
    )


def unpacked(batch: bytes | memoryview) -> list[Messages]:
    """Return all parts of a batch in one step, for tests and tools."""
    unpacker = Unpacker(batch)
    for _ in unpacker.opening:
        pass
    return [unpacker.messages(number)[0] for number in unpacker.parts_from(0)]


def own_headers(headers: RecordHeaders) -> RecordHeaders:
    """Return the headers of a record without the one that holds its type."""
    return tuple(header for header in headers if header[0] != TYPE_HEADER)


def type_of(headers: RecordHeaders) -> str:
    """Return the type that the headers of a record name, or ""."""
    for name, value in headers:
        if name == TYPE_HEADER and value:
            return value.decode(errors="replace")
    return ""
