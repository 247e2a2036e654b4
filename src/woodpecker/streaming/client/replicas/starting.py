"""Finds the state from which a replica follows its channel: its own, a snapshot's, or none.

[C1183] Only a state that is known to be empty gets the channel from its start. One that was
resumed, or into which a load has begun, is continued where it stands or replaced by a snapshot.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest, OutOfRange, Unavailable
from woodpecker.log.read.retry_budget import PATIENCE_MS, RetryBudget
from woodpecker.log.replicas.replica_base import StateFunctions
from woodpecker.log.replicas.snapshot_checks import ADVICE
from woodpecker.log.replicas.transfer import Fetched
from woodpecker.log.rules.channel_snapshots import covers
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.client.connection.failures import ForeignPosition, without_advice
from woodpecker.streaming.client.replicas.options import ReplicaOptions, parse_resume, parse_until
from woodpecker.streaming.client.replicas.ordered_reader import NOWHERE
from woodpecker.streaming.client.replicas.progress import (
    ReplicaProgress,
    SnapshotPositions,
    snapshot_position_of,
)
from woodpecker.streaming.client.replicas.snapshots import Snapshots
from woodpecker.streaming.core.bookmarks import Bookmark
from woodpecker.streaming.core.mirror.source import WITHOUT_CUTS
from woodpecker.streaming.core.read.replica_order import End
from woodpecker.streaming.core.replicas.records import FILES, SnapshotHead
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import ReadPoint
from woodpecker.streaming.requests.holds import Fit
from woodpecker.streaming.requests.replicas import SnapshotFault

NEWER_SNAPSHOT_POLL_MS = 1_000.0
ARGUMENT_ADVICE = (
    "pass what they need, or run the program that saved them. If they hold another kind of state, "
    "give this one its own name="
)

_log = logging.getLogger("woodpecker.replica")


class Loaded(Protocol):
    """What ``Starter`` needs of a replica."""

    async def load(self, named: str, fetched: Fetched, then: Callable[[], None]) -> bool:
        """Replace the state and call ``then`` in one step, or return False if the user's code raises."""

    def check_loaded(self) -> None:
        """Raise if a load has begun, and none has succeeded."""

    def begin(self, own: SnapshotHead | None, *, is_from_elsewhere: bool) -> None:
        """Note that the reader has begun, perhaps at a snapshot of the replica's own name."""


class Gap(NamedTuple):
    """Why the channel cannot continue a state that is not empty.

    ``floor`` is what a snapshot must have to replace it [C884].
    """

    error: OutOfRange
    floor: SnapshotPositions = ()


