"""Decides when a node saves, and takes each snapshot under the saver's lease."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Literal, Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, Unavailable
from woodpecker.log.replicas.transfer import Draft
from woodpecker.log.rules.channel_snapshots import covers
from woodpecker.streaming.client.replicas.options import ReplicaOptions
from woodpecker.streaming.client.replicas.progress import ReplicaProgress, SnapshotPositions
from woodpecker.streaming.client.replicas.snapshots import Snapshots
from woodpecker.streaming.core.replicas.records import SnapshotHead
from woodpecker.streaming.requests.replicas import (
    BUSY,
    GRANTED,
    LEASE_MS,
    LISTED,
    SaveBegun,
    SaveEnded,
)

SAVE_TRIES = 8
ASK_AGAIN_MS = 2_000.0  # while another node saves, or this one is behind that node's snapshot
BUSY_STATE_S = 10.0  # a node that is stuck in ``apply`` must not keep the lease from the others
OTHER_SAVE_MS = 3_600_000.0  # how long a call waits for another node's save
FIRST_RETRY_MS = 60_000.0  # after a failure. It doubles, up to ``snapshot_every_s``.


class Schedule:
    """Says when the next automatic snapshot is due, by counts of messages and monotonic times.

    Attributes:
        is_changed: the state has messages that the newest snapshot lacks.
        failures: since the last success.
    """

    def __init__(self, every: int | None, every_s: float | None) -> None:
        self.is_changed = False
        self.failures = 0
        self._every = math.inf if every is None else every
        self._every_ms = math.inf if every_s is None else every_s * 1000
        self._saved_count = 0
        self._due_ms: float | None = None  # None until there is a snapshot or a message
        self._paused_until_ms = -math.inf

    def due_ms(self, count: int, *, by_time: bool) -> float:
        """Return when to save, which may be never."""
        if not self.is_changed:
            return math.inf
        if count - self._saved_count >= self._every:
            return self._paused_until_ms
        if self._due_ms is None or not by_time:
            return math.inf
        return max(self._due_ms, self._paused_until_ms)

    def begin(self, count: int) -> None:
        """Forget all, because the state was replaced."""
        self.is_changed, self._saved_count, self._due_ms = False, count, None

    def note_snapshot(self, count: int, now_ms: float, age_ms: float) -> None:
        """Count from a snapshot of so many messages. Its age makes a restart lose no time."""
        self._saved_count, self._due_ms = count, self._after(now_ms, age_ms)

    def note_message(self, now_ms: float, age_ms: float) -> None:
        """Count from this message if there is no snapshot."""
        self.is_changed = True
        if self._due_ms is None:
            self._due_ms = self._after(now_ms, age_ms)

    def note_unknown(self, now_ms: float) -> None:
        """Ask at once, because the state came from elsewhere, and the name may have no snapshot."""
        self.is_changed = True
        if min(self._every, self._every_ms) < math.inf:
            self._due_ms = now_ms

    def note_failure(self, count: int, now_ms: float) -> None:
        """Try again after as many messages, or after a pause that grows."""
        pause_ms = FIRST_RETRY_MS * 2 ** min(self.failures, 20)
        self.failures, self._saved_count = self.failures + 1, count
        is_timed = self._every_ms < math.inf
        self._due_ms = now_ms + min(pause_ms, self._every_ms) if is_timed else math.inf

    def pause(self, until_ms: float) -> None:
        """Let nothing be due before a time."""
        self._paused_until_ms = until_ms

    def _after(self, now_ms: float, age_ms: float) -> float:
        # The age is the difference of two clocks, so it may be negative.
        return now_ms + max(0.0, self._every_ms - max(0.0, age_ms))


class Saved(Protocol):
    """What ``Saver`` needs of a replica."""

    async def fill(
        self, draft: Draft, newest: SnapshotPositions
    ) -> tuple[SnapshotPositions, int] | None:
        """Save the state, and return its positions and count.

        It returns None if the state is behind ``newest``, or stays busy for ``BUSY_STATE_S``.
        """

    async def rest(self) -> None:
        """Wait until none of the user's functions runs."""

    async def reach(self, saved: SnapshotPositions) -> None:
        """Wait until the state is at or beyond these positions."""


