"""The index of offsets of one owner's life: parts as objects of the log, the newest one in memory.

A part is written with each checkpoint, until it is large enough and the next one begins. So what is in
no object is folded again when the log is taken over, and marked on the way.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Collection
from dataclasses import dataclass

from woodpecker import Log
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.streaming.codec.marks import decode_part, encode_part
from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.marks import (
    Marking,
    Part,
    Place,
    Span,
    offset_from,
    place_of_offset,
    place_of_time,
)

PREFIX = "offsets/"
PART_BYTES = 64 << 20  # of log
CACHE_BYTES = 16 << 20  # of parts that were read

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Ref:
    begin: int
    end: int
    name: str


class OffsetIndex:
    """See the module. One event loop.

    Args:
        fold: as far as it was folded before the first ``add``; it goes on.
    """

    def __init__(self, log: Log, fold: Fold) -> None:
        self._log = log
        self._fold = fold
        self._marking = Marking(fold.next_seq, dict(fold.offsets))
        self._refs: list[_Ref] | None = None  # sorted; None: not looked for yet
        self._replaced: set[str] = set()  # parts that are no longer used, and not yet deleted
        self._listing = asyncio.Lock()
        self._cache: OrderedDict[str, Part | None] = OrderedDict()
        self._cached_bytes = 0

    def add(self, meta: BatchMeta, size_bytes: int) -> None:
        """The next batch that is acknowledged, and folded."""
        if meta.seq == self._fold.counted_from:
            self._marking = Marking(meta.seq, self._fold.first_counted(meta.tick))
        self._marking.add(meta, size_bytes)

    # --- looking up ---

    async def place_of_offset(self, vcid: int, offset: int) -> Place:
        """At or before the batch that holds it; seq 0: nothing is known. Raises: Unavailable."""
        span = await self._last(lambda span: span.before(vcid)[0] <= offset)
        return (0, 0) if span is None else place_of_offset(span, vcid, offset)

    async def place_of_time(self, vcid: int, time_ms: int) -> Place:
        """At or before the first message that new; seq 0: nothing is known. Raises: Unavailable."""
        span = await self._last(lambda span: span.before(vcid)[1] < time_ms)
        return (0, 0) if span is None else place_of_time(span, vcid, time_ms)

    async def knows_older(self) -> bool:
        """Whether messages from before the counting have their offsets. Raises: Unavailable."""
        refs = await self._found()
        return bool(refs) and refs[0].begin < self._fold.counted_from

    async def offset_from(self, vcid: int, seq: int, tail: Place) -> Place:
        """A place at or after ``seq``; between them may lie more.

        Args:
            tail: where the log ends now, and the channel's next offset there.
        Raises: Unavailable.
        """
        refs, marking = await self._found(), self._marking
        if seq >= marking.begin:
            return offset_from(marking, vcid, seq) or (seq, tail[1])
        at = bisect_right(refs, seq, key=lambda ref: ref.begin) - 1
        part = await self._load(refs[at]) if at >= 0 else None
        if part is None or seq >= part.end:
            return tail
        found = offset_from(part, vcid, seq)
        if found is not None:
            return found
        after = await self._load(refs[at + 1]) if at + 1 < len(refs) else marking
        if after is None or after.begin > part.end:
            return tail
        return seq, after.before(vcid)[0]

    async def _last(self, is_before: Callable[[Span], bool]) -> Span | None:
        """The last span that began before what is looked for."""
        if is_before(self._marking):
            return self._marking
        refs = await self._found()
        low, high = 0, len(refs)
        found: Part | None = None
        while low < high:
            middle = (low + high) // 2
            part = await self._load(refs[middle])
            if part is None:  # lost: as if it were not there
                refs = [ref for ref in refs if ref is not refs[middle]]
                high -= 1
            elif is_before(part):
                found, low = part, middle + 1
            else:
                high = middle
        return found

    async def _found(self) -> list[_Ref]:
        """The parts that are there. Raises: Unavailable."""
        async with self._listing:
            if self._refs is None:
                names = [one.name for one in await self._log.objects.list(PREFIX)]
                newest = {
                    ref.begin: ref for ref in map(_ref_of, names)
                }  # sorted: the longest is last
                self._refs = list(newest.values())
                self._replaced.update(set(names) - {ref.name for ref in self._refs})
        return self._refs

    async def _load(self, ref: _Ref) -> Part | None:
        """None: it cannot be read. Raises: Unavailable."""
        if ref.name in self._cache:
            self._cache.move_to_end(ref.name)
            return self._cache[ref.name]
        part: Part | None = None
        try:
            where = f"log {self._log.name!r} {ref.name}"
            part = decode_part(await self._log.objects.get(ref.name), where=where)
        except (Corrupt, NotFound, InvalidRequest) as error:
            _log.warning("reading by offset takes longer: %s", error)
        if ref.name not in self._cache:
            self._cache[ref.name] = part
            self._cached_bytes += 0 if part is None else part.size_bytes
        while self._cached_bytes > CACHE_BYTES and len(self._cache) > 1:
            _, old = self._cache.popitem(last=False)
            self._cached_bytes -= 0 if old is None else old.size_bytes
        return part

    # --- writing ---

    def cut(self, fold: Fold) -> None:
        """``save`` is going to be called for this fold, as it is sequenced now."""
        self._marking.cut(fold.next_seq)

    async def save(self, fold: Fold, *, earliest: int, token: str) -> None:
        """Write what is marked up to the cut, which is acknowledged. Raises: Unavailable, OutcomeUnknown."""
        marking = self._marking
        if fold.counted_from < 0:
            return
        part = marking.part()
        if not part.marked:
            return
        await self.put(part, earliest=earliest, token=token)
        if marking.size_bytes >= PART_BYTES:
            self._marking = marking.rest(fold.offsets)

    async def put(self, part: Part, *, earliest: int, token: str) -> None:
        """Write a part; what ended before ``earliest`` goes. Raises: Unavailable, OutcomeUnknown."""
        name = f"{PREFIX}{part.begin:020d}-{part.end:020d}-{token}"
        await self._log.objects.put(name, encode_part(part))
        await self._replace(_ref_of(name), earliest)

    async def _replace(self, new: _Ref, earliest: int) -> None:
        """It stands for what began where it does; what was trimmed goes."""
        refs = await self._found()
        old = [ref for ref in refs if ref.begin == new.begin or ref.end <= earliest]
        kept = [ref for ref in refs if ref not in old] + [new]
        self._refs = sorted(kept, key=lambda ref: ref.begin)
        self._replaced.update(ref.name for ref in old)
        self._replaced.discard(new.name)
        doomed = sorted(self._replaced)
        if await delete_unless_held(self._log, doomed):
            self._replaced.difference_update(doomed)


async def delete_unless_held(log: Log, names: Collection[str]) -> bool:
    """Delete objects that nothing names any more. False: a backup holds the log, so they stay [L33]."""
    if names:
        if await log.is_held():
            return False
        await log.objects.delete(*names)
    return True


async def drop_parts_beyond(log: Log, tail: int) -> None:
    """Delete the parts of a restored log that mark entries which the backup does not contain [C36]."""
    names = [one.name for one in await log.objects.list(PREFIX)]
    await log.objects.delete(*(name for name in names if _ref_of(name).end > tail))


def _ref_of(name: str) -> _Ref:
    begin, end, _ = name.removeprefix(PREFIX).split("-", 2)
    return _Ref(begin=int(begin), end=int(end), name=name)
