"""Lets the service that writes a log find payloads in its sealed segments, so as not to copy them."""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import NamedTuple

from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Corrupt
from woodpecker.log.formats.columns import numbers
from woodpecker.log.formats.compression import MASK, Buffer
from woodpecker.log.formats.header import HEADER_BYTES, parse_header
from woodpecker.log.formats.sealed import SealedIndex
from woodpecker.log.integrity.sealed_objects import read_tail
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.storage.base import ObjectStore, can_link, get_ranges
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.log.write.writer import LogWriter


class Payloads(NamedTuple):
    """Consecutive entries of one block: the first seq, and the length of each payload."""

    seq: int
    lengths: list[int]


class SealedFile:
    """The sealed object of a segment, in which uncompressed blocks have their payloads as they are."""

    def __init__(self, store: ObjectStore, key: str, size_bytes: int, index: SealedIndex) -> None:
        self.key, self.size_bytes = key, size_bytes
        self._store = store
        self._index = index

    async def find(self, wanted: Sequence[Payloads]) -> list[int] | None:
        """Return the byte at which each run begins, or None if one is not stored like that.

        Only the headers and lengths of their blocks are read.

        Raises: NotFound, Corrupt, Unavailable.
        """
        index = self._index
        blocks = [bisect_right(index.base_seqs, run.seq) - 1 for run in wanted]
        distinct = sorted(set(blocks))
        ranges = [(index.offsets[at], HEADER_BYTES + 4 * index.counts[at]) for at in distinct]
        heads = await get_ranges(self._store, self.key, ranges)
        layouts = {at: self._layout(at, head) for at, head in zip(distinct, heads, strict=True)}
        found = []
        for (seq, lengths), at in zip(wanted, blocks, strict=True):
            (stored, starts), first = layouts[at], seq - index.base_seqs[at]
            if first < 0 or stored[first : first + len(lengths)] != lengths:
                return None
            found.append(starts[first])
        return found

    def _layout(self, at: int, head: Buffer) -> tuple[list[int], list[int]]:
        """Return the lengths of a block's payloads and their starts, or none if it is compressed."""
        index, where = self._index, f"{self._store.url}/{self.key} block {at}"
        header = parse_header(head, where=where)
        if header.flags & MASK:
            return [], []
        lengths = numbers("I", memoryview(head)[HEADER_BYTES:]).tolist()
        first = index.offsets[at] + HEADER_BYTES + header.payloads_at
        starts = [*accumulate(lengths, initial=first)]
        if (header.base_seq, starts[-1]) != (
            index.base_seqs[at],
            index.offsets[at] + index.sizes[at],
        ):
            raise Corrupt(f"{where}: its lengths contradict the index", where=where)
        return lengths, starts


class SealedFiles:
    """The segments of a log, as its writer sees them. Methods raise NotFound, Corrupt, Unavailable."""

    def __init__(self, writer: LogWriter) -> None:
        committer = writer._committer  # noqa: SLF001  this class is a part of the writer
        self._env, self._chain, self._name = committer.env, committer.chain, writer.name

    async def can_link(self) -> bool:
        """Return whether the storage to which the log is written has links. It costs no request."""
        manifest = self._chain.seen
        url = manifest.storages[manifest.storage]
        return await can_link(self._env.adapters.objects(url))

    async def linkable(self, begin: int, end: int, most: int) -> list[Segment]:
        """Return the first segments with entries in a range that will be sealed as one object."""

        async def find(manifest: Manifest) -> list[Segment]:
            found: list[Segment] = []
            async with closing(self._env.segments(manifest, from_seq=begin + 1)) as segments:
                async for segment in segments:
                    if segment.base_seq >= end or len(found) == most:
                        break
                    found.append(segment)
            return [segment for segment in found if self._is_linkable(manifest, segment)]

        return await on_kept(self._env, await self._read(), find)

    async def current(self, segment: Segment) -> Segment | None:
        """Return what has become of a segment, or None if it is gone."""

        async def find(manifest: Manifest) -> Segment | None:
            async with closing(self._env.segments(manifest, from_seq=segment.base_seq)) as segments:
                async for other in segments:
                    if other.id >= segment.id:
                        return other if other.id == segment.id else None
            return None

        return await on_kept(self._env, await self._read(), find)

    async def hurry(self, closed: Segment) -> None:
        """Seal a segment that the background work would leave alone. It seals all others at once."""
        if closed.kind is Kind.OBJECT:
            await seal_log(self._env, self._name, log_id=self._chain.owner.log_id)

    async def open(self, segment: Segment) -> SealedFile:
        """Read the index of a sealed segment."""
        assert segment.sealed is not None
        key = segment.sealed.key
        store = self._env.objects_of(await self._read(), segment)
        tail = await read_tail(store, key)
        return SealedFile(store, key, tail.size, tail.index)

    def _is_linkable(self, manifest: Manifest, segment: Segment) -> bool:
        if segment.storage != manifest.storage or segment.is_indexed:
            return False
        # In a directory the other kinds are sealed by a copy, which is what a link is to spare.
        store = self._env.objects_of(manifest, segment)
        return segment.kind is Kind.FILE or store.local_path(manifest.log_id) is None

    async def _read(self) -> Manifest:
        return await self._env.catalog.read(self._name, log_id=self._chain.owner.log_id)