class Saver:
    """Takes the snapshots of one node. Its caller makes only one call at a time."""

    def __init__(
        self,
        runtime: Runtime,
        progress: ReplicaProgress,
        snapshots: Snapshots,
        options: ReplicaOptions,
        form: Literal["stream", "files"],
        state: Saved,
    ) -> None:
        self.schedule = Schedule(options.snapshot_every, options.snapshot_every_s)
        self._runtime = runtime
        self._progress = progress
        self._snapshots = snapshots
        self._form: Literal["stream", "files"] = form
        self._state = state
        self._newest: SnapshotHead | None = None

    def begin(self, own: SnapshotHead | None, *, is_from_elsewhere: bool) -> None:
        """Count from a state that was just loaded from a snapshot of this name, or begun otherwise."""
        self._newest = None
        self.schedule.begin(self._progress.count)
        self._note(own)
        if is_from_elsewhere:
            self.schedule.note_unknown(self._runtime.monotonic_ms())

    def note_applied(self, tick: int) -> None:
        """Note that a list has been applied, whose first message has this tick."""
        runtime = self._runtime
        self.schedule.note_message(runtime.monotonic_ms(), (runtime.now_us() - tick) / 1000)

    async def save_if_due(self) -> bool:
        """Save unless another node does so or has done so, and return whether all is saved."""
        runtime, schedule = self._runtime, self.schedule
        for _ in range(SAVE_TRIES):
            if schedule.due_ms(self._progress.count, by_time=True) > runtime.monotonic_ms():
                return True
            try:
                # ``close`` waits for an automatic snapshot.
                async with asyncio.timeout(BUSY_STATE_S):
                    await self._state.rest()
            except TimeoutError:
                break
            begun = await self._begin(self._progress.applied_positions())
            if begun.outcome == GRANTED:
                if await self._save(begun) is not None:
                    return True
                break
            if begun.outcome == BUSY or self._is_behind():
                break
        schedule.pause(runtime.monotonic_ms() + ASK_AGAIN_MS)
        return False

    async def save_now(self) -> SnapshotHead:
        """Return a listed snapshot that has all that the state had when the call began."""
        needed = self._progress.applied_positions()

        def is_unusable() -> bool:
            # After a rollback, a newer program may have saved it.
            return _token(self._newest) in self._snapshots.passed_over

        for _ in range(SAVE_TRIES):
            await self._state.rest()
            begun = await self._wait_for_turn(lambda: self._begin(() if is_unusable() else needed))
            if begun.outcome == GRANTED:
                if (head := await self._save(begun)) is not None:
                    return head
            elif (newest := begun.newest) is not None:
                if covers(newest.positions, needed) and not (begun.needs_repair or is_unusable()):
                    return newest
                await self._overtake(newest)
        raise Conflict(f"{self._state!r}: other replicas have kept saving first; try again")

    async def _begin(self, applied: SnapshotPositions) -> SaveBegun:
        # A node that is behind only asks whether that snapshot still is the newest.
        known = 0 if self._newest is None or self._is_behind() else self._newest.number
        begun = await self._snapshots.begin_save(known, applied)
        if begun.outcome != BUSY:
            self._note(begun.newest)
        return begun

    def _is_behind(self) -> bool:
        """Whether the newest snapshot is ahead in some partition, which is then asked for progress."""
        reader = self._progress.reader
        if self._newest is None or reader is None:
            return False
        ends = enumerate(self._progress.positions_of(self._newest.positions))
        return not all([reader.has_reached(*end) for end in ends])  # noqa: C419  asks all

    def _note(self, newest: SnapshotHead | None, *, is_own: bool = False) -> None:
        before, self._newest = self._newest, newest
        if newest is None:
            return
        runtime, progress, schedule = self._runtime, self._progress, self.schedule
        schedule.is_changed = not covers(newest.positions, progress.applied_positions())
        if before is None or before.token != newest.token or not schedule.is_changed:
            count = min(newest.messages, progress.count) if schedule.is_changed else progress.count
            # A node whose clock is ahead would otherwise save again at once.
            age_ms = 0 if is_own else runtime.now_us() / 1000 - newest.saved_ms
            schedule.note_snapshot(count, runtime.monotonic_ms(), age_ms)

    async def _wait_for_turn(self, begin: Callable[[], Awaitable[SaveBegun]]) -> SaveBegun:
        clock, pause_ms = self._runtime.monotonic_ms, 50.0
        give_up_ms = clock() + OTHER_SAVE_MS
        while (begun := await begin()).outcome == BUSY:
            if clock() >= give_up_ms:
                raise Conflict(
                    f"{self._state!r}: the node {begun.saver!r} has been saving for an hour; see "
                    "`woodpecker replica describe`, and stop that node if it is stuck"
                )
            await self._runtime.sleep_ms(pause_ms)
            pause_ms = min(2 * pause_ms, ASK_AGAIN_MS)
        return begun

    async def _overtake(self, head: SnapshotHead) -> None:
        """Wait until a snapshot of this state could be listed after another node's."""
        try:
            async with asyncio.timeout(self._progress.layout.timeout_s):
                await self._state.reach(head.positions)
        except TimeoutError:
            raise Unavailable(
                f"{self._state!r} is behind the newest snapshot in some partition; try again later"
            ) from None

    async def _save(self, lease: SaveBegun) -> SnapshotHead | None:
        """Return the listed snapshot, or None if this attempt has to give way."""
        ended = await self._save_once(lease)
        if ended is None:
            return None
        head = ended.newest
        # [C1423] No message may arrive that would make the next snapshot due.
        for _ in range(ended.repeats):
            lease = await self._begin(())
            if lease.outcome != GRANTED or (ended := await self._save_once(lease)) is None:
                break
            head = ended.newest
        return head

    async def _save_once(self, lease: SaveBegun) -> SaveEnded | None:
        snapshots, clock = self._snapshots, self._runtime.monotonic_ms
        try:
            async with snapshots.transfer.draft(self._form) as draft:
                began_ms, newest = clock(), lease.newest
                filled = await self._state.fill(draft, newest.positions if newest else ())
                if filled is None:
                    return None
                # [C1184] A ``save`` that blocks the event loop also stops the renewals.
                if clock() - began_ms > LEASE_MS / 2:
                    known = newest.number if newest else 0
                    lease = await self._wait_for_turn(lambda: snapshots.begin_save(known, ()))
                    if lease.outcome != GRANTED:
                        self._note(lease.newest)
                        return None
                ended = await snapshots.store(lease, draft, *filled)
        finally:
            await snapshots.abort_save()
        is_listed = ended.outcome == LISTED
        if not is_listed and _token(ended.newest) == _token(newest):
            raise Conflict(f"{self._state!r}: its snapshot was not listed: {ended.problem}")
        self._note(ended.newest, is_own=is_listed)
        return ended if is_listed else None


def _token(head: SnapshotHead | None) -> str:
    return "" if head is None else head.token
