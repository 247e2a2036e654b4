"""The stored form of a slice whose large payloads lie in linked files.

Such a slice has the same index, blocks and digests as any other, but its object holds only a map and
a *skeleton*. The skeleton is the slice with a stub in place of each *hole*, which reaches from the
first byte of a batch's payloads to their last. A stub is the length of each payload, in four bytes.

The map is four bytes of magic, four for the format, a ``Hole`` of six numbers for each hole, the
XXH3-64 digest of the skeleton, and that of the map so far, seeded with the digest of the slice.
Numbers are little-endian, and have eight bytes. Readers check the map and then each block that they
have put together. The skeleton's digest is for those who copy it without the payloads.
"""

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, pairwise, starmap
from operator import add
from typing import NamedTuple

from msgspec import structs
from xxhash import xxh3_64, xxh3_64_intdigest

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.columns import numbers
from woodpecker.log.formats.compression import Buffer
from woodpecker.streaming.codec.slices import (
    BlockInfo,
    LargeRun,
    SliceWriter,
    bytes_header,
    check_block,
    decode_index,
    joined_slice,
    stored_blocks,
)
from woodpecker.streaming.core.archive.records import Links, Slice

MAGIC = b"WPLK"
FORMAT = 1
_HEAD = MAGIC + FORMAT.to_bytes(4, "little")
_ROW = struct.Struct("<6Q")
_DIGEST_BYTES = 8
_LENGTH_BYTES = 4


class Hole(NamedTuple):
    """Where the payloads of one batch belong, and where they are.

    Attributes:
        at, end: its bounds in the slice.
        stub_at, payloads: where its stub is in the skeleton, and how many lengths that has.
        token, start: the linked file, and the byte in it from which the payloads lie side by side.
    """

    at: int
    end: int
    stub_at: int
    payloads: int
    token: int
    start: int

    @property
    def stub_end(self) -> int:
        """The byte of the skeleton that follows its stub."""
        return self.stub_at + _LENGTH_BYTES * self.payloads


def _map_bytes(holes: int) -> int:
    return len(_HEAD) + _ROW.size * holes + 2 * _DIGEST_BYTES


def _digest_of(skeleton: Iterable[Buffer]) -> bytes:
    digest = xxh3_64()
    for part in skeleton:
        digest.update(part)
    return digest.intdigest().to_bytes(_DIGEST_BYTES, "little")


def _encode_map(holes: Iterable[Hole], of: Slice, skeleton_digest: bytes) -> bytes:
    data = b"".join([_HEAD, *starmap(_ROW.pack, holes), skeleton_digest])
    return data + xxh3_64_intdigest(data, of.digest).to_bytes(_DIGEST_BYTES, "little")


def _with_links(made: Slice, holes: int, skeleton: Sequence[Buffer], files: Counter[int]) -> Slice:
    stored_bytes = _map_bytes(holes) + sum(map(len, skeleton))
    return structs.replace(made, links=Links(stored_bytes, _map_bytes(holes), (*files.items(),)))


# --- writing ---


class OpenMap:
    """The map of a new slice, until the files are sealed and the starts of its holes are known.

    Attributes:
        data: the first part of the slice, which has its final size.
        runs: the token of the file, and the payloads, for each hole.
    """

    def __init__(
        self, of: Slice, holes: Sequence[Hole], runs: Sequence[LargeRun], digest: bytes
    ) -> None:
        self.data = bytearray(_map_bytes(len(holes)))
        self.runs = [(hole.token, run) for hole, run in zip(holes, runs, strict=True)]
        self._of = of
        self._holes = holes
        self._digest = digest

    def close(self, starts: Sequence[int]) -> None:
        """Write the map, given where each run begins in its file."""
        holes = (Hole(*hole[:-1], start) for hole, start in zip(self._holes, starts, strict=True))
        self.data[:] = _encode_map(holes, self._of, self._digest)


