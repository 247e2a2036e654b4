"""Writes a slice as an object of its own, from blocks of other slices, without holding it in memory.

[C562] Every index and block is checked before it is copied, and a copied block keeps its digest.
"""

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from functools import partial

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.rules.disk_space import Copy
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.slices import BlockInfo, check_block, decode_index, joined_slice
from woodpecker.streaming.core.archive.pacing import MERGE_READS
from woodpecker.streaming.core.archive.records import Policy, Replacement, Slice
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.store import READ_BYTES, in_portions
from woodpecker.streaming.node.leader import PchannelLeader

Source = tuple[Slice, Sequence[BlockInfo]]
"""A slice, and adjacent rows of its index."""


class Abandoned(Exception):
    """An old slice is damaged or no longer listed, or the channel's policy has changed."""


class Join:
    """Replaces adjacent slices by one. Its methods raise Abandoned and the store's errors."""

    def __init__(
        self,
        leader: PchannelLeader,
        pace: ArchivePace,
        vcid: int,
        old: Sequence[Slice],
        policy: Policy,
        *,
        is_release: bool = False,
    ) -> None:
        self._kind = Copy.BULK if is_release or len(old) == 1 else Copy.JOIN
        self._leader = leader
        self._store = leader.archive
        self._pace = pace
        self._vcid = vcid
        self._old = old
        self._policy = policy

    async def run(self) -> None:
        """Join the old slices, or move a single one."""
        indexes = await in_pool(self.index_of, self._old, MERGE_READS)
        await self.write(self._old, list(zip(self._old, indexes, strict=True)))

    async def index_of(self, slice_: Slice) -> list[BlockInfo]:
        """Read the index of an old slice."""
        with self.reading(slice_) as where:
            return decode_index(
                await self._store.read(slice_, 0, slice_.index_bytes), slice_, where=where
            )

    async def write(
        self,
        parts: Sequence[Slice],
        sources: Sequence[Source],
        head: Sequence[tuple[BlockInfo, Buffer]] = (),
    ) -> None:
        """Write and record a slice with the blocks of ``head`` and then those of ``sources``.

        Args:
            parts: they describe the messages in all those blocks.
            head: what a purge has left of a block. The next trim makes it purge this slice again,
                so the slice gets no storage class, which would bill each copy for a month.
        """
        store = self._store
        rows = [row for row, _ in head] + [row for _, some in sources for row in some]
        with store.new_object(self._kind) as new:
            made, index = joined_slice(self._vcid, parts, rows, new.token, 0)
            new.add_made(self._vcid, made, ())
            first = b"".join([index, *(data for _, data in head)])
            async with aclosing(self._bytes(first, sources)) as stream:
                await store.write_stream(new, stream, self._pace, may_go_cold=not head)
            change = Replacement(
                self._vcid, tuple(slice_.location for slice_ in self._old), (made,)
            )
            if not store.replace([change], [new], {self._vcid: self._policy}):
                raise Abandoned

    async def read(self, slice_: Slice, rows: Sequence[BlockInfo]) -> memoryview:
        """Read adjacent blocks with one request, unchecked."""
        length = rows[-1].at + rows[-1].size_bytes - rows[0].at
        with self.reading(slice_):
            return memoryview(
                await self._store.read(slice_, slice_.index_bytes + rows[0].at, length)
            )

    @contextmanager
    def reading(self, slice_: Slice) -> Iterator[str]:
        """Note a slice as damaged if the block fails to read it. Yield its name for errors."""
        fold = self._leader.sequencer.fold
        is_listed = self._store.is_listed(self._vcid, self._old[0])
        if not is_listed or fold.policies.of(self._vcid) != self._policy:
            raise Abandoned
        try:
            yield self._store.where(slice_)
        except StaleMetadata:
            raise
        except (Corrupt, NotFound) as error:
            self._store.damaged.add(self._vcid, slice_.location, error)
            raise Abandoned from error

    async def _bytes(self, first: bytes, sources: Sequence[Source]) -> AsyncGenerator[Buffer]:
        yield first
        ranges = [
            (slice_, some) for slice_, rows in sources for some in in_portions(rows, READ_BYTES)
        ]
        loads = (
            PrefetchLoad(
                size_bytes=sum(row.size_bytes for row in rows),
                start=partial(self.read, slice_, rows),
            )
            for slice_, rows in ranges
        )
        runtime = self._leader.runtime
        reads = in_order(runtime, loads, max_loads=2 * MERGE_READS, max_bytes=2 * READ_BYTES)
        async with closing(reads):
            for slice_, rows in ranges:
                data = await anext(reads)
                self._pace.start()
                with self.reading(slice_) as where:
                    for row in rows:
                        check_block(data[row.at - rows[0].at :][: row.size_bytes], row, where=where)
                await self._pace.rest()
                yield data
