"""Keeps the partitions of topics encoded for Metadata, which every new client asks for."""

from collections.abc import Callable, Hashable, Sequence

from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.apis import APIS, METADATA
from woodpecker.kafka.wire.encoded import Encoded
from woodpecker.kafka.wire.tables import Part, writer
from woodpecker.kafka.wire.topics_api import MetadataPartition

KEPT_MAX_BYTES = 16 << 20
ENTRY_BYTES, PARTITION_BYTES = 400, 100  # for the objects, including the description that is kept


class EncodedTopics:
    """An entry holds while the back end returns the very same description of its topic."""

    def __init__(self) -> None:
        self._known: dict[Hashable, tuple[Topic, Encoded]] = {}
        self._size_bytes = 0

    def partitions(
        self, topic: Topic, version: int, brokers: Hashable,
        describe: Callable[[], Sequence[MetadataPartition]],
    ) -> Encoded:  # fmt: skip
        """Return what ``describe`` returns, which must depend only on the topic and ``brokers``."""
        key = topic.name, version, brokers
        if (known := self._known.get(key)) is not None and known[0] is topic:
            return known[1]
        is_flexible, parts = version >= APIS[METADATA].flexible_from, list[Part]()
        write = writer(MetadataPartition, version, is_flexible=is_flexible)
        for partition in (partitions := describe()):
            write(parts, partition)
        data = b"".join(parts)
        # Replaced entries go on counting, so those of deleted topics and old brokers leave too.
        if self._size_bytes > KEPT_MAX_BYTES:
            self._known, self._size_bytes = {}, 0
        self._size_bytes += ENTRY_BYTES + PARTITION_BYTES * len(partitions) + len(data)
        self._known[key] = topic, (encoded := Encoded(len(partitions), (data,)))
        return encoded