def finish_linked(
    writer: SliceWriter, token: int, at: int, file_of: Callable[[int], int | None]
) -> tuple[Slice, Sequence[Buffer], OpenMap | None]:
    """Do the same as ``writer.finish``, but leave out the large payloads that are in a file.

    Args:
        file_of: returns the token of the linked file that will hold a seq, if there is one.
    """
    made, parts = writer.finish(token, at)
    skeleton, holes, runs, files = list[Buffer](), list[Hole](), list[LargeRun](), Counter[int]()
    done = position = stub_at = 0
    for run in writer.large:
        if (file := file_of(run.seq)) is None:
            continue
        before, done = b"".join(parts[done : run.part]), run.part + 2 * len(run.lengths) - 1
        begin, stub = position + len(before), array("I", run.lengths).tobytes()
        position = begin + sum(map(len, parts[run.part : done]))
        holes.append(Hole(begin, position, stub_at + len(before), len(run.lengths), file, 0))
        stub_at = holes[-1].stub_end
        skeleton += before, stub
        runs.append(run)
        files[file] += sum(run.lengths)
    if not holes:
        return made, parts, None
    skeleton += parts[done:]
    made = _with_links(made, len(holes), skeleton, files)
    open_map = OpenMap(made, holes, runs, _digest_of(skeleton))
    return made, [open_map.data, *skeleton], open_map


class LinkJoiner:
    """Makes one slice of adjacent ones without reading their linked payloads."""

    def __init__(self) -> None:
        self._old: list[Slice] = []
        self._rows: list[BlockInfo] = []
        self._parts: list[Buffer] = []
        self._holes: list[Hole] = []  # as if there were no index
        self._files = Counter[int]()
        self._size_bytes = self._stored_bytes = 0

    def add(self, of: Slice, stored: memoryview, *, where: str = "slice") -> None:
        """Check the stored bytes of a slice [C562], and append it. Raises: the errors of ``decode_index``."""
        if of.links is None:
            for block, data in stored_blocks(stored, of, where=where):
                check_block(data, block, where=where)
        else:
            holes = check_stored(stored, of, where=where).holes(0, of.size_bytes)
            by = self._size_bytes - of.index_bytes, self._stored_bytes - of.index_bytes
            self._holes += _shifted(holes, *by)
            self._files.update(dict(of.files))
            stored = stored[of.links.map_bytes :]
        self._rows += decode_index(stored, of, where=where)
        self._old.append(of)
        self._parts.append(stored[of.index_bytes :])
        self._size_bytes += of.size_bytes - of.index_bytes
        self._stored_bytes += len(stored) - of.index_bytes

    def finish(self, vcid: int, token: int, at: int) -> tuple[Slice, list[Buffer]]:
        """Describe the slice as it will lie in an object, and return its stored bytes in parts."""
        made, index = joined_slice(vcid, self._old, self._rows, token, at)
        skeleton, holes = [index, *self._parts], _shifted(self._holes, len(index), len(index))
        made = _with_links(made, len(holes), skeleton, self._files)
        return made, [_encode_map(holes, made, _digest_of(skeleton)), *skeleton]


def _shifted(holes: Iterable[Hole], by: int, stubs_by: int) -> list[Hole]:
    return [Hole(at + by, end + by, stub_at + stubs_by, *rest) for at, end, stub_at, *rest in holes]


# --- reading ---


class Missing(NamedTuple):
    """Bytes of a linked file, which are cut into ``lengths`` with one of ``heads`` before each."""

    token: int
    start: int
    length: int
    heads: Sequence[bytes] = ()
    lengths: Sequence[int] = ()

    def filled(self, data: Buffer) -> Sequence[Buffer]:
        """Return the parts of the slice. Zeros stand for what a truncated file lacks."""
        if len(data) != self.length:
            data = bytes(data).ljust(self.length, b"\0")
        if not self.heads:
            return (data,)
        bounds = starmap(slice, pairwise(accumulate(self.lengths, initial=0)))
        parts: list[Buffer] = [b""] * (2 * len(self.heads))
        parts[::2], parts[1::2] = self.heads, map(memoryview(data).__getitem__, bounds)
        return parts


