"""Reads a log together with what it has inherited from the logs that it was split from [C213]."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Self

from woodpecker import Log
from woodpecker.base.runtime.closing import Closing
from woodpecker.errors import OutOfRange
from woodpecker.log.client import Client
from woodpecker.log.objects import LogObjects
from woodpecker.log.read.batch import Batch
from woodpecker.log.read.reader import BatchReader
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split, ancestry, log_of

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class ChainedReader(Closing):
    """Behaves like a ``BatchReader``, but continues from one log into the next."""

    def __init__(self, batches: AsyncGenerator[Batch]) -> None:
        self._batches = batches

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        return await anext(self._batches)

    async def aclose(self) -> None:
        """Close the reader of the current log."""
        await self._batches.aclose()


Batches = BatchReader | ChainedReader


class Lineage:
    """A log and its ancestors. Without ancestors, each call goes straight to the log.

    Attributes:
        ancestors: the split that created the log with the parent's log, then the same for the
            parent, and so on.
        first_seq: the seq at which the log was split off, or 0.
    """

    def __init__(self, log: Log, ancestors: Sequence[tuple[Split, Log]] = ()) -> None:
        self.log = log
        self.name = log.name
        self.ancestors = ancestors
        self.first_seq = ancestors[0][0].seq if ancestors else 0
        self._stores = {"": log} | {split.cession.parent: parent for split, parent in ancestors}

    def objects_of(self, stored: ArchiveObject) -> LogObjects:
        """Return the objects of the log that stores an object of the archive."""
        return self._stores[stored.stored_in].objects

    async def earliest(self) -> int:
        """Return the seq from which everything can be read. Raises: NotFound, Unavailable."""
        earliest = await self.log.earliest()
        for split, parent in self.ancestors:
            if earliest > split.seq:
                break
            earliest = min(await parent.earliest(), split.seq)
        return earliest

    def read_batches(self, start: int | datetime, end: int | None = None) -> Batches:
        """Do the same as ``Log.read_batches`` with ``follow=True``."""
        if self.ancestors and _is_before(start, self.ancestors[0][0]):
            return ChainedReader(self._chain(start, end))
        return self.log.read_batches(start, end, follow=True)

    async def _chain(self, start: int | datetime, end: int | None) -> AsyncGenerator[Batch]:
        # An ancestor may still have entries that a trim of a later log has cut off from the rest.
        floor = start if isinstance(start, int) else await self.earliest()
        # From the split on, an ancestor has other entries at the same seqs.
        ranges: list[tuple[Log, int | None]] = [
            (parent, split.seq if end is None else min(end, split.seq))
            for split, parent in reversed(self.ancestors)
            if floor < split.seq and _is_before(start, split)
        ]
        try:
            for log, until in (*ranges, (self.log, end)):
                async with log.read_batches(start, until, follow=True) as batches:
                    async for batch in batches:
                        start = batch.end_seq
                        yield batch
                if until == end:
                    return
        except OutOfRange as error:
            earliest = await self.earliest()
            text = f"log {self.name!r}: seq {start} was trimmed; the earliest is {earliest}"
            raise OutOfRange(text, earliest=earliest) from error


def _is_before(start: int | datetime, split: Split) -> bool:
    if isinstance(start, int):
        return start < split.seq
    return (start - _EPOCH) // timedelta(microseconds=1) <= split.tick


async def open_lineage(client: Client, layout: LayoutRecord, pchannel: str, log: Log) -> Lineage:
    """Open the ancestors of a pchannel's log. Raises: NotFound, Unavailable."""
    splits = ancestry(layout, pchannel)
    parents = await asyncio.gather(
        *(client.open_log(log_of(split.cession.parent)) for split in splits)
    )
    return Lineage(log, tuple(zip(splits, parents, strict=True)))
