"""Finds and deletes the objects of an archive that the fold no longer names [C58] [C60].

[C550] Listing and deleting have a task of their own, so that no checkpoint waits for them. That
task decides nothing. A listed object is only a candidate, which is compared with the fold and the
pending objects at one moment. The task deletes only what ``release`` has found to be safely dead.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from msgspec import Struct

from woodpecker.errors import WoodpeckerError
from woodpecker.log.objects import pages_of
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.freeing import may_delete, may_sweep
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.steps import Steps
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.offset_index import delete_unless_held
from woodpecker.streaming.node.upkeep.sharing import FamilyNeeds

OBJECTS_A_STEP = 2_000

_log = logging.getLogger("woodpecker.streaming")


class _Unnamed(Struct):
    """Objects that the fold of everything below ``seq`` omits, and that no record can name again."""

    seq: int
    objects: list[ArchiveObject]
    size_bytes: int


def _unnamed(seq: int, objects: list[ArchiveObject]) -> _Unnamed:
    return _Unnamed(seq, objects, sum(obj.size_bytes for obj in objects))


class DeadObjects:
    """Tracks one leader's objects while the fold does not name them, until they are deleted."""

    def __init__(self, leader: PchannelLeader, family: FamilyNeeds) -> None:
        self._leader = leader
        self._family = family
        self._candidates: list[ArchiveObject] = []
        self._pending: dict[int, ArchiveObject] = {}  # candidates that a record may still name
        self._lent: list[_Unnamed] = []  # needed by descendants
        self._dead: list[_Unnamed] = []  # waiting for their seq to become safe
        self._released: deque[_Unnamed] = deque()
        self._tokens: set[int] = set()  # of all that are lent, dead or released
        self._is_sweep_wanted = False
        self._wakeup = asyncio.Event()
        self._failing: set[str] = set()
        leader.sequencer.fold.archive_objects.on_drop = self._candidates.append

    @property
    def has_lent(self) -> bool:
        """Whether some objects are kept only for logs that were split from this one [C215]."""
        return bool(self._lent)

    @property
    def has_work(self) -> bool:
        """Whether something remains to be examined, listed or deleted."""
        return bool(self._candidates or self._released or self._is_sweep_wanted)

    @property
    def unnamed_at(self) -> int:
        """The seq that must be safe before the oldest dead object may go, or 0 if there is none."""
        return min((some.seq for some in self._dead), default=0)

    @property
    def size_bytes(self) -> int:
        """The size of the dead objects that wait for more of the log to become safe."""
        return sum(some.size_bytes for some in self._dead)

    # --- deciding ---

    def notice(self) -> None:
        """Examine one step's worth of candidates, and keep those that no record can name any more."""
        store, fold = self._leader.archive, self._leader.sequencer.fold
        self._candidates.extend(store.written)
        store.written.clear()
        candidates = [*self._pending.values(), *self._candidates[-OBJECTS_A_STEP:]]
        del self._candidates[-OBJECTS_A_STEP:]
        self._pending.clear()
        unnamed = []
        for obj in candidates:
            # The fold reports a named object again when it drops its last slice.
            if obj.stored_in or obj.token in fold.archive_objects or obj.token in self._tokens:
                continue
            if obj.token in store.pending:
                self._pending[obj.token] = obj
            else:
                self._tokens.add(obj.token)
                unnamed.append(obj)
        if self._add_unnamed(fold.next_seq, unnamed):
            self._family.expect_change()

    def noticing(self) -> Steps[None]:
        """Examine all candidates."""
        self.notice()
        while self._candidates:
            yield
            self.notice()

    def noticing_returned(self) -> Steps[None]:
        """Find the objects that the descendants have given up, after reading their reports."""
        count = 0
        for _ in range(len(self._lent)):
            some = self._lent.pop(0)
            self._add_unnamed(some.seq, some.objects)
            count += len(some.objects)
            if count >= OBJECTS_A_STEP:
                count = 0
                yield

    def _add_unnamed(self, seq: int, objects: list[ArchiveObject]) -> bool:
        """Count each object as lent or dead, and return whether any is lent."""
        lent: list[ArchiveObject] = []
        dead: list[ArchiveObject] = []
        for obj in objects:
            is_needed = self._family.is_needed(token=obj.token, leader_tick=obj.leader_tick)
            (lent if is_needed else dead).append(obj)
        if lent:
            self._lent.append(_unnamed(seq, lent))
        if dead:
            self._dead.append(_unnamed(seq, dead))
            self._leader.archive.figures.unused_bytes += self._dead[-1].size_bytes
        return bool(lent)

    def release(self, safe: int) -> None:
        """Have what is safely dead deleted, and have failed listings and deletions repeated."""
        self._released.extend(some for some in self._dead if may_delete(some.seq, safe))
        self._dead = [some for some in self._dead if not may_delete(some.seq, safe)]
        self._wakeup.set()

    def request_sweep(self) -> None:
        """Have the archive listed after the next ``release``."""
        self._is_sweep_wanted = True

    # --- listing and deleting ---

    async def run(self, on_found: Callable[[], None]) -> None:
        """List and delete until cancelled. ``on_found`` is called if a listing leaves candidates."""
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            await self._attempt("deleting unused objects", self._delete)
            if self._is_sweep_wanted and await self._attempt("listing the archive", self.sweep):
                self._is_sweep_wanted = False
                if self._candidates:
                    on_found()

    async def sweep(self) -> None:
        """List the archive, to learn of what earlier leaders left behind. Raises: Unavailable."""
        leader, named = self._leader, self._leader.sequencer.fold.archive_objects
        async for page in pages_of(leader.log.objects, archive.PREFIX):
            for found in page:
                if (parsed := archive.parse_name(found.name)) is None:
                    continue
                tick, token = parsed
                is_known = token in named or token in self._tokens
                if not is_known and may_sweep(tick, leader.archive.leader_tick):
                    self._candidates.append(ArchiveObject(token, tick, found.storage, found.size))
            await leader.runtime.sleep_ms(0)

    async def _delete(self) -> None:
        """Delete what is released, until a backup holds the log [L33]."""
        while self._released:
            some = self._released[0]
            names = sorted(map(archive.name_of, some.objects))
            if not await delete_unless_held(self._leader.log, names):
                return
            self._released.popleft()
            self._leader.archive.figures.unused_bytes -= some.size_bytes
            self._tokens.difference_update(obj.token for obj in some.objects)
            self._leader.counts.add(Counter.STREAM_ARCHIVE_FREED, some.size_bytes)

    async def _attempt(self, what: str, work: Callable[[], Awaitable[None]]) -> bool:
        """Return whether the work has succeeded. Only the first failure in a row is logged."""
        leader = self._leader
        try:
            await work()
        except WoodpeckerError as error:
            if isinstance(error, StaleMetadata):
                await leader.context.stamps.report(str(error))
            if what not in self._failing:
                _log.warning("%s: %s failed and will be retried: %s", leader.name, what, error)
            self._failing.add(what)
            leader.counts.add(Counter.BACKGROUND_ERRORS, job="archive")
            return False
        self._failing.discard(what)
        return True
