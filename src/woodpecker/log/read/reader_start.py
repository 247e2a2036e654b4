"""Resolves the start and end of a read, and the log's tail, to seqs."""

import logging
import math

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import Backoff
from woodpecker.errors import NotFound, OutOfRange, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.read.retry_budget import PATIENCE_MS, RetryBudget
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.reading import (
    AtSeq,
    AtTime,
    BeforeTail,
    Earliest,
    EndSpot,
    Spot,
    beyond_tail,
)
from woodpecker.log.segments.base import LaggingSource
from woodpecker.log.stores import any_copy

# This is long enough for another member to take over the log of a dead one.
CONFIRMATION_MS = 30_000

_log = logging.getLogger("woodpecker.reader")


@dataclass(frozen=True, slots=True, kw_only=True)
class Range:
    """The range to read, from ``start`` up to ``end_seq`` and ``end_us``. None means no limit.

    Entries older than ``start_us`` are skipped. If that time is in the future, ``start`` is the
    tail.
    """

    start: int
    start_us: int = 0
    end_seq: int | None
    end_us: int | None


async def tail(env: Environment, name: str, log_id: str) -> int:
    """Return the next seq to be written, as seen from here. All earlier entries can be read.

    The result may lag behind other processes' appends, but never behind what readers are guaranteed
    to see.

    Raises: NotFound: the log is gone. Unavailable: a store was unreachable for a minute. Corrupt.
    """
    return await _Finder(env, name, log_id).tail()


async def whole_tail(env: Environment, name: str, log_id: str) -> int:
    """Return a tail that covers all that was acknowledged before the call, or fail [L1020].

    Raises: as ``tail``.
    """
    return await _Finder(env, name, log_id).tail(wanted_seq=math.inf)


async def acknowledged_tail(env: Environment, name: str, log_id: str) -> int:
    """Return a tail that covers everything that was acknowledged before the call [C222].

    If the writer has died and nobody takes over, or too few replicas respond, that cannot be known.
    A copy is most valuable just then, so this warns and returns what is readable.

    Raises: as ``tail``.
    """
    return (await find_acknowledged_tail(env, name, log_id))[0]


async def find_acknowledged_tail(env: Environment, name: str, log_id: str) -> tuple[int, bool]:
    """Do the same as ``acknowledged_tail``, and also return whether the tail is certain."""
    finder = _Finder(env, name, log_id)
    backoff = Backoff(env.runtime, timeout_ms=CONFIRMATION_MS)
    manifest = await finder.manifest()
    segment, goal = manifest.open_segment, None
    # Once that segment is closed, the manifest has its end.
    while segment and manifest.open_segment and manifest.open_segment.id == segment.id:
        stored = await finder.stored_end(manifest, segment)
        goal = stored if goal is None else goal
        end = await finder.tail()
        if goal is not None and end >= goal:
            return end, True
        if backoff.is_overdue():
            _log.warning(
                "log %s has lost its writer or too many replicas, so its copy may lack acknowledged "
                "entries from seq %d on, including parts of transactions. Start its members or run "
                "`woodpecker log recover`, and then copy it again",
                name,
                end,
            )
            return end, False
        await backoff.pause()
        manifest = await finder.manifest()
    return await finder.tail(), True


async def seq_at(env: Environment, name: str, log_id: str, timestamp_us: int) -> int:
    """Seq of the first readable entry with that timestamp or a later one; the tail if there is none.

    Raises: as ``tail``.
    """
    return await _Finder(env, name, log_id).resolve(AtTime(timestamp_us=timestamp_us))


async def resolve_start(env: Environment, name: str, log_id: str, start: Spot) -> int:
    """The seq that ``start`` means now; it may lie outside of what can be read.

    Raises: as ``tail``.
    """
    return await _Finder(env, name, log_id).resolve(start)