class Starter:
    """Begins the reader of one replica, at first and after each gap."""

    def __init__(
        self,
        runtime: Runtime,
        progress: ReplicaProgress,
        snapshots: Snapshots,
        options: ReplicaOptions,
        functions: StateFunctions,
        state: Loaded,
    ) -> None:
        self._runtime = runtime
        self._progress = progress
        self._snapshots = snapshots
        self._options = options
        self._functions = functions
        self._state = state
        self._resume = parse_resume(options, functions)
        self._until = (
            None if options.until is None else parse_until(options.until, runtime.now_us())
        )
        self._until_positions: SnapshotPositions = ()
        self._ends: list[End] | None = None
        self._began_at: SnapshotPositions = ()
        self._reloaded: str | None = None  # the token of the snapshot that closed the last gap
        self._skip: dict[str, list[int]] = {}  # by name
        self._faults: dict[str, bool] = {}  # whether each is damage
        self._lacks_argument = False  # a snapshot was passed over that another call could load

    async def start(self) -> None:
        """Begin for the first time."""
        await self._progress.read_points()
        if (
            WITHOUT_CUTS in self._progress.layout.first.attributes
            and not self._options.accept_growth
        ):
            raise InvalidRequest(
                f"{self._state!r} could apply a key's messages out of order, because a mirror has "
                "copied the channel, but not where partitions were added to it. Restore the channel "
                "from a backup of its source, or pass accept_growth=True if that order does not matter"
            )
        if isinstance(self._until, Bookmark):
            self._until_positions = await self._positions_in(self._until, "until")
            ends = self._progress.positions_of(self._until_positions)
            await self._progress.check_history(enumerate(ends))
        await self._patiently(PATIENCE_MS, None)

    async def restart(self, error: OutOfRange) -> None:
        """Begin again after the reader has ended with an error."""
        await self._patiently(None, error)

    async def check_history(self) -> None:
        """Raise OutOfRange if compaction may have changed what led up to ``until`` [C1185]."""
        began_at = dict(enumerate(self._progress.positions_of(self._began_at)))
        positions, points = self._progress.positions, await self._progress.read_points()
        reached, has_moved = (
            zip(positions, points, strict=False),
            _has_moved_keys(positions, points),
        )
        for number, ((position, point), end) in enumerate(
            zip(reached, self._ends or (), strict=False)
        ):
            if began_at.get(number, NOWHERE) < end.position and (
                position < (point.clean_end or NOWHERE)
                or (has_moved and _reads_before_cut(began_at.get(number, NOWHERE), point))
            ):
                raise OutOfRange(
                    f"{self._state!r} cannot rebuild the state of until={self._options.until!r}, "
                    "because compaction may have removed values that were replaced since. Discard "
                    "this state, and choose a later time. Compaction(min_lag_ms=...) keeps history"
                )

    async def _patiently(self, patience_ms: int | None, error: OutOfRange | None) -> None:
        retries = RetryBudget(self._runtime, repr(self._state), patience_ms)
        self._skip, self._faults, self._lacks_argument, gap = {}, {}, False, None
        self._snapshots.passed_over.clear()
        while True:
            try:
                points = await self._progress.read_points()
                if error is None:
                    for name in filter(None, (self._snapshots.ref.name, self._options.seed)):
                        await self._snapshots.adopt(name, points[0].created_tick)
                if gap is None and (error is not None or self._resume is not None):
                    gap = await (
                        self._try_own(points, error) if error else self._try_resume(points)
                    )
                    if gap is None:
                        return None
                return await self._replace(points, gap)
            except Unavailable as away:
                await retries.back_off(away)

    def _begin(
        self,
        saved: SnapshotPositions,
        count: int,
        points: Sequence[ReadPoint],
        head: SnapshotHead | None,
    ) -> None:
        if isinstance(self._until, Bookmark):
            self._ends = [End(end) for end in self._progress.positions_of(self._until_positions)]
        elif self._until is not None:
            self._ends = [End(point.position.before(), self._until) for point in points]
        self._progress.begin_at(
            saved, count, points, self._ends,
            skipped=self._options.skip_barriers, accepts_growth=self._options.accept_growth,
        )  # fmt: skip
        own = head if head and head.replica == self._snapshots.ref.name else None
        self._began_at = saved
        self._state.begin(own, is_from_elsewhere=own is None and bool(saved))

    # --- continuing a state ---

    async def _positions_in(self, bookmark: Bookmark, option: str) -> SnapshotPositions:
        layout = self._progress.layout
        found = {
            (at.partition or 0) - layout.first_number: snapshot_position_of(at, tombstones)
            for at, tombstones in zip(bookmark.positions, bookmark.tombstones, strict=True)
        }
        # The bookmark of a whole channel also says where one of its partitions ends.
        if option == "until" and not layout.is_whole and 0 in found:
            return [found[0]]
        if sorted(found) != [*range(len(found) if layout.is_whole else 1)]:
            raise InvalidRequest(
                f"{self._state!r}: {option}= is the bookmark of a replica that follows other "
                "partitions. Give that of a replica with the same ones"
            )
        return [*found.values()]

    async def _try_resume(self, points: Sequence[ReadPoint]) -> Gap | None:
        assert self._resume is not None
        if self._resume.ahead:
            raise InvalidRequest(
                f"{self._state!r}: resume= is a replica.bookmark that was taken while apply or load "
                "ran or after it failed, so the state may or may not have its next messages. "
                "Start with an empty state, and let apply store messages.bookmark together with its changes"
            )
        saved = await self._positions_in(self._resume, "resume")
        error = self._progress.gap_in(await self._progress.verdicts(saved))
        if isinstance(error, ForeignPosition):
            # A snapshot would overwrite a state that may be the only copy of something else.
            raise InvalidRequest(
                f"{self._state!r}: resume= is the bookmark of another channel, or of a deleted one "
                "with this name. Open that channel, or empty your state and pass resume=None"
            )
        if error is None and len(saved) > len(points):
            text = (
                f"it has {len(saved)} partitions, and the channel was restored with {len(points)}"
            )
            error = OutOfRange(text)
        if error is not None:
            return Gap(OutOfRange(f"resume=: {without_advice(error)}", earliest=error.earliest))
        self._begin(saved, self._resume.messages, points, None)
        return None

    async def _try_own(self, points: Sequence[ReadPoint], error: OutOfRange) -> Gap | None:
        """Continue a running replica's state if a restore has cut off none of its messages."""
        progress = self._progress
        saved, applied = progress.snapshot_positions(), progress.applied_positions()
        now, before = await progress.verdicts(saved), await progress.verdicts(applied)
        if all(verdict.is_in_history for verdict in now):
            return Gap(error, applied)
        self._reloaded = None
        if not all(verdict.is_in_history for verdict in before):
            return Gap(error)
        if any(Fit.CONTINUES not in (a.fit, b.fit) for a, b in zip(now, before, strict=False)):
            return Gap(error, applied)
        kept = [
            saved_at if verdict.fit is Fit.CONTINUES else earlier
            for saved_at, earlier, verdict in zip(saved, applied, now, strict=False)
        ]
        self._begin(kept, progress.count, points, None)
        return None

    # --- loading a snapshot ---

    async def _replace(self, points: Sequence[ReadPoint], gap: Gap | None) -> None:
        """Load the newest snapshot that can be used. Without a gap, the state is empty so far."""
        functions = self._functions
        listed: int | None = 0
        if functions.load is not None or functions.restore is not None:
            if gap is not None:
                _log.warning(
                    "%r loads a snapshot again: %s", self._state, without_advice(gap.error)
                )
            listed = await self._load_newest(self._snapshots.ref.name, points, gap)
            if listed == 0 and self._options.seed is not None:
                listed = await self._load_newest(self._options.seed, points, gap)
        if listed is None:
            return
        self._state.check_loaded()
        error = gap.error if gap else self._progress.gap_in(await self._progress.verdicts(()))
        if error is not None:
            raise self._lost(error, listed, is_empty=gap is None) from error
        self._warn_of_faults()
        self._begin((), 0, points, None)

    async def _load_newest(
        self, name: str, points: Sequence[ReadPoint], gap: Gap | None
    ) -> int | None:
        """Return None once one of a name's snapshots is loaded, or else how many it has."""
        until_us = self._until if isinstance(self._until, int) else 0
        skip = self._skip.setdefault(name, [])
        give_up_ms = self._runtime.monotonic_ms() + PATIENCE_MS
        while True:
            begun = await self._snapshots.begin_load(name, [*skip], until_us, self._until_positions)
            for fault in begun.faults:
                self._note_fault(name, fault)
            if (head := begun.head) is None:
                return begun.listed
            if gap is not None and not covers(head.positions, gap.floor):
                await self._wait_for_newer(gap, give_up_ms)
                continue
            if gap is not None and head.token == self._reloaded:
                raise gap.error
            if await self._load(head, points):
                self._reloaded = None if gap is None else head.token
                self._warn_of_faults()
                return None
            skip.append(head.number)
            self._snapshots.passed_over.add(head.token)

    async def _wait_for_newer(self, gap: Gap, give_up_ms: float) -> None:
        self._state.check_loaded()
        if self._runtime.monotonic_ms() >= give_up_ms:
            raise OutOfRange(
                f"{self._state!r} cannot go on ({without_advice(gap.error)}), and the newest "
                "snapshot would take it back in another partition: open a new replica with an "
                "empty state",
                earliest=gap.error.earliest,
            ) from gap.error
        await self._runtime.sleep_ms(NEWER_SNAPSHOT_POLL_MS)

    async def _load(self, head: SnapshotHead, points: Sequence[ReadPoint]) -> bool:
        functions, named = self._functions, _named(head.replica, head.number)
        problem = self._snapshots.why_unreadable(head)
        if head.form == FILES and functions.restore is None:
            problem = "was made by checkpoint=, so it needs restore="
        elif head.form != FILES and functions.load is None:
            problem = problem or "was made by save=, so it needs load="
        if problem is not None:
            self._faults[f"{named} {problem}"] = False
            self._lacks_argument = True
            return False
        if len(head.positions) > len(points):
            # The channel has grown since. The state needs all tombstones of those partitions anyway.
            await self._progress.read_points()
        then = partial(self._begin, head.positions, head.messages, points, head)
        try:
            async with self._snapshots.fetch(head, named, streams=functions.loads_in_thread) as got:
                self._progress.expect_load(head.positions)
                return await self._state.load(named, got, then)
        except StaleMetadata:
            raise
        except Corrupt as error:
            self._faults[f"{named} is damaged ({error})"] = True
            await self._snapshots.report_damage(head, str(error))
            return False

    # --- explaining ---

    def _note_fault(self, name: str, fault: SnapshotFault) -> None:
        verb = "is damaged" if fault.is_damage else "does not fit the channel"
        self._faults[f"{_named(name, fault.number)} {verb} ({fault.problem})"] = fault.is_damage

    def _warn_of_faults(self) -> None:
        for fault in self._faults:
            _log.warning("%r: %s; it starts from an earlier state instead", self._state, fault)

    def _lost(self, error: OutOfRange, listed: int, *, is_empty: bool) -> Corrupt | OutOfRange:
        """Return the error for a state that neither a snapshot nor the channel can provide."""
        functions, options, why = self._functions, self._options, without_advice(error)
        if functions.load is None and functions.restore is None:
            text = f"{self._state!r} needs load= or restore=, and snapshots, to go on: {why}"
        elif self._faults:
            advice = ARGUMENT_ADVICE if self._lacks_argument else ADVICE
            text = f"{self._state!r} cannot start: {'; '.join([why, *self._faults])}: {advice}"
        elif listed:
            text = (
                f"{self._state!r} cannot start: {why}, and all its snapshots are newer than "
                f"until={options.until!r}. Choose a later one; keep_history_s= keeps more history"
            )
        else:
            names = " nor ".join(repr(name) for name in self._skip)
            text = f"{self._state!r} cannot start: {why}, and no snapshot has the name {names}"
            if is_empty:
                text += (
                    ". A new replica of a trimmed channel must start from another one's snapshot: "
                    "pass that name as seed=. `woodpecker replica list` shows the names"
                )
            if not self._progress.layout.is_whole:
                text += (
                    ". Note that only replicas of the same partition share snapshots, so this one "
                    "cannot use those of the whole channel"
                )
        if not is_empty:
            text += ". If the channel still has its first messages, start with an empty state"
        if any(self._faults.values()):
            return Corrupt(text, where=repr(self._state))
        return OutOfRange(text, earliest=error.earliest)


def _named(replica: str, number: int) -> str:
    return f"snapshot {number} of replica {replica!r}"


def _has_moved_keys(positions: Sequence[Position], points: Sequence[ReadPoint]) -> bool:
    """Whether a tombstone beyond the positions may have removed another partition's value [C1425]."""
    for number, point in enumerate(points):
        if point.erased_end is None or not point.cuts:
            continue
        seq = positions[number].seq if number < len(positions) else 0
        if len(points) < point.cuts[-1].count:
            return True  # the replica of one partition cannot see how far the others are compacted
        if max(seq, point.cuts[0].seq) < (point.clean_end or NOWHERE).seq:
            return True
    return False


def _reads_before_cut(start: Position, point: ReadPoint) -> bool:
    """Whether a read from this position needs messages that precede a partition's last cut."""
    return any(cut.offset and start.seq < cut.seq for cut in point.cuts)
