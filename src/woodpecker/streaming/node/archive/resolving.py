"""Reads the bytes of a slice from wherever they lie. Every reader of slices goes through here."""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from mmap import mmap
from typing import Protocol, cast

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.objects import in_bulk
from woodpecker.streaming.codec.links import LinkMap, Missing
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.archive.rules import name_of

SMALL_BYTES = 128 << 10  # a map and a skeleton of this size are read with one request


def objects_text(of: Slice) -> str:
    """Name the objects that a slice needs, for an error message."""
    files = ", ".join(f"{token:016x}" for token, _ in of.files)
    return f"archive object {of.token:016x}" + (files and f" (with the linked {files})")


class Objects(Protocol):
    """The objects of one log, as ``LogObjects`` has them."""

    async def read(self, name: str, *, start: int, length: int, storage: int) -> Buffer:
        """Return a range of an object."""

    async def read_ranges(
        self, name: str, ranges: Sequence[tuple[int, int]], *, storage: int
    ) -> Sequence[Buffer]:
        """Return ascending ranges of an object."""


class Scattered:
    """A range of a slice in the parts in which it was read, so that a reader copies each byte once."""

    __slots__ = ("_bounds", "parts")

    def __init__(self, parts: Sequence[Buffer]) -> None:
        self.parts, self._bounds = parts, [*accumulate(map(len, parts), initial=0)]

    def __len__(self) -> int:
        return self._bounds[-1]

    def cut(self, start: int, end: int) -> list[Buffer]:
        """Return the parts between two positions, of which the second may lie beyond its end."""
        bounds = self._bounds
        first, last = bisect_right(bounds, start) - 1, bisect_left(bounds, min(end, bounds[-1]))
        parts = list(self.parts[first:last])
        if parts:
            parts[-1] = memoryview(parts[-1])[: end - bounds[last - 1]]
            parts[0] = memoryview(parts[0])[start - bounds[first] :]
        return parts


class SliceBytes:
    """Reads one slice. Its methods count from the slice's first byte.

    Args:
        table: the fold's objects. It may change afterwards.
        objects_of: returns the objects of the log that stores one of them.

    Raises:
        NotFound: the slice was replaced or dropped, or an object is lost. Consult the fold.
        Corrupt: its object is too short, or its map is damaged.
        Unavailable: the store is unreachable.
    """

    def __init__(
        self,
        of: Slice,
        table: Mapping[int, ArchiveObject],
        objects_of: Callable[[ArchiveObject], Objects],
        where: str,
    ) -> None:
        try:
            self._rows = {token: table[token] for token, _ in of.uses}
        except KeyError:
            raise NotFound(f"{where} is no longer in use") from None
        self._of, self._objects_of, self._where = of, objects_of, where

    async def read(self, start: int, length: int) -> Buffer:
        """Return a range of the slice with its linked payloads in place. The caller checks it."""
        return joined(await self.read_parts(start, length))

    async def read_parts(self, start: int, length: int) -> Sequence[Buffer]:
        """Do the same as ``read``, but leave it to the caller to join the bytes."""
        of, links = self._of, self._of.links
        end = min(start + length, of.size_bytes)
        if links is None:
            return (await self.read_stored(start, end - start),)
        if end <= of.index_bytes:
            return (await self.read_stored(links.map_bytes + start, end - start),)
        is_small = links.stored_bytes <= SMALL_BYTES
        stored = await self.read_stored(0, links.stored_bytes if is_small else links.map_bytes)
        link_map = LinkMap(stored, of, where=self._where)
        first, last = (links.map_bytes + at for at in link_map.skeleton_range(start, end))
        if is_small:
            skeleton = memoryview(stored)[first:last]
        else:
            skeleton = memoryview(await self.read_stored(first, last - first))
        pieces = link_map.pieces(start, end, skeleton)
        found = await self._linked([piece for piece in pieces if isinstance(piece, Missing)])
        parts: list[Buffer] = []
        for piece in pieces:
            if isinstance(piece, Missing):
                parts += piece.filled(found[piece.token, piece.start, piece.length])
            else:
                parts.append(piece)
        return parts

    async def read_stored(self, start: int, length: int) -> Buffer:
        """Return a range of what the slice's own object has of it."""
        own = self._rows[self._of.token]
        data = await self._objects_of(own).read(
            name_of(own), start=self._of.at + start, length=in_bulk(length), storage=own.storage
        )
        if len(data) != length:
            raise Corrupt(f"{self._where}: the object is too short", where=self._where)
        return data

    async def _linked(self, wanted: Sequence[Missing]) -> dict[tuple[int, int, int], Buffer]:
        found: dict[tuple[int, int, int], Buffer] = {}
        for token in dict.fromkeys(piece.token for piece in wanted):
            file = self._rows[token]
            ranges = [(one.start, in_bulk(one.length)) for one in wanted if one.token == token]
            parts = await self._objects_of(file).read_ranges(
                name_of(file), ranges, storage=file.storage
            )
            for (start, length), part in zip(ranges, parts, strict=True):
                found[token, start, length] = part
        return found


def joined(parts: Sequence[Buffer]) -> Buffer:
    """Join in a pooled buffer if it is large, because fresh memory costs more than the copy."""
    if len(parts) == 1:
        return parts[0]
    if (size_bytes := sum(map(len, parts))) < SMALL_BYTES:
        return b"".join(parts)
    data = BUFFERS.take(size_bytes)
    mapping = cast("mmap", data.obj)
    mapping.seek(0)
    deque(map(mapping.write, parts), maxlen=0)
    # The rest of the buffer holds the bytes of its last owner [L61].
    return data[: mapping.tell()].toreadonly()