async def resolve_range(
    env: Environment,
    name: str,
    log_id: str,
    *,
    start: Spot,
    end: EndSpot | None,
    follow: bool,
) -> Range:
    """The range that a reader opened now has to read.

    Without ``follow`` it never reaches beyond the tail as it is now. A range that ends at the tail
    has every entry that was acknowledged before the call [L1020].
    Raises: OutOfRange: it begins below the trim point or, without ``follow``, beyond the tail; and as ``tail``.
    """
    finder = _Finder(env, name, log_id)
    tail_seq: int | None = None
    if not follow or isinstance(end, BeforeTail):
        tail_seq = await finder.tail(wanted_seq=end.seq if isinstance(end, AtSeq) else math.inf)
    elif isinstance(start, BeforeTail):
        tail_seq = await finder.tail()
    seq = await finder.resolve(start, tail_seq)
    manifest = await finder.manifest()
    if seq < manifest.trim_point:
        raise OutOfRange(
            f"log {name!r}: seq {seq} was trimmed; the earliest is {manifest.trim_point}",
            earliest=manifest.trim_point,
        )
    end_seq = end.seq if isinstance(end, AtSeq) else None
    if not follow or isinstance(end, BeforeTail):
        assert tail_seq is not None
        if seq > tail_seq and not follow:
            raise beyond_tail(name, seq, tail_seq)
        end_seq = tail_seq if end_seq is None else min(end_seq, tail_seq)
    end_us = end.timestamp_us if isinstance(end, AtTime) else None
    start_us = start.timestamp_us if isinstance(start, AtTime) else 0
    return Range(start=seq, start_us=start_us, end_seq=end_seq, end_us=end_us)


class _Finder:
    """Looks up positions, and rereads the manifest when a source has lost its blocks."""

    def __init__(self, env: Environment, name: str, log_id: str) -> None:
        self._env = env
        self._name = name
        self._log_id = log_id
        self._retries = RetryBudget(env.runtime, f"log {name!r}", PATIENCE_MS)

    async def manifest(self) -> Manifest:
        while True:
            try:
                manifest = await self._env.catalog.read(self._name, log_id=self._log_id)
                await self._env.staleness.check_unless_recent(manifest, to_read=True)
            except Unavailable as error:
                await self._retries.back_off(error)
            else:
                return manifest

    async def tail(self, *, wanted_seq: float = 0) -> int:
        """Return the tail. Below ``wanted_seq``, it covers all that was acknowledged."""
        while True:
            manifest = await self.manifest()
            try:
                return await self._visible_end(manifest, wanted_seq)
            except (NotFound, Unavailable) as error:
                await self._retries.back_off(error)

    async def stored_end(self, manifest: Manifest, segment: Segment) -> int | None:
        """Return the seq that the tail must reach to cover what is acknowledged, if it is known."""
        source = self._env.source(manifest, segment)
        try:
            return await source.stored_end() if isinstance(source, LaggingSource) else 0
        except NotFound, Unavailable:
            return None
        finally:
            await source.close()

    async def resolve(self, spot: Spot, tail_seq: int | None = None) -> int:
        match spot:
            case AtSeq(seq=seq):
                return seq
            case Earliest():
                return (await self.manifest()).trim_point
            case BeforeTail(count=count):
                end = await self.tail() if tail_seq is None else tail_seq
                return max(end - count, (await self.manifest()).trim_point)
            case AtTime(timestamp_us=timestamp_us):
                return await self._seq_at(timestamp_us)

    async def _visible_end(self, manifest: Manifest, wanted_seq: float) -> int:
        segment = manifest.open_segment
        if segment is None:
            return manifest.next_seq
        source = self._env.source(manifest, segment)
        try:
            visible = await source.visible_end()
            if visible < wanted_seq and isinstance(source, LaggingSource):
                visible = max(visible, await self._acknowledged_end(source, visible))
        finally:
            await source.close()
        now = await self.manifest()
        if now.open_segment is None or now.open_segment.id != segment.id:
            visible = max(visible, now.next_seq)  # sealed meanwhile, its blocks perhaps deleted
        # The client that trimmed had seen that the log is readable up to the trim point.
        return max(visible, segment.base_seq, manifest.trim_point)

    async def _acknowledged_end(self, source: LaggingSource, visible: int) -> int:
        try:
            return await source.acknowledged_end()
        except Unavailable as error:
            raise Unavailable(
                f"log {self._name!r}: acknowledged entries from seq {visible} on may be missing "
                f"({error}). Start its journals or run `woodpecker log recover`, or read only up to "
                f"seq {visible}"
            ) from error

    async def _seq_at(self, timestamp_us: int) -> int:
        while True:
            manifest = await self.manifest()
            try:
                found = await self._search(manifest, timestamp_us)
            except (NotFound, Unavailable) as error:
                await self._retries.back_off(error)
                continue
            return max(found, manifest.trim_point)

    async def _search(self, manifest: Manifest, timestamp_us: int) -> int:
        segments = self._env.segments(manifest, from_us=timestamp_us)
        async with closing(segments):
            # Timestamps never decrease, so the first segment is the right one.
            async for segment in segments:
                source = any_copy(self._env, manifest, segment)
                try:
                    return await source.seq_at(timestamp_us)
                finally:
                    await source.close()
        return manifest.next_seq