class LinkMap:
    """The checked map of a slice. ``data`` begins where its stored form does, and may be longer.

    Raises: the errors of ``decode_index``.
    """

    def __init__(self, data: Buffer, of: Slice, *, where: str = "slice") -> None:
        assert of.links is not None
        view = memoryview(data)[: of.links.map_bytes]
        body, digest = view[:-_DIGEST_BYTES], int.from_bytes(view[-_DIGEST_BYTES:], "little")
        if xxh3_64_intdigest(body, of.digest) != digest or body[: len(MAGIC)] != MAGIC:
            raise Corrupt(f"{where}: the links of the slice fail their checksum", where=where)
        if body[: len(_HEAD)] != _HEAD:
            raise InvalidRequest(f"{where}: links of format {body[4]}; this version reads {FORMAT}")
        self._rows, self.skeleton_digest = body[len(_HEAD) : -_DIGEST_BYTES], body[-_DIGEST_BYTES:]
        values = numbers("Q", self._rows)
        self._ats, self._ends = values[0::6], values[1::6]

    def holes(self, start: int, end: int) -> list[Hole]:
        """Return the holes that overlap a range of the slice."""
        return self._numbered(bisect_right(self._ends, start), bisect_left(self._ats, end))

    def skeleton_range(self, start: int, end: int) -> tuple[int, int]:
        """Return the bounds of what a range of the slice needs of the skeleton."""
        first, last = start, end
        if before := bisect_right(self._ats, start):
            (hole,) = self._numbered(before - 1, before)
            first = hole.stub_at if start < hole.end else hole.stub_end + start - hole.end
        if before := bisect_left(self._ats, end):
            (hole,) = self._numbered(before - 1, before)
            last = hole.stub_end + max(0, end - hole.end)
        return first, last

    def pieces(self, start: int, end: int, skeleton: memoryview) -> list[Buffer | Missing]:
        """Return a range of the slice in order, given the bytes of its ``skeleton_range``."""
        pieces: list[Buffer | Missing] = []
        for hole in self.holes(start, end):
            stub_at = max(0, hole.at - start)
            stub_end = stub_at + _LENGTH_BYTES * hole.payloads
            lengths = numbers("I", skeleton[stub_at:stub_end]).tolist()
            begin, until = max(start, hole.at) - hole.at, min(end, hole.end) - hole.at
            pieces += skeleton[:stub_at], _part_of(hole, lengths, begin, until)
            start, skeleton = hole.end, skeleton[stub_end:]
        return [*pieces, skeleton]

    def _numbered(self, first: int, end: int) -> list[Hole]:
        return [*map(Hole._make, _ROW.iter_unpack(self._rows[first * _ROW.size : end * _ROW.size]))]


def check_stored(data: Buffer, of: Slice, *, where: str = "slice") -> LinkMap:
    """Check the whole stored form of a slice with links. Raises: the errors of ``decode_index``."""
    link_map = LinkMap(data, of, where=where)
    assert of.links is not None
    if _digest_of([memoryview(data)[of.links.map_bytes :]]) != link_map.skeleton_digest:
        text = f"the slice of offsets {of.first_offset} to {of.end_offset - 1} fails its checksum"
        raise Corrupt(f"{where}: {text}", where=where)
    return link_map


def _part_of(hole: Hole, lengths: list[int], begin: int, end: int) -> Missing | bytes:
    """Describe the bytes between two positions in a hole."""
    if hole.payloads == 1:
        return Missing(hole.token, hole.start + begin, end - begin)
    heads = [b"", *map(bytes_header, lengths[1:])]
    bounds = [*accumulate(map(add, map(len, heads), lengths, strict=True), initial=0)]
    if bounds[-1] != hole.end - hole.at:
        # The stub is damaged, which must cost no more than its block.
        return bytes(end - begin)
    first, last = bisect_right(bounds, begin) - 1, bisect_left(bounds, end)
    start = hole.start + sum(lengths[:first])
    heads, lengths = heads[first:last], lengths[first:last]
    spare = bounds[last] - end
    if spare > lengths[-1]:
        heads[-1] = heads[-1][: lengths[-1] - spare]
    lengths[-1] = max(0, lengths[-1] - spare)
    skipped = max(0, begin - bounds[first] - len(heads[0]))
    heads[0], lengths[0] = heads[0][begin - bounds[first] :], lengths[0] - skipped
    return Missing(hole.token, start + skipped, sum(lengths), heads, lengths)
