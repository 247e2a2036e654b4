"""Lets a reader resume inside a large Kafka batch without another scan of all its records."""

from collections.abc import Iterator

from woodpecker.streaming.codec.kafka_records import HEAD, Outline
from woodpecker.streaming.unpacking import Unpacker

KEPT = 4


class Outlines:
    """The outlines of the large batches that one leader has validated last."""

    def __init__(self) -> None:
        self._kept: dict[tuple[int, int, bytes], Outline] = {}

    @property
    def size(self) -> int:
        """The number of outlines that are kept."""
        return len(self._kept)

    def open(self, unpacker: Unpacker, seq: int, tick: int, batch: bytes) -> Iterator[int]:
        """Yield the work of the steps that open the batch at this position."""
        # Compaction can put another batch at the same position, which then has another head.
        key = seq, tick, bytes(batch[: HEAD.size])
        if (known := self._kept.get(key)) is not None:
            unpacker.trust(known)
        yield from unpacker.opening
        if (outline := unpacker.outline) is not None:
            self._kept.pop(key, None)
            self._kept[key] = outline
            if len(self._kept) > KEPT:
                del self._kept[next(iter(self._kept))]
