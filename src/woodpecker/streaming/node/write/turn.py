"""The batches that a leader sequences in one turn of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

from msgspec import Struct, field

from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch, kafka_batch

Answer = Callable[[Refusal | None], None]
"""A callback that is called once, with None on success and otherwise with the refusal."""


class Turn(Struct, eq=False):
    """Consecutive batches of one block, which are acknowledged together.

    The lists have one item for each batch. A record of the leader is always alone in its turn.

    Attributes:
        tick: the tick of the first entry.
        limit: the tick limit of the first batch.
        sent_us: when the first batch was sequenced.
        is_plain: whether all batches deliver their messages at once, outside any transaction.
        contents: the batches, or only their payloads if there are ``columns``.
        columns: the encoded stream columns if these are Kafka's batches, which the tail buffer packs.
        next_offsets: each channel's next offset after its batch. A lone batch may have none.
        size_bytes: the size of all batches, as ``LogBatch`` counts it.
        future: completes when the block is durable.
        answers: are called after all batches were acknowledged, or have failed.
    """

    tick: int
    limit: int
    sent_us: int
    is_plain: bool = True
    metas: list[BatchMeta] = field(default_factory=list)
    vcids: list[int] = field(default_factory=list)
    contents: list[Any] = field(default_factory=list)
    columns: list[bytes] = field(default_factory=list)
    next_offsets: list[int] = field(default_factory=list)
    size_bytes: int = 0
    future: asyncio.Future[Any] = None  # type: ignore[assignment]  # set before anybody waits
    answers: list[Answer] = field(default_factory=list)

    def absorb(self, later: Turn) -> bool:
        """Take over the batches that follow, if they can be acknowledged together with these."""
        is_alike = self.is_plain and later.is_plain and bool(self.columns) == bool(later.columns)
        if is_alike:
            self.metas += later.metas
            self.vcids += later.vcids
            self.contents += later.contents
            self.columns += later.columns
            self.next_offsets += later.next_offsets
            self.size_bytes += later.size_bytes
            self.answers += later.answers
        return is_alike

    def singles(self) -> Iterator[Turn]:
        """Yield a turn for each batch. The last one has the answers."""
        for at, meta in enumerate(self.metas):
            one, content = slice(at, at + 1), self.contents[at]
            size_bytes = len(content) + ENTRY_OVERHEAD_BYTES if self.columns else content.size_bytes
            yield Turn(
                meta.tick, meta.column.limit, self.sent_us, self.is_plain, [meta], self.vcids[one],
                [content], self.columns[one], self.next_offsets[one], size_bytes, self.future,
                self.answers if meta is self.metas[-1] else [],
            )  # fmt: skip

    def first_batch(self) -> LogBatch:
        """Return the first batch as consumers see it."""
        content = self.contents[0]
        return kafka_batch(self.metas[0], content) if self.columns else content
