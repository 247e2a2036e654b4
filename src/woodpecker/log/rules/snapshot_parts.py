"""How a snapshot is cut into parts, packed into objects, built on an earlier one, and fetched.

A snapshot is some files. Each is cut into *parts* of one size, which are recognized by their
SHA-256. The *index* says in which object each part lies, and the *root* finds and verifies the index.

[C1160] A snapshot names only its own objects and those of its base. It builds on the base only if
all of the base's objects have their sizes, and those that were unchecked for longest read back right.

[C1161] It builds only on objects of which the base uses at least half, and on few small ones. So
it needs at most twice the size of its base, plus what it adds.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from struct import Struct
from typing import Literal, NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

OBJECT_BYTES = 4 << 20
LEAST_PART_BYTES = 64 << 10
USUAL_PARTS = 1 << 17  # larger states get larger parts, which bounds the index's memory
MOST_BYTES, MOST_OBJECTS = 64 << 30, 20_000  # of one snapshot; a head names each object
MOST_FILES = 100_000
HASH_BYTES = 32
MOST_SMALL_OBJECTS = 16
CHECKED_SHARE = 16  # each save reads one in so many objects of its base
GAP_BYTES = 512 << 10  # a shorter stretch is read along, instead of making two requests
SPANS_AT_ONCE = 256

LOCATION = Struct("<II")  # the number of an object in the index, and an offset in it

Form = Literal["stream", "files", "parts"]
"""What ``save`` wrote, what ``checkpoint`` wrote, or the plain parts that 0.6.0 stored."""

Bytes = bytes | memoryview


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotObject:
    """A stored object. ``name`` is relative to its place, and ``digest`` is its XXH3-128 or ""."""

    name: str
    size_bytes: int
    digest: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """What a head must say to let a node read a snapshot.

    In the form ``parts``, the state is the ``objects`` in order, and ``root`` is its XXH3-128.
    """

    form: Form
    root: bytes
    size_bytes: int
    objects: tuple[SnapshotObject, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Root:
    """The SHA-256 of an index, and the objects that hold it. A small one is ``inline`` instead."""

    sha256: bytes
    objects: tuple[SnapshotObject, ...] = ()
    inline: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexedFile:
    """A file of a snapshot. ``path`` has ``/`` between its names, and ``mode`` its permissions."""

    path: bytes
    size_bytes: int
    mode: int = 0o600


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """Where the parts of all files lie.

    Attributes:
        folders: each comes after the one that contains it.
        objects: those that have gone unchecked for longest come first.
        hashes, locations: ``HASH_BYTES`` and one ``LOCATION`` for each part, file after file.
    """

    part_bytes: int
    folders: tuple[bytes, ...]
    files: tuple[IndexedFile, ...]
    objects: tuple[SnapshotObject, ...]
    hashes: bytes
    locations: bytes

    def hash_of(self, part: int) -> bytes:
        """Return the SHA-256 of a part."""
        return self.hashes[part * HASH_BYTES : (part + 1) * HASH_BYTES]

    def location_of(self, part: int) -> tuple[int, int]:
        """Return the number of a part's object, and its offset there."""
        number, offset = LOCATION.unpack_from(self.locations, part * LOCATION.size)
        return number, offset


class Span(NamedTuple):
    """Consecutive parts of one file."""

    file: int
    offset: int
    size_bytes: int
    first_part: int


