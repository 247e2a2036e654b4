"""The replica of a channel as users see it: it applies, waits and saves."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cached_property, partial
from reprlib import repr as brief
from typing import Self

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.errors import Conflict, InvalidRequest, OutOfRange, Unavailable
from woodpecker.log.handle import Log, snapshot_log_of
from woodpecker.log.read.retry_budget import PATIENCE_MS, RetryBudget
from woodpecker.log.replicas.local_files import SnapshotFile
from woodpecker.log.replicas.replica_base import (
    BaseReplica,
    StateFunctions,
    check_counts,
    why_no_writing,
)
from woodpecker.log.rules.channel_snapshots import NOTHING, Head, Owner, SnapshotPosition, covers
from woodpecker.streaming.client.connection.failures import without_advice
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE, Layout, origin_of
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.read.catching_up import may_be_cut_off
from woodpecker.streaming.client.replicas.message_list import MessageList, describe_list
from woodpecker.streaming.client.replicas.ordered_reader import NOWHERE, OrderedReader
from woodpecker.streaming.client.replicas.snapshots import (
    ChannelCheck,
    Run,
    Snapshots,
    Survey,
    needless_tombstones,
    position_of,
    run_here,
    snapshot_position,
)
from woodpecker.streaming.client.replicas.transacting import Decide, State, Transactor
from woodpecker.streaming.client.write.conditions import Reads
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.backup.history import LEAST_TERM_JUMP
from woodpecker.streaming.core.bookmarks import bookmark_of, positions_in
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests import ReadPoint

SAVE_TRIES = 8
NEWER_SNAPSHOT_POLL_MS = 1_000.0

ApplyList = Callable[[MessageList], object]
Written = Position | str | Sequence[Position] | Mapping[str, Position]

_log = logging.getLogger("woodpecker.replica")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaOptions:
    """The arguments of ``Channel.replica`` other than its functions. ``run`` is for ``snapshots``."""

    snapshots: Log | None
    snapshot_every: int | None
    keep_snapshots: int
    name: str | None
    trim: bool
    skip_barriers: Collection[int]
    accept_growth: bool = False
    run: Run = run_here

    def check(self, functions: StateFunctions) -> None:
        """Raise InvalidRequest if an argument is invalid, or would have no effect."""
        check_counts(self.snapshot_every, self.keep_snapshots, "messages")
        if self.snapshots is not None and not isinstance(self.snapshots, Log):
            raise InvalidRequest(
                f"snapshots={self.snapshots!r}: give a log, as create_log of woodpecker.connect returns it"
            )
        if (self.snapshots is None) != (functions.load is None):
            raise InvalidRequest("load= and snapshots=, which is the log for them, need each other")
        if type(self.trim) is not bool:
            raise InvalidRequest(f"trim={self.trim!r}: use True or False")
        if type(self.accept_growth) is not bool:
            raise InvalidRequest(f"accept_growth={self.accept_growth!r}: use True or False")
        ids = self.skip_barriers
        is_list = isinstance(ids, list | tuple | set | frozenset)
        if not is_list or any(type(broadcast_id) is not int for broadcast_id in ids):
            raise InvalidRequest(
                f"skip_barriers={ids!r}: give a list of the ids that an error named"
            )


class ChannelReplica(BaseReplica):
    """Your state, kept in step with a channel, as returned by ``Channel.replica``.

    It applies new messages in the background until it is closed. It keeps trying while the service
    is unreachable. It ends if ``apply`` or ``load`` raises, if the channel is deleted or damaged, or
    if a barrier lacks a copy. Every method then raises that error, and so does ``close`` if no other
    method has raised it yet.

    Any number of tasks of one event loop may share it. It is not thread-safe.
    """

    def __init__(
        self,
        env: Environment,
        lanes: Lanes,
        layout: Layout,
        functions: StateFunctions,
        options: ReplicaOptions,
    ) -> None:
        options.check(functions)
        first = layout.first
        self._channel = f"{first.name}:0" if layout.is_first_alone else first.name
        super().__init__(env.runtime, f"channel {self._channel!r}", options.name, functions)
        self._env = env
        self._lanes = lanes
        self._layout = layout
        self._options = options
        self._log = None if options.snapshots is None else snapshot_log_of(options.snapshots)
        self._read_points = partial(SharedQuestions(env.runtime, self._ask_read_points), None)
        self._leaders = ChannelCheck(lanes, layout, self._read_points)
        self._snapshots: Snapshots | None = None
        self._reader: OrderedReader | None = None  # None while the state is being replaced
        self._positions: list[Position] = []
        self._created_ticks: list[int] = []
        self._changed_at: dict[int, Position] = {}  # behind the last applied message, by partition
        self._tombstones: Sequence[tuple[int, int]] = ()  # see ``SnapshotPosition.tombstones_end``
        self._count = self._saved_count = 0  # of the messages in the state
        self._last_seen: Head | None = None  # the newest snapshot at the last look
        self._fresh_ms = -math.inf  # when the last completed ``catch_up`` began
        if options.snapshot_every is not None or options.trim:
            self._check_can_save()

    def __repr__(self) -> str:
        return f"<Replica {self._name!r} of {self._subject}>"

    @property
    def positions(self) -> list[Position]:
        """A position for each partition. The state contains all messages below them."""
        return [position.of(self._origin(at)) for at, position in enumerate(self._positions)]

    @property
    def bookmark(self) -> str:
        """A string for the state's place in all partitions, which every replica of the channel accepts."""
        return self._bookmark_at(self._positions, {}, self._tombstones, self._count)

    async def open(self) -> Self:
        """Internal: load the newest snapshot, and apply the messages up to the end."""
        try:
            await self._start(PATIENCE_MS, None)
            if self._snapshots is not None and self._why_no_saving() is None:
                await self._snapshots.hold(trims=self._options.trim)
            self._following = self._runtime.spawn(self._run(), f"replica of {self._subject}")
            await self.catch_up()
        except BaseException:
            await self._stop()
            raise
        self._has_opened = True
        return self

    async def wait_for(self, position: Written, *, timeout_s: float | None = None) -> None:
        """Wait until a write has been applied, or until the state is as new as a bookmark.

        Args:
            position: What a producer, a commit or a broadcast has returned: the position of a
                message in any partition, or several of them. Or a bookmark of any replica.
            timeout_s: How long to wait. By default there is no limit.
        Raises:
            TimeoutError: ``timeout_s`` has passed. The replica stays usable.
            InvalidRequest: It belongs to another channel, or does not name its partition.
            OutOfRange: A restore has cut it off.
        """
        ends = self._ends_of(position)
        _check_seconds("timeout_s", timeout_s)
        self._check()
        async with asyncio.timeout(timeout_s):
            points: dict[int, Position] = {}
            for end in ends:
                number = await self._layout.index_of(end)
                await self._check_position(number, end)
                points[number] = max(end, points.get(number, end))
            await self._reach(points, "wait_for")

    def _ends_of(self, written: Written) -> list[Position]:
        layout = self._layout
        if isinstance(written, str):
            ends = positions_in(written)
            own = [end for end in ends if layout.is_whole or end.partition == layout.first_number]
            return own or ends
        found: Sequence[object]
        if isinstance(written, Mapping):
            # A broadcast may have gone to other channels too.
            first = layout.first.name
            found = [
                position
                for name, position in written.items()
                if (str(name).partition(":")[0] if layout.is_whole else name) == first
            ]
            if not found:
                raise InvalidRequest(f"{self!r}: that broadcast was not written to its channel")
        else:
            found = written if isinstance(written, list | tuple) else [written]
        ends = [position.after() for position in found if isinstance(position, Position)]
        if len(ends) < len(found):
            raise InvalidRequest(
                "wait_for needs the position of a message, a list of them, the result of a "
                f"broadcast or a bookmark, not {brief(written)}"
            )
        return ends

    async def catch_up(
        self, *, max_age_s: float | None = None, timeout_s: float | None = None
    ) -> None:
        """Wait until every message that was acknowledged before this call has been applied.

        Concurrent calls share their requests. An open Kafka transaction, or a barrier that has not
        reached all its partitions yet, delays the call if such messages lie behind it.

        Args:
            max_age_s: Return at once if a call that began at most this long ago has completed.
            timeout_s: How long to wait. By default there is no limit.
        Raises:
            TimeoutError: ``timeout_s`` has passed. The replica stays usable.
            Unavailable: A leader or the coordinator did not answer within the client's ``timeout_s``.
        """
        _check_seconds("max_age_s", max_age_s)
        _check_seconds("timeout_s", timeout_s)
        self._check()
        self._check_caller("catch_up")
        began_ms = self._runtime.monotonic_ms()
        if max_age_s is not None and began_ms - self._fresh_ms < max_age_s * 1000:
            return
        async with asyncio.timeout(timeout_s):
            points = await self._read_points()
            await self._reach({at: point.position for at, point in enumerate(points)}, "catch_up")
        self._fresh_ms = max(self._fresh_ms, began_ms)

    async def transact(
        self, producer: Producer, keys: Reads, function: Decide, *, timeout_s: float | None = None
    ) -> list[Position]:
        """Write what ``function`` returns, unless its keys have changed. Then run it again.

        The function takes no arguments, reads your state, and returns a ``Message``, a list of them,
        or None. It may run several times, so it must change nothing. No message is applied while it
        runs. If it raises or returns nothing, that result holds for a state with all messages that
        were acknowledged before this call. Calls with a common key take turns.

        Args:
            producer: An open producer of this replica's channel or partition.
            keys: The keys that the function reads, or ``"all"``. Those that it writes are checked
                too. All must belong to one partition.
            timeout_s: How long the call may take. By default, it gives up only if its attempts have
                conflicted for the client's ``timeout_s``.
        Returns:
            The positions of the messages, once they have been applied.
        Raises:
            OutcomeUnknown: The messages may have been written, as after a cancellation, or they
                were written but not applied. Other errors of the write are those of ``send_many``.
            TimeoutError, Conflict: The time has passed, and nothing was written.
        """
        _check_seconds("timeout_s", timeout_s)
        self._check()
        self._check_caller("transact")
        return await self._transactor.run(producer, keys, function, timeout_s)

    @cached_property
    def _transactor(self) -> Transactor:
        def version() -> object:
            return self._reader, self._count

        state = State(self._functions, self._at_rest, version, self.wait_for, self.catch_up)
        return Transactor(self._runtime, self._layout, state)

    @asynccontextmanager
    async def _at_rest(self) -> AsyncIterator[str]:
        while True:
            async with self._state_lock:
                self._check()
                if not self._is_torn:
                    yield self.bookmark
                    return
            # A snapshot has failed to load, and an older one is next.
            await self._moved.wait()

    async def snapshot(self) -> list[Position]:
        """Save the state, and release the messages and snapshots that are no longer needed.

        No message is applied while ``save`` runs. Nothing is saved if an intact snapshot is as new
        already. If the call fails or is cancelled, the earlier snapshots stay valid and the replica
        stays usable.

        Returns:
            The positions of the newest snapshot.
        Raises:
            InvalidRequest: There is no ``save``, the log's client is read-only, a permission is
                missing, or one of the replica's own functions made the call.
            NotWritten: The snapshot would leave too little room on the disk of its log.
            Unavailable, OutcomeUnknown, Conflict: The store or the service did not answer, or other
                replicas kept saving first. It is safe to repeat the call.
        """
        self._check()
        self._check_caller("snapshot")
        self._check_can_save()
        async with self._saving_lock:
            head = await self._save_now()
            await self._release(head)
        return self._positions_of(head)

    async def _stop(self) -> None:
        await super()._stop()
        await self._stop_reading()

    @property
    def _is_client_closed(self) -> bool:
        return self._lanes.is_closed

    def _origin(self, number: int) -> PartitionId:
        known = self._created_ticks
        tick = known[number] if number < len(known) else 0
        if not tick and self._reader is not None and number < len(self._positions):
            tick = self._reader.created_tick(number)
        return replace(origin_of(self._layout.partitions[number]), created_tick=tick)

    def _bookmark_at(
        self,
        positions: Sequence[Position],
        moves: Mapping[int, Position],
        tombstones: Sequence[tuple[int, int]],
        count: int,
    ) -> str:
        ends = (
            max(old, moves.get(at, old)).of(self._origin(at)) for at, old in enumerate(positions)
        )
        return bookmark_of(ends, tombstones, count)

    def _positions_of(self, head: Head) -> list[Position]:
        return [
            position_of(place, at + self._layout.first_number)
            for at, place in enumerate(head.places)
        ]

    # --- waiting ---

    async def _check_position(self, number: int, position: Position) -> None:
        """Ask the leader about a position that may be of another channel, or cut off by a restore."""
        origin, own = position.origin or self._origin(number), self._origin(number)
        term = self._positions[number].term if number < len(self._positions) else 0
        if (
            origin.vcid not in (0, own.vcid)
            or origin.created_tick not in (0, own.created_tick)
            or (position.term and abs(position.term - term) >= LEAST_TERM_JUMP)
        ):
            await self._leaders.check_position(number, position)

    async def _ask_read_points(self, _: None) -> list[ReadPoint]:
        """Ask the coordinator for added partitions, and the known leaders at the same time."""
        layout = self._layout
        ask = partial(in_pool, layout.read_point, most=REFRESHES_AT_ONCE)
        points: list[ReadPoint] = []

        async def ask_leaders() -> None:
            points.extend(await ask(layout.partitions))

        await together(lambda work: work(), (ask_leaders, layout.confirmed))
        while len(points) < len(layout.partitions):
            points += await ask(layout.partitions[len(points) :])
        self._created_ticks += [point.created_tick for point in points[len(self._created_ticks) :]]
        return points

    async def _reach(self, points: dict[int, Position], method: str) -> None:
        """Wait until all below the points is applied, also if a snapshot is loaded meanwhile."""
        confirmed: set[tuple[OrderedReader, int]] = set()
        while True:
            self._check()
            reader = self._reader
            # Every partition that is behind is asked for its progress.
            if reader is not None and all([reader.has_reached(*pair) for pair in points.items()]):  # noqa: C419  asks all
                doubted = {
                    (reader, number)
                    for number, point in points.items()
                    if may_be_cut_off(reader.positions[number], point)
                }
                if doubted <= confirmed:
                    return
                self._check_caller(method)
                await self._confirm(reader, [number for _, number in doubted - confirmed])
                confirmed |= doubted
            else:
                self._check_caller(method)
                await self._moved.wait()

    async def _confirm(self, reader: OrderedReader, numbers: Sequence[int]) -> None:
        """Return once the leaders have accepted a reader's positions, or it is replaced [C880]."""

        async def ask(number: int) -> None:
            await self._leaders.try_start(self._layout.partitions[number], reader.positions[number])

        try:
            await in_pool(ask, sorted(numbers), REFRESHES_AT_ONCE)
        except OutOfRange as gap:
            reader.fail(gap)
            while self._reader is reader:
                self._check()
                await self._moved.wait()

    # --- following ---

    async def _keep_up(self) -> None:
        try:
            loaded = None
            while True:
                gap = await self._follow()
                await self._stop_reading()
                if self._snapshots is not None:
                    _log.warning("%r loads a snapshot again: %s", self, without_advice(gap))
                before, loaded = loaded, await self._start(None, gap)
                if loaded == before:
                    raise gap
        finally:
            await self._stop_reading()

    async def _follow(self) -> OutOfRange:
        """Apply messages until the channel cannot continue the state, and return why."""
        reader, every = self._reader, self._options.snapshot_every
        assert reader is not None
        while True:
            try:
                step = await reader.next()
            except OutOfRange as gap:
                return gap
            assert step is not None
            if count := len(step.messages):
                # A list of one partition may be followed by a stretch without messages.
                last = step.messages[-1].position.after()
                ends = step.moves if len(step.moves) > 1 else dict.fromkeys(step.moves, last)
                after = [*self._positions], step.moves, self._tombstones, self._count + count
                messages = MessageList.ending_at(step.messages, partial(self._bookmark_at, *after))
                async with self._state_lock:
                    await self._change_state(partial(self._apply, messages, step.messages))
                self._count += count
                self._changed_at.update(ends)
                if every is not None and self._count - self._saved_count >= every:
                    self._start_saving(partial(self._save_if_due, every))
            reader.finish(step)
            self._wake()

    async def _apply(self, messages: MessageList, given: list[Message]) -> None:
        """Call ``apply``, which may change its list, but not ``given``."""
        try:
            await self._functions.apply_all((messages,))
        except Exception as error:
            error.add_note(f"{self!r} was applying {describe_list(given, error)}")
            raise

    async def _stop_reading(self) -> None:
        reader, self._reader, self._fresh_ms = self._reader, None, -math.inf
        if reader is not None:
            await reader.close()

    async def _start(self, patience_ms: int | None, gap: OutOfRange | None) -> Head | None:
        """Load the newest valid snapshot if there is one, and read on from there.

        Args:
            gap: why the present state cannot be continued, or None if it is still empty.
        """
        file = SnapshotFile()
        try:
            head, points = await self._find_patiently(file, gap, patience_ms)
            async with self._state_lock:
                if head is not None:
                    await self._change_state(partial(self._call_load, file))
                self._begin_at(head, points)
        finally:
            file.discard()
        self._wake()
        return head

    async def _find_patiently(
        self, file: SnapshotFile, gap: OutOfRange | None, patience_ms: int | None
    ) -> tuple[Head | None, list[ReadPoint]]:
        retries = RetryBudget(self._runtime, repr(self), patience_ms)
        while True:
            try:
                points = await self._read_points()
                head = await self._find_start(points, file, gap)
                if head is None or gap is None or not await self._would_go_back(head):
                    return head, points
                await self._wait_for_newer(head, gap)
            except Unavailable as error:
                await retries.back_off(error)

    def _applied(self) -> list[SnapshotPosition]:
        """Return where the last applied message of each partition ends."""
        changed = [self._changed_at.get(at, NOWHERE) for at in range(len(self._positions))]
        return [SnapshotPosition(position.seq, position.index) for position in changed]

    async def _would_go_back(self, head: Head) -> bool:
        """Whether a snapshot lacks applied messages, all of which are still valid [C884]."""
        if covers(head.places, self._applied()):
            return False
        changed = [change for change in self._changed_at.items() if change[1] != NOWHERE]
        try:
            await in_pool(
                lambda change: self._leaders.check_position(*change), changed, REFRESHES_AT_ONCE
            )
        except OutOfRange:
            return False
        return True

    async def _wait_for_newer(self, head: Head, gap: OutOfRange) -> None:
        """Wait until a snapshot is listed that has all of the state. Raises: OutOfRange."""
        assert self._snapshots is not None
        until_ms = self._runtime.monotonic_ms() + PATIENCE_MS
        while self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(NEWER_SNAPSHOT_POLL_MS)
            newest = await self._snapshots.newest_unchecked()
            if newest is not None and newest != head and covers(newest.places, self._applied()):
                return
        raise OutOfRange(
            f"{self!r} cannot go on ({without_advice(gap)}), and the newest snapshot would take it "
            "back in another partition: open a new replica with an empty state",
            earliest=gap.earliest,
        ) from gap

    async def _find_start(
        self, points: Sequence[ReadPoint], file: SnapshotFile, gap: OutOfRange | None
    ) -> Head | None:
        if self._snapshots is None and self._log is not None:
            owner = Owner(
                replica=self._name,
                channel=self._channel,
                created_tick=points[0].created_tick,
                is_whole=self._layout.is_whole,
            )
            run = self._options.run
            self._snapshots = Snapshots(self._env, self._leaders, self._log, run, owner)
        if gap is None:
            # This comes first, because whoever trims has listed a snapshot before.
            try:
                await self._leaders.check((), points)
            except OutOfRange as error:
                gap = error
        if self._snapshots is None:
            if gap is None:
                return None
            text = f"{self!r} needs load= and snapshots= to go on: {without_advice(gap)}"
            raise OutOfRange(text, earliest=gap.earliest) from gap
        found = await self._snapshots.find_start(file)
        if found.newest is None and gap is not None:
            raise self._snapshots.lost(found, gap) from gap
        self._snapshots.warn_of(found)
        return found.newest

    def _begin_at(self, head: Head | None, points: Sequence[ReadPoint]) -> None:
        positions = self._positions_of(head) if head else []
        ticks, skipped = self._created_ticks, {*self._options.skip_barriers}
        saved = dict(enumerate(head.places if head else ()))
        self._tombstones = [
            needless_tombstones(saved.get(at, NOTHING), point) for at, point in enumerate(points)
        ]
        self._reader = OrderedReader(
            self._env, self._lanes, self._layout, positions, ticks, self._tombstones,
            self._read_points, skipped, accepts_growth=self._options.accept_growth,
        )  # fmt: skip
        self._positions, self._changed_at = self._reader.positions, dict(enumerate(positions))
        self._count = self._saved_count = head.messages if head else 0
        self._last_seen = head

    # --- saving ---

    def _why_no_saving(self) -> str | None:
        if self._functions.save is None or self._log is None:
            return "a replica needs save=, load= and snapshots= to take snapshots and to trim"
        return why_no_writing(self._log.env)

    def _postpone_saving(self) -> None:
        self._saved_count = self._count

    async def _save_if_due(self, every: int) -> None:
        assert self._snapshots is not None
        async with self._saving_lock:
            # Another replica may have saved one meanwhile.
            newest = await self._snapshots.newest_unchecked()
            if newest is not None and newest != self._last_seen:
                self._last_seen, self._saved_count = newest, min(newest.messages, self._count)
            if self._count - self._saved_count < every:
                return
            found = await self._snapshots.survey()
            if (head := await self._save(found)) is None:
                self._postpone_saving()
            else:
                await self._release(head)

    async def _save_now(self) -> Head:
        """Return a listed snapshot that has all that the state had when the call began."""
        assert self._snapshots is not None
        needed, found = self._applied(), None
        for _ in range(SAVE_TRIES):
            found = await self._snapshots.survey(earlier=found)
            if (newest := found.newest) is not None:
                if covers(newest.places, needed) and not found.faults:
                    return newest
                await self._overtake(newest)
            if (head := await self._save(found)) is not None:
                return head
        raise Conflict(f"{self!r}: other replicas have kept saving first; try again")

    async def _overtake(self, head: Head) -> None:
        """Wait until a snapshot of this state could be listed after another replica's."""
        try:
            async with asyncio.timeout(self._layout.timeout_s):
                await self._reach(dict(enumerate(self._positions_of(head))), "snapshot")
        except TimeoutError:
            raise Unavailable(
                f"{self!r} is behind the newest snapshot in some partition; try again later"
            ) from None

    async def _save(self, found: Survey) -> Head | None:
        assert self._snapshots is not None
        assert self._functions.save is not None
        file = SnapshotFile()
        try:
            async with self._state_lock:
                self._check_whole()
                positions, count = self._positions_now(), self._count
                if found.newest is not None and not covers(positions, found.newest.places):
                    return None
                await self._functions.use_file(self._functions.save, file)
            keep = self._options.keep_snapshots
            return await self._snapshots.store(found, file, positions, count, keep)
        finally:
            file.discard()

    def _positions_now(self) -> tuple[SnapshotPosition, ...]:
        removed = dict(enumerate(self._tombstones))
        return tuple(
            snapshot_position(position, self._origin(at), removed.get(at, (0, 0)))
            for at, position in enumerate(self._positions)
        )

    async def _release(self, newest: Head) -> None:
        assert self._snapshots is not None
        self._last_seen, self._saved_count = newest, min(newest.messages, self._count)
        await self._snapshots.release(self._options.keep_snapshots, trims=self._options.trim)
        self._snapshot_error = None


def _check_seconds(name: str, value: float | None) -> None:
    if value is not None and (type(value) not in (int, float) or not value >= 0):
        raise InvalidRequest(f"{name}={value!r}: give a number of seconds, 0 or more")
