"""Compares each rewritten slice with its parts, and damages what joins read and upload."""

import random
from collections.abc import AsyncIterable, AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from unittest.mock import patch

from tests.kit.stream_sim.town import Town

from woodpecker.errors import Corrupt
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.objects import LogObjects, Proof
from woodpecker.log.storage.base import Range
from woodpecker.streaming.codec.slices import Entry, decode_block, stored_blocks
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.records import ArchiveObject, Replacement, Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive.archiver import Archiver
from woodpecker.streaming.node.archive.keyed_entries import open_entry
from woodpecker.streaming.node.archive.resolving import SliceBytes
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.testing.sim.line import now

# A join makes many reads, and one upload.
DAMAGED_SHARES = {"read": 0.05, "upload": 0.3}
_is_merging = ContextVar("is_merging", default=False)


@contextmanager
def watching_replacements(town: Town) -> Iterator[None]:
    """Check and count the replacements that any leader of the town records."""
    witness, keep_merging = _Witness(town), Archiver.keep_merging
    put_stream, read, replace = LogObjects.put_stream, ArchiveStore.read, ArchiveStore.replace

    async def uploaded(parts: AsyncIterable[Buffer]) -> AsyncIterator[Buffer]:
        yield witness.at_risk(b"".join([bytes(part) async for part in parts]), "upload")

    async def uploading(self: LogObjects, name: str, parts: Any, **options: Any) -> Proof:
        if parsed := archive.parse_name(name):
            witness.streamed.add(parsed[1])
            parts = uploaded(parts)
        return await put_stream(self, name, parts, **options)

    async def merging(self: Archiver) -> None:
        _is_merging.set(True)
        await keep_merging(self)

    async def reading(self: ArchiveStore, *args: Any, **options: Any) -> Buffer:
        data = await read(self, *args, **options)
        return witness.at_risk(data, "read") if _is_merging.get() else data

    def replacing(self: ArchiveStore, *args: Any, **options: Any) -> list[Replacement]:
        fold = self._sequencer.fold
        before = {one.location: one for kept in fold.archives.values() for one in kept.slices}
        admitted = replace(self, *args, **options)
        for change in admitted:
            witness.check(fold, change, [before[place] for place in change.old])
        return admitted

    with (
        patch.object(Archiver, "keep_merging", merging),
        patch.object(LogObjects, "put_stream", uploading),
        patch.object(ArchiveStore, "read", reading),
        patch.object(ArchiveStore, "replace", replacing),
    ):
        yield


class _Objects:
    """The archive objects of all logs, by their tokens. Its methods raise KeyError."""

    def __init__(self, town: Town) -> None:
        self._stored = {key[-16:]: found.data for key, found in town.bucket.objects.items()}

    async def read(self, name: str, *, start: int, length: int, storage: int) -> Buffer:
        return self._stored[name[-16:]][start : start + length]

    async def read_ranges(
        self, name: str, ranges: Sequence[Range], *, storage: int
    ) -> Sequence[Buffer]:
        return [self._stored[name[-16:]][start:][:length] for start, length in ranges]


class _Witness:
    def __init__(self, town: Town) -> None:
        self.streamed: set[int] = set()
        self._town = town
        self._rng = random.Random(f"{town.seed} damage")

    def at_risk(self, data: Buffer, what: str) -> Buffer:
        """Now and then flip a bit, for as long as the run has faults."""
        town = self._town
        if town.loop.time() > town.plan.active_s or self._rng.random() > DAMAGED_SHARES[what]:
            return data
        town.coverage[f"{what} of a join damaged"] += 1
        damaged = bytearray(data)
        damaged[self._rng.randrange(len(damaged))] ^= 1
        return bytes(damaged)

    def check(self, fold: Fold, change: Replacement, old: Sequence[Slice]) -> None:
        town = self._town
        try:
            before = [entry for one in old for entry in self._entries(one)]
            after = [entry for one in change.slices for entry in self._entries(one)]
        except KeyError:
            # The successor of a replaced leader may have deleted any of these objects.
            return
        except Corrupt as error:
            town.fail("C52", f"{change} was recorded, but {error}")
            return
        if fold.policies.of(change.vcid).compact:
            return
        start = fold.offsets[change.vcid].start
        seq = fold.vchannels[change.vcid].trim_before
        if _retained(before, start, seq) != _retained(after, start, seq):
            town.fail("C50", f"{change} does not hold the messages of {old} from {start} on")
        for new in change.slices:
            if any(one.links for one in old):
                town.coverage["links kept" if new.links else "linked payloads copied"] += 1
            is_join = len(old) > 1 and new.token in self.streamed
            town.coverage["join streamed"] += is_join
            town.coverage["trimmed head removed"] += (
                len(old) == 1 and new.messages < old[0].messages
            )

    def _entries(self, one: Slice) -> list[Entry]:
        """Read a slice, and check its index and its description. Raises: Corrupt, KeyError."""
        objects = _Objects(self._town)
        rows = {token: ArchiveObject(token, 0, 0, 0) for token, _ in one.uses}
        read = SliceBytes(one, rows, lambda _: objects, "slice").read
        data = memoryview(now(read(0, one.size_bytes)))
        entries: list[Entry] = []
        for block, part in stored_blocks(data, one):
            entries += (found := decode_block(part, block))
            if _ends([block]) != _ends(found):
                raise Corrupt(f"{block} ends at {_ends(found)}", where="index")
        first = entries[0]
        sums = sum(each.messages for each in entries), sum(each.size_bytes for each in entries)
        true = first.offset, first.seq, first.tick, *_ends(entries), *sums
        starts = one.first_offset, one.first_seq, one.first_tick
        if (*starts, *_ends([one]), one.messages, one.content_bytes) != true:
            raise Corrupt(f"the bounds and sums of {one} are {true}", where="fold")
        return entries


def _ends(rows: Sequence[Any]) -> tuple[int, ...]:
    last = rows[-1]
    return last.end_offset, last.end_seq, last.last_tick, max(one.newest_ms for one in rows)


def _retained(entries: Sequence[Entry], start: int, seq: int) -> list[object]:
    """An entry that straddles the start may lose its first messages, so only its offsets count."""
    return [
        (one.offset, one.seq, one.tick, [*one.payloads], [*one.keys], [*one.properties])
        if one.offset >= start and one.seq >= seq
        else (one.end_offset, _offsets_from(one, start))
        for one in entries
        if one.end_offset > start and one.end_seq > seq
    ]


def _offsets_from(entry: Entry, start: int) -> list[int]:
    indexes = [record.offset_delta for records in open_entry(entry).steps() for record in records]
    return [entry.offset + index for index in indexes if entry.offset + index >= start]