class PartMap:
    """Numbers the parts of some files."""

    def __init__(self, files: Sequence[IndexedFile], part_bytes: int) -> None:
        self.part_bytes = part_bytes
        self._sizes = [file.size_bytes for file in files]
        self.firsts = [0, *accumulate(self.count_in(size) for size in self._sizes)]
        self.count = self.firsts[-1]

    def count_in(self, size_bytes: int) -> int:
        """Return the number of parts in so many bytes of one file."""
        return -(-size_bytes // self.part_bytes)

    def spans(self, most_bytes: int) -> Iterator[Span]:
        """Yield all parts in order. ``most_bytes`` is a multiple of the size of a part."""
        for file, size_bytes in enumerate(self._sizes):
            for offset in range(0, size_bytes, most_bytes):
                first = self.firsts[file] + offset // self.part_bytes
                yield Span(file, offset, min(most_bytes, size_bytes - offset), first)

    def parts(self) -> Iterator[Span]:
        """Yield each part as a span of its own."""
        return self.spans(self.part_bytes)

    def position_of(self, part: int) -> tuple[int, int]:
        """Return the number of a part's file, and its offset there."""
        file = bisect_right(self.firsts, part) - 1
        return file, (part - self.firsts[file]) * self.part_bytes


def part_bytes_for(size_bytes: int, earlier_bytes: int = 0) -> int:
    """Return the size of a state's parts. A change uploads everything, so it keeps a near one."""
    part_bytes = LEAST_PART_BYTES
    while part_bytes < OBJECT_BYTES and size_bytes > part_bytes * USUAL_PARTS:
        part_bytes *= 2
    return earlier_bytes if earlier_bytes in (part_bytes, 2 * part_bytes) else part_bytes


def why_invalid(index: Index) -> str | None:
    """Return what is wrong with an index. A valid one names nothing outside its folder [C1163]."""
    if index.part_bytes < 1 or OBJECT_BYTES % index.part_bytes:
        return f"its parts have {index.part_bytes} bytes"
    if len(index.files) + len(index.folders) > MOST_FILES:
        return "it has too many files"
    folders, taken = {b""}, set[bytes]()
    for number, path in enumerate((*index.folders, *(file.path for file in index.files))):
        parent, slash, name = path.rpartition(b"/")
        is_plain = (
            name not in (b"", b".", b"..") and b"\0" not in name and bool(parent or not slash)
        )
        if not is_plain or parent not in folders or path in taken:
            return f"the path {path!r} leaves its folder, or is repeated"
        taken.add(path)
        if number < len(index.folders):
            folders.add(path)
    if any(file.size_bytes < 0 for file in index.files):
        return "a file has a negative size"
    if any(not 0 < obj.size_bytes <= OBJECT_BYTES for obj in index.objects):
        return "an object has an impossible size"
    return _why_parts_invalid(index)


def _why_parts_invalid(index: Index) -> str | None:
    parts = PartMap(index.files, index.part_bytes)
    wanted = parts.count * HASH_BYTES, parts.count * LOCATION.size
    if (len(index.hashes), len(index.locations)) != wanted:
        return "its parts do not add up to its files"
    objects = index.objects
    locations = LOCATION.iter_unpack(index.locations)
    for part, (number, offset) in zip(parts.parts(), locations, strict=True):
        if number >= len(objects) or offset + part.size_bytes > objects[number].size_bytes:
            return "a part lies outside its object"
    return None


# --- saving ---


def worth_building_on(base: Index) -> list[int]:
    """Return the numbers of the objects that a new snapshot may use [C1161]."""
    used, seen = [0] * len(base.objects), set[bytes]()
    for part in PartMap(base.files, base.part_bytes).parts():
        if (digest := base.hash_of(part.first_part)) not in seen:
            seen.add(digest)
            used[base.location_of(part.first_part)[0]] += part.size_bytes
    alive = [at for at, obj in enumerate(base.objects) if 2 * used[at] >= obj.size_bytes]
    large = [at for at in alive if 4 * used[at] >= OBJECT_BYTES]
    return alive if len(alive) - len(large) <= MOST_SMALL_OBJECTS else large


def due_for_check(numbers: Sequence[int]) -> tuple[Sequence[int], list[int]]:
    """Return the objects that this save reads back, and the order for the new index [C1160]."""
    due = -(-len(numbers) // CHECKED_SHARE)
    return numbers[:due], [*numbers[due:], *numbers[:due]]


def in_batches(spans: Iterable[Span]) -> Iterator[list[Span]]:
    """Group small spans, so that each step of work has about the size of an object."""
    batch, size_bytes = list[Span](), 0
    for span in spans:
        if batch and (size_bytes + span.size_bytes > OBJECT_BYTES or len(batch) == SPANS_AT_ONCE):
            yield batch
            batch, size_bytes = [], 0
        batch.append(span)
        size_bytes += span.size_bytes
    if batch:
        yield batch


class Pack(NamedTuple):
    """A new object: its number among the new ones, and its contents."""

    number: int
    pieces: list[Bytes]


class Packer:
    """Takes a snapshot's parts in order, and packs those that are not stored yet into objects.

    Args:
        usable: the numbers of the base's objects that it may use.
    """

    def __init__(self, part_bytes: int, base: Index | None, usable: Sequence[int]) -> None:
        self._part_bytes = part_bytes
        self._inherited = [base.objects[at] for at in usable] if base else []
        # Each location is one integer, which takes less memory than a pair.
        self._known: dict[bytes, int] = {}
        if base is not None:
            renumbered = {old: new for new, old in enumerate(usable)}
            for part, (number, offset) in enumerate(LOCATION.iter_unpack(base.locations)):
                if number in renumbered:
                    self._known[base.hash_of(part)] = renumbered[number] * OBJECT_BYTES + offset
        self._hashes = bytearray()
        self._locations: list[int] = []
        self._packs = 0
        self._open: Pack | None = None
        self._open_bytes = 0

    def has_all(self, hashes: Iterable[bytes]) -> bool:
        """Whether these parts can be added without their contents."""
        return all(digest in self._known for digest in hashes)

    def add(self, hashes: Sequence[bytes], data: bytes) -> list[Pack]:
        """Take the next span, and return the objects that are complete."""
        known, step, full = self._known, self._part_bytes, []
        if len(data) == OBJECT_BYTES and len(set(hashes).difference(known)) == len(hashes):
            full.append(pack := self._new_pack([data]))
            start = self._start_of(pack)
            known.update(zip(hashes, range(start, start + OBJECT_BYTES, step), strict=True))
        for at, digest in enumerate(hashes):
            if digest not in known:
                # This copies it, because a view would keep the whole span in memory.
                part = data[at * step : (at + 1) * step]
                if self._open_bytes + len(part) > OBJECT_BYTES:
                    full += self.flush()
                self._open = self._open or self._new_pack([])
                known[digest] = self._start_of(self._open) + self._open_bytes
                self._open.pieces.append(part)
                self._open_bytes += len(part)
            self._hashes += digest
            self._locations.append(known[digest])
        return full

    def flush(self) -> list[Pack]:
        """Return the object that was still being filled, if there is one."""
        pack, self._open, self._open_bytes = self._open, None, 0
        return [] if pack is None else [pack]

    def index(
        self, folders: Sequence[bytes], files: Sequence[IndexedFile], new: Sequence[SnapshotObject]
    ) -> Index:
        """Return the index, given the objects that hold the packs."""
        self._known.clear()
        objects = [*self._inherited, *new]
        used = sorted({location // OBJECT_BYTES for location in self._locations})
        renumbered, locations = {old: at for at, old in enumerate(used)}, bytearray()
        for location in self._locations:
            locations += LOCATION.pack(
                renumbered[location // OBJECT_BYTES], location % OBJECT_BYTES
            )
        return Index(
            part_bytes=self._part_bytes,
            folders=tuple(folders),
            files=tuple(files),
            objects=tuple(objects[at] for at in used),
            hashes=bytes(self._hashes),
            locations=bytes(locations),
        )

    def _new_pack(self, pieces: list[Bytes]) -> Pack:
        self._packs += 1
        return Pack(self._packs - 1, pieces)

    def _start_of(self, pack: Pack) -> int:
        return (len(self._inherited) + pack.number) * OBJECT_BYTES


# --- loading ---


class Fetch(NamedTuple):
    """One read of an object or a local file, and each span in it with its offset in that source."""

    source: int
    start: int
    size_bytes: int
    spans: list[tuple[int, Span]]


def fetches(parts: PartMap, locate: Callable[[int], tuple[int, int] | None]) -> list[Fetch]:
    """Plan the reads for the parts that ``locate`` finds, with the earliest parts first."""
    by_source: dict[int, list[tuple[int, Span]]] = {}
    for part in parts.parts():
        if (found := locate(part.first_part)) is None:
            continue
        spans = by_source.setdefault(found[0], [])
        at, last = spans[-1] if spans else (0, None)
        if (
            last is not None
            and (last.file, last.offset + last.size_bytes) == (part.file, part.offset)
            and at + last.size_bytes == found[1]
            and last.size_bytes < OBJECT_BYTES
        ):
            spans[-1] = at, Span(last.file, last.offset, last.size_bytes + part.size_bytes, last[3])
        else:
            spans.append((found[1], part))
    planned = [fetch for pair in by_source.items() for fetch in _fetches_from(*pair)]
    return sorted(planned, key=lambda fetch: min(span.first_part for _, span in fetch.spans))


def _fetches_from(source: int, spans: list[tuple[int, Span]]) -> Iterator[Fetch]:
    spans.sort()
    start, end, taken = spans[0][0], spans[0][0], list[tuple[int, Span]]()
    for at, span in spans:
        if at > end + GAP_BYTES or at + span.size_bytes > start + OBJECT_BYTES:
            yield Fetch(source, start, end - start, taken)
            start, end, taken = at, at, []
        end = max(end, at + span.size_bytes)
        taken.append((at, span))
    yield Fetch(source, start, end - start, taken)
