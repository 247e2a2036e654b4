"""The index that maps Kafka offsets and timestamps to positions in a pchannel's log."""

import asyncio
import logging
from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Sequence

from woodpecker import Log
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.marks import decode_part, encode_part
from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.marks import (
    BatchStart,
    Marking,
    Part,
    Span,
    offset_from,
    part_bytes,
    start_of_offset,
    start_of_time,
)
from woodpecker.streaming.node.read.lineage import Lineage

PREFIX = "offsets/"
CACHE_BYTES = 16 << 20  # the size of the cache of loaded parts

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Ref:
    begin: int
    end: int
    name: str
    log: Log


class OffsetIndex:
    """One leader's offset index. Its parts are objects of the log, and the newest is in memory.

    The newest part is written with each checkpoint until it is large enough, and then a new part
    begins. Batches that no stored part covers are therefore folded again at the next take-over,
    which indexes them. Use it from one event loop.

    Args:
        fold: the leader's live fold, in its state before the first ``add``.
        lineage: supplies the parts from before the log was split off, which are only read [C213].
    """

    def __init__(self, log: Log, fold: Fold, lineage: Lineage | None = None) -> None:
        self.lineage = lineage or Lineage(log)
        self._log = log
        self._fold = fold
        self._marking = Marking(fold.next_seq, dict(fold.offsets))
        self._refs: list[_Ref] | None = None  # sorted; None until the parts have been listed
        self._replaced: set[str] = set()  # obsolete parts that are not yet deleted
        self._listing = asyncio.Lock()
        self._cache: OrderedDict[str, Part | None] = OrderedDict()
        self._cached_bytes = 0

    def add(self, metas: Sequence[BatchMeta], size_bytes: int) -> None:
        """Index the next batches, which must be acknowledged and folded. A term record comes alone."""
        if metas[0].seq == self._fold.counted_from:
            self._marking = Marking(metas[0].seq, self._fold.first_counted(metas[0].tick))
        self._marking.add(metas, size_bytes)

    # --- lookups ---

    async def start_of_offset(self, vcid: int, offset: int) -> BatchStart:
        """Return a position at or before the batch that contains ``offset`` [C36].

        Its seq is 0 if the index knows none. Raises: Unavailable.
        """
        span = await self._last(lambda span: span.before(vcid)[0] <= offset)
        return (0, 0) if span is None else start_of_offset(span, vcid, offset)

    async def start_of_time(self, vcid: int, time_ms: int) -> BatchStart:
        """Return a position at or before the first message with a time of ``time_ms`` or later.

        Its seq is 0 if the index knows none. Raises: Unavailable.
        """
        span = await self._last(lambda span: span.before(vcid)[1] < time_ms)
        return (0, 0) if span is None else start_of_time(span, vcid, time_ms)

    async def knows_older(self) -> bool:
        """Return whether messages written before offsets were counted are indexed too.

        Raises: Unavailable.
        """
        refs = await self._found()
        return bool(refs) and refs[0].begin < self._fold.counted_from

    async def offset_from(self, vcid: int, seq: int, tail: BatchStart) -> BatchStart:
        """Return a position at or after ``seq``. Messages of the channel may lie between the two.

        Args:
            tail: the current end of the log and the channel's next offset there.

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
        """Return the last span that begins before the target, by binary search."""
        if is_before(self._marking):
            return self._marking
        refs = await self._found()
        low, high = 0, len(refs)
        found: Part | None = None
        while low < high:
            middle = (low + high) // 2
            part = await self._load(refs[middle])
            # Treat an unreadable part as if it did not exist.
            if part is None:
                refs = [ref for ref in refs if ref is not refs[middle]]
                high -= 1
            elif is_before(part):
                found, low = part, middle + 1
            else:
                high = middle
        return found

    async def _found(self) -> list[_Ref]:
        """Return the stored parts, listing them on the first call. Raises: Unavailable."""
        async with self._listing:
            if self._refs is None:
                refs = await _listed(self._log)
                for split, parent in self.lineage.ancestors:
                    refs[:0] = [ref for ref in await _listed(parent) if ref.end <= split.seq]
                # The names are sorted, so the longest part with each beginning wins.
                self._refs = list({ref.begin: ref for ref in refs}.values())
                self._replaced.update(self._own(refs) - self._own(self._refs))
        return self._refs

    def _own(self, refs: Iterable[_Ref]) -> set[str]:
        return {ref.name for ref in refs if ref.log is self._log}

    async def _load(self, ref: _Ref) -> Part | None:
        """Return a part, or None if it is missing or unreadable. Raises: Unavailable."""
        if ref.name in self._cache:
            self._cache.move_to_end(ref.name)
            return self._cache[ref.name]
        part: Part | None = None
        try:
            where = f"log {ref.log.name!r} {ref.name}"
            part = decode_part(await ref.log.objects.get(ref.name), where=where)
        except StoreRefused, StaleMetadata:
            raise
        except (Corrupt, NotFound, InvalidRequest) as error:
            _log.warning(
                "the offset index is unavailable, so reading by offset is slower: %s", error
            )
        if ref.name not in self._cache:
            self._cache[ref.name] = part
            self._cached_bytes += 0 if part is None else part.size_bytes
        while self._cached_bytes > CACHE_BYTES and len(self._cache) > 1:
            _, old = self._cache.popitem(last=False)
            self._cached_bytes -= 0 if old is None else old.size_bytes
        return part

    # --- writing ---

    def cut(self, fold: Fold) -> None:
        """Mark the current end of ``fold`` as the point up to which the next ``save`` writes."""
        self._marking.cut(fold.next_seq)
        self._marking.keep_only(fold.vchannels)

    async def save(self, fold: Fold, *, token: str) -> None:
        """Write the index up to the cut, which must be acknowledged by now.

        The part that this replaces stays until ``drop_trimmed`` is called.

        Raises: Unavailable, OutcomeUnknown.
        """
        marking = self._marking
        if fold.counted_from < 0:
            return
        part = marking.part()
        if not part.marked:
            return
        await self._add(part, token)
        if marking.size_bytes >= part_bytes(len(self._refs or ()), len(fold.vchannels)):
            self._marking = marking.rest(fold.offsets)

    async def put(self, part: Part, *, earliest: int, token: str) -> None:
        """Write a part, and delete the parts that end at or before ``earliest``.

        Raises: Unavailable, OutcomeUnknown.
        """
        await self._add(part, token)
        await self.drop_trimmed(earliest)

    async def _add(self, part: Part, token: str) -> None:
        """Write a part, which replaces the one with the same beginning."""
        name = f"{PREFIX}{part.begin:020d}-{part.end:020d}-{token}"
        await self._log.objects.put(name, encode_part(part))
        new, refs = _ref_of(self._log, name), await self._found()
        old = [ref for ref in refs if ref.begin == new.begin]
        self._refs = [ref for ref in refs if ref.begin != new.begin]
        insort(self._refs, new, key=lambda ref: ref.begin)
        self._replaced.update(ref.name for ref in old)
        self._replaced.discard(new.name)

    async def drop_trimmed(self, earliest: int) -> None:
        """Delete replaced parts, and those that end at or before ``earliest``. Raises: Unavailable."""
        refs = await self._found()
        self._refs = [ref for ref in refs if ref.end > earliest]
        trimmed = [ref for ref in refs if ref.end <= earliest]
        self._replaced.update(self._own(trimmed))
        doomed = sorted(self._replaced)
        for name in (*doomed, *(ref.name for ref in trimmed)):
            if (part := self._cache.pop(name, None)) is not None:
                self._cached_bytes -= part.size_bytes
        if await delete_unless_held(self._log, doomed):
            self._replaced.difference_update(doomed)


async def delete_unless_held(log: Log, names: Collection[str]) -> bool:
    """Delete unreferenced objects. Keep them and return False if a backup holds the log [L33]."""
    if names:
        if await log.is_held():
            return False
        await log.objects.delete(*names)
    return True


async def drop_parts_beyond(log: Log, tail: int) -> None:
    """Delete the parts of a restored log that index entries missing from the backup [C36]."""
    await log.objects.delete(*(ref.name for ref in await _listed(log) if ref.end > tail))


async def _listed(log: Log) -> list[_Ref]:
    return [_ref_of(log, obj.name) for obj in await log.objects.list(PREFIX)]


def _ref_of(log: Log, name: str) -> _Ref:
    begin, end, _ = name.removeprefix(PREFIX).split("-", 2)
    return _Ref(begin=int(begin), end=int(end), name=name, log=log)
