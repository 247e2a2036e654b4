"""Shows compaction the keys of an entry, native or Kafka's, and builds a copy with fewer messages."""

from collections.abc import Iterator
from itertools import compress, islice

from msgspec import structs

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec.kafka_compression import HOW_TO_GET, is_installed
from woodpecker.streaming.codec.kafka_records import (
    STEP_RECORDS,
    KeyedBatch,
    KeyedRecord,
    read_head,
)
from woodpecker.streaming.codec.slices import KAFKA, Entry
from woodpecker.streaming.core.values import is_tombstone
from woodpecker.streaming.message_columns import (
    joined_columns,
    parts_of,
    pick,
    with_packed,
    with_unpacked,
)
from woodpecker.streaming.node.read.log_batch import size_of
from woodpecker.streaming.node.read.outgoing_batches import messages_of_entry

SHORT_PARTS = 3


class KafkaEntry:
    """An entry that holds one record batch.

    Raises:
        Corrupt: the batch cannot be unpacked.
        InvalidRequest: a library is missing. The batch must not be taken for unreadable, because
            another leader could read it later, and would then drop the tombstones after it.
    """

    def __init__(self, entry: Entry) -> None:
        if not is_installed():
            raise InvalidRequest(HOW_TO_GET)
        self._entry = entry
        self._batch = KeyedBatch(entry.payloads[0])

    def steps(self) -> Iterator[list[KeyedRecord]]:
        """Yield the messages in short lists. Raises: Corrupt, before any message is yielded."""
        return self._batch.steps()

    def only(self, kept: bytes) -> Iterator[Entry | None]:
        """Yield None after each step, and at last the entry with the messages that ``kept`` marks."""
        yield from self._batch.keeping(kept)
        yield None
        # The first parts are all that a small batch has, and they need no pause.
        yield from islice(self._batch.compressing(), SHORT_PARTS, None)
        data = self._batch.rebuilt()
        head = read_head(data)
        yield structs.replace(
            self._entry, span=head.span, messages=head.count, size_bytes=len(data), payloads=[data]
        )


class NativeEntry:
    """An entry that holds native messages. It has the same methods as ``KafkaEntry``."""

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        self._indexes = entry.indexes or range(entry.messages)

    def steps(self) -> Iterator[list[KeyedRecord]]:
        for first, part, _ in parts_of(messages_of_entry(self._entry)):
            count = len(part)
            indexes, keys = self._indexes[first : first + count], part.keys or [b""] * count
            tombstones = map(
                is_tombstone, part.payloads, part.properties or [()] * count, strict=False
            )
            records = map(
                KeyedRecord, indexes, [key or None for key in keys], tombstones, strict=False
            )
            while step := list(islice(records, STEP_RECORDS)):
                yield step

    def only(self, kept: bytes) -> Iterator[Entry | None]:
        entry, indexes = self._entry, list(compress(self._indexes, kept))
        parts, size_bytes = [], 0
        for first, part, _ in parts_of(messages_of_entry(entry)):
            if first:
                yield None
            chosen = list(compress(range(len(part)), kept[first : first + len(part)]))
            plain = with_unpacked(pick(part, chosen))
            size_bytes += size_of(plain)
            parts.append(with_packed(plain))
        messages = joined_columns(parts)
        yield structs.replace(
            entry,
            span=indexes[-1] + 1,
            messages=len(indexes),
            size_bytes=size_bytes,
            payloads=messages.payloads,
            keys=messages.keys,
            properties=messages.properties,
            types=messages.types,
            indexes=indexes if indexes[-1] >= len(indexes) else (),
        )


def open_entry(entry: Entry) -> KafkaEntry | NativeEntry:
    """Open an entry of any kind. Raises: the errors of ``KafkaEntry``."""
    return KafkaEntry(entry) if entry.kind == KAFKA else NativeEntry(entry)
