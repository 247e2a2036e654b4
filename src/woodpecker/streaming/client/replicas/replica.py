"""The replica of a channel as users see it: it applies, waits and saves."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import cached_property, partial
from reprlib import repr as brief
from typing import Any, Self

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import InvalidRequest, OutOfRange
from woodpecker.log.handle import environment_of
from woodpecker.log.replicas.replica_base import BaseReplica, StateFunctions, why_no_writing
from woodpecker.log.replicas.transfer import Draft, Fetched
from woodpecker.log.rules.channel_snapshots import covers
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.messages import (
    Message,
    Payload,
    PropertyInput,
    Text,
    as_message,
    item_of,
)
from woodpecker.streaming.client.read.bounds import as_position
from woodpecker.streaming.client.read.catching_up import may_be_cut_off
from woodpecker.streaming.client.replicas.executing import Executor
from woodpecker.streaming.client.replicas.message_list import MessageList, describe_list
from woodpecker.streaming.client.replicas.options import ReplicaOptions
from woodpecker.streaming.client.replicas.ordered_reader import OrderedReader, Step
from woodpecker.streaming.client.replicas.progress import (
    Awaited,
    ReplicaProgress,
    SnapshotPositions,
)
from woodpecker.streaming.client.replicas.reports import Reporter, node_name
from woodpecker.streaming.client.replicas.saving import BUSY_STATE_S, Saver
from woodpecker.streaming.client.replicas.snapshots import Snapshots
from woodpecker.streaming.client.replicas.starting import Starter
from woodpecker.streaming.client.replicas.transacting import (
    Decide,
    State,
    Transactor,
    check_producer,
)
from woodpecker.streaming.client.write.conditions import Reads
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core import position_text
from woodpecker.streaming.core.bookmarks import read_bookmark
from woodpecker.streaming.core.replicas.records import MOST_TEXT_CHARS, SnapshotHead
from woodpecker.streaming.core.values import Boundary, Position
from woodpecker.streaming.requests.replicas import (
    CATCHING_UP,
    CLOSED,
    FAILED,
    FOLLOWING,
    LOADING,
    ReplicaReport,
)

FOLLOWS_WITHIN_MS = 1_000.0  # a node follows once it catches up this fast

ApplyList = Callable[[MessageList], object]
Written = Position | str | Sequence[Position | str] | Mapping[str, Position | str]


class ChannelReplica(BaseReplica):
    """Your state, kept in step with a channel, as returned by ``Channel.replica``.

    It applies new messages in the background until it is closed. It keeps trying while the service
    is unreachable. It ends if ``apply`` raises, if no snapshot can be loaded, if the channel is
    deleted or damaged, or if a barrier lacks a copy. Every method then raises that error, and so
    does ``close`` if no other method has raised it yet.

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
        first, runtime = layout.first, env.runtime
        channel = f"{first.name}:0" if layout.is_first_alone else first.name
        super().__init__(runtime, f"channel {channel!r}", options.name, functions)
        self._env = env
        self._lanes = lanes
        self._layout = layout
        self._options = options
        self._progress = progress = ReplicaProgress(env, lanes, layout, options.name)
        what = f"replica{self._label} of {self._subject}"
        self._snapshots = snapshots = Snapshots(env, layout, self._name, options, what)
        self._parts = parts = _Parts(self)
        self._starter = Starter(runtime, progress, snapshots, options, functions, parts)
        self._saver = Saver(
            runtime,
            progress,
            snapshots,
            options,
            "files" if functions.checkpoint else "stream",
            parts,
        )
        self._reporter = lanes.reporter = lanes.reporter or Reporter(env)
        self._may_save = self._why_no_saving() is None
        self._phase = LOADING
        self._is_finished = False
        self._fresh_ms = -math.inf  # when the last completed ``catch_up`` began
        self._settling: asyncio.Task[None] | None = None
        self._timer: asyncio.Task[None] | None = None
        self._timer_ms = math.inf
        self._executor: Executor | None = None
        if options.for_saving and (reason := self._why_no_saving()):
            raise InvalidRequest(f"{options.for_saving[0]}= cannot be applied: {reason}")

    def __repr__(self) -> str:
        return f"<Replica{self._label} of {self._subject}>"

    @property
    def positions(self) -> list[Boundary]:
        """A boundary for each partition. The state contains all messages below them."""
        return self._progress.boundaries()

    @property
    def bookmark(self) -> str:
        """A string with those boundaries, which every replica of the channel accepts."""
        return self._progress.bookmark()

    @property
    def is_finished(self) -> bool:
        """Whether the channel is finished, and its last message has been applied."""
        return self._is_finished

    async def open(self) -> Self:
        """Internal: load the newest snapshot, and apply the messages up to the end."""
        try:
            await self._snapshots.transfer.open()
            if self._options.name is not None:
                self._reporter.add(self._parts)
            await self._starter.start()
            # Only now, so that a mistyped name on a trimmed channel leaves no hold behind.
            if self._may_save:
                await self._snapshots.register()
            following = self._scope.background(self._run(), f"replica of {self._subject}")
            await (
                self._catch_up_first() if self._options.until is None else self._finish(following)
            )
        except BaseException:
            await self._stop()
            raise
        self._has_opened = True
        self._consider_saving()
        return self

    async def wait_for(self, position: Written, *, timeout_s: float | None = None) -> None:
        """Wait until a write has been applied, or until the state is as new as a bookmark.

        Args:
            position: What a producer, a commit or a broadcast has returned: the position of a
                message in any partition, or several of them. Or boundaries, such as a read point,
                or a bookmark of any replica. The text of a position works too.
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
            points: dict[int, Boundary] = {}
            numbered = [(await self._layout.index_of(end), end) for end in ends]
            for number, end in numbered:
                points[number] = max(end, points.get(number, end))
            if doubted := [pair for pair in numbered if self._is_doubtful(*pair)]:
                await self._progress.check_history(doubted)
            await self._reach(points, "wait_for")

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
        if self._options.until is not None:
            raise InvalidRequest(f"{self!r} has stopped at until=, so it cannot catch up")
        began_ms = self._runtime.monotonic_ms()
        if max_age_s is not None and began_ms - self._fresh_ms < max_age_s * 1000:
            return
        async with asyncio.timeout(timeout_s):
            points = await self._progress.read_points()
            ends = {at: point.position.before() for at, point in enumerate(points)}
            await self._reach(ends, "catch_up")
        self._fresh_ms = max(self._fresh_ms, began_ms)

    async def wait_finished(self, *, timeout_s: float | None = None) -> None:
        """Wait until the channel is finished, and its last message has been applied.

        The replica stays usable afterwards, for example to take a last snapshot.

        Args:
            timeout_s: How long to wait. By default there is no limit.
        Raises:
            TimeoutError: ``timeout_s`` has passed. The replica stays usable.
        """
        _check_seconds("timeout_s", timeout_s)
        self._check()
        self._check_caller("wait_finished")
        if self._options.until is not None:
            raise InvalidRequest(f"{self!r} has stopped at until=, so it cannot reach the end")
        async with asyncio.timeout(timeout_s):
            while not self._is_finished:
                await self._moved.wait()
                self._check()

    async def execute(
        self,
        producer: Producer,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        timeout_s: float | None = None,
    ) -> Any:  # noqa: ANN401  it is whatever the user's function returns
        """Send one message, wait until it has been applied, and return its result.

        ``apply`` gives the results by returning a list with one for each message. A result that is
        an exception is raised. If ``apply`` returns None, so does this call. The message gets the
        property ``woodpecker.call``. If the call is cancelled, the message may still be written.

        Args:
            producer: An open producer of this replica's channel or partition.
            payload, key, properties, type: The same as in ``Producer.send``.
            timeout_s: How long the call may take. By default, only the write has a limit.
        Raises:
            OutcomeUnknown: If its ``position`` is set, the message is durable but has no result,
                for example because the replica has ended or has loaded a snapshot beyond it.
                Otherwise it may have been written. Other errors of the write are those of ``send``.
            TimeoutError: The time has passed behind 10,000 other calls, and nothing was written.
        """
        message = as_message(item_of(payload, key, properties, type))
        _check_seconds("timeout_s", timeout_s)
        self._check()
        self._check_caller("execute")
        if self._options.until is not None:
            raise InvalidRequest(f"{self!r} has stopped at until=, so it applies no new message")
        check_producer("execute", producer, self._layout)
        if self._executor is None:
            self._executor = Executor(self._runtime.token(), self._check, self.wait_for)
        return await self._executor.run(producer, message, timeout_s)

    async def transact(
        self, producer: Producer, keys: Reads, function: Decide, *, timeout_s: float | None = None
    ) -> list[Position]:
        """Write what ``function`` returns, unless its keys have changed. Then run it again.

        The function takes no arguments, reads your state, and returns a ``Message``, a list of them,
        or None. It may run several times, so it must change nothing. No message is applied while it
        runs. If it raises or returns nothing, that result holds for a state with all messages that
        were acknowledged before this call. Calls with a common key take turns. A call that has lost
        three times to other producers gets its keys reserved, for up to two seconds.

        Args:
            producer: An open producer of this replica's channel or partition.
            keys: The keys that the function reads, or ``"all"`` for all in the producer's only
                partition. Those that it writes are checked too. All must belong to one partition.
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
        if self._options.until is not None:
            raise InvalidRequest(
                f"{self!r} has stopped at until=, so transact cannot use its state"
            )
        return await self._transactor.run(producer, keys, function, timeout_s)

    @cached_property
    def _transactor(self) -> Transactor:
        state = State(self._functions, self._progress, self._at_rest, self.wait_for, self.catch_up)
        return Transactor(self._runtime, state)

    @asynccontextmanager
    async def _at_rest(self) -> AsyncIterator[None]:
        while True:
            async with self._state_lock:
                self._check()
                if not self._is_torn:
                    yield
                    return
            # A snapshot has failed to load, and an older one is next.
            await self._moved.wait()

    async def snapshot(self) -> list[Boundary]:
        """Save the state, and release the messages and snapshots that are no longer needed.

        No message is applied while ``save`` or ``checkpoint`` runs. If another node is saving, the
        call waits for it, and nothing is saved if an intact snapshot is as new already, unless this
        node has failed to load it. If the call fails or is cancelled, the earlier snapshots stay
        valid and the replica stays usable.

        Returns:
            The positions of the newest snapshot.
        Raises:
            InvalidRequest: There is no ``save`` or ``checkpoint``, a permission is missing, or one
                of the replica's own functions made the call.
            NotWritten: The snapshot would leave too little room on a server's disk.
            Unavailable, OutcomeUnknown, Conflict: The store or the service did not answer, or other
                replicas kept saving first. It is safe to repeat the call.
        """
        self._check()
        self._check_caller("snapshot")
        self._check_can_save()
        return await self._scope.call(self._snapshot(), f"snapshot of {self._subject}")

    async def _snapshot(self) -> list[Boundary]:
        async with self._saving_lock:
            head = await self._saver.save_now()
        self._note_saved()
        return self._progress.positions_of(head.positions)

    async def _stop(self) -> None:
        await super()._stop()
        await self._progress.stop_reading()
        try:
            await self._leave()
        finally:
            await self._snapshots.transfer.close()

    @property
    def _is_client_closed(self) -> bool:
        return self._lanes.is_closed

    # --- waiting ---

    def _ends_of(self, written: Written) -> list[Boundary]:
        layout = self._layout
        if isinstance(written, str) and not position_text.is_meant(written):
            bookmark = read_bookmark(written)
            ends = [*bookmark.positions, *bookmark.ahead]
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
        ends = [as_position(one).after() for one in found if isinstance(one, Position | str)]
        if len(ends) < len(found):
            raise InvalidRequest(
                "wait_for needs the position of a message, a list of them, the result of a "
                f"broadcast or a bookmark, not {brief(written)}"
            )
        return ends

    def _is_doubtful(self, number: int, position: Boundary) -> bool:
        """Whether a position may be of another channel, or cut off by a restore."""
        own, positions = self._progress.origin(number), self._progress.positions
        origin = position.origin or own
        return (
            origin.vcid not in (0, own.vcid)
            or origin.created_tick not in (0, own.created_tick)
            or position.term not in (0, positions[number].term if number < len(positions) else 0)
        )

    async def _reach(self, points: dict[int, Boundary], method: str) -> None:
        """Wait until all below the points is applied, also if a snapshot is loaded meanwhile."""
        confirmed: set[tuple[OrderedReader, int]] = set()
        awaited = Awaited(points)
        while not self._is_at_end:
            self._check()
            reader = self._progress.reader
            if reader is not None and awaited.is_reached_by(reader):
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

        reached = self._progress.positions
        if any(at >= len(reached) or reached[at] < point for at, point in points.items()):
            raise InvalidRequest(f"{self!r} has stopped at until=, before that position")

    async def _confirm(self, reader: OrderedReader, numbers: Sequence[int]) -> None:
        """Return once the leaders have accepted a reader's positions, or it is replaced [C880]."""
        try:
            await self._progress.check_history((at, reader.positions[at]) for at in sorted(numbers))
        except OutOfRange as gap:
            reader.fail(gap)
            while self._progress.reader is reader:
                self._check()
                await self._moved.wait()

    # --- following ---

    async def _keep_up(self) -> None:
        try:
            while (gap := await self._follow()) is not None:
                self._fresh_ms, self._is_finished = -math.inf, False
                await self._progress.stop_reading()
                await cancel_and_wait(self._settling)
                self._enter(LOADING)
                await self._starter.restart(gap)
                if self._has_opened:
                    self._settle_later()
            await self._starter.check_history()
        finally:
            self._fresh_ms = -math.inf
            await self._progress.stop_reading()
            self._reporter.hurry(self._parts)

    async def _follow(self) -> OutOfRange | None:
        """Apply messages up to ``until``, or return why the channel cannot continue the state."""
        progress, reader = self._progress, self._progress.reader
        assert reader is not None
        while True:
            try:
                step = await reader.next()
            except OutOfRange as gap:
                return gap
            if step is None:
                return None
            if step.messages:
                async with self._state_lock:
                    await self._change_state(partial(self._apply, step))
            progress.finish(step)
            self._is_finished = reader.is_drained
            if step.messages and self._may_save:
                self._saver.note_applied(step.messages[0].tick)
                self._consider_saving()
            self._wake()

    async def _apply(self, step: Step) -> None:
        """Call ``apply`` with a copy of a step's list, which it may change."""
        try:
            results = await self._functions.apply_all(self._progress.to_apply(step))
        except Exception as error:
            error.add_note(f"{self!r} was applying {describe_list(step.messages, error)}")
            raise
        if self._executor is not None:
            self._executor.note_applied(step.messages, results)

    async def _finish(self, following: asyncio.Task[None]) -> None:
        """Wait until all before ``until`` is applied, and release what the replica holds."""
        await following
        self._check()
        await self._leave()

    async def _leave(self) -> None:
        self._phase = CLOSED
        # A report ends the lease only in the coordinator's memory, which a failover would lose.
        await self._snapshots.end_load()
        await self._reporter.remove(self._parts)

    async def _catch_up_first(self) -> None:
        if await self._is_following() or not self._snapshots.loading[0]:
            await self._release()
        else:
            self._settle_later()

    async def _is_following(self) -> bool:
        began_ms = self._runtime.monotonic_ms()
        await self.catch_up()
        return self._runtime.monotonic_ms() - began_ms < FOLLOWS_WITHIN_MS

    def _settle_later(self) -> None:
        self._settling = self._scope.loop(self._settle, f"catch up with {self._subject}")

    async def _settle(self) -> None:
        """[C1182] Keep the loader's lease until the next trim cannot pass this node."""
        while self._error is None and not (self._is_closed or self._is_client_closed):
            with suppress(Exception):  # the replica's next call raises what has ended it
                if await self._is_following():
                    await self._release()
                    return
            await self._runtime.sleep_ms(FOLLOWS_WITHIN_MS / 10)

    async def _release(self) -> None:
        self._enter(FOLLOWING)
        await self._snapshots.end_load()

    def _enter(self, phase: str) -> None:
        self._phase = phase
        self._reporter.hurry(self._parts)

    # --- saving ---

    def _why_no_saving(self) -> str | None:
        if self._functions.save is None and self._functions.checkpoint is None:
            return "a replica needs save= or checkpoint= to take snapshots and to trim"
        log = self._options.snapshots
        return None if log is None else why_no_writing(environment_of(log))

    def _consider_saving(self) -> None:
        """Begin an automatic snapshot, or set the timer for the next one."""
        if (
            not self._may_save
            or self._is_closed
            or not (self._saving is None or self._saving.done())
        ):
            return
        # A node that starts is better saved once it has caught up.
        due_ms = self._saver.schedule.due_ms(self._progress.count, by_time=self._has_opened)
        if due_ms <= self._runtime.monotonic_ms():
            self._start_saving(self._save_if_due)
            assert self._saving is not None
            self._saving.add_done_callback(lambda _: self._consider_saving())
        elif due_ms < self._timer_ms:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_ms = due_ms
            self._timer = self._scope.background(
                self._ring(due_ms), f"snapshots of {self._subject}"
            )

    async def _ring(self, due_ms: float) -> None:
        await self._runtime.sleep_ms(due_ms - self._runtime.monotonic_ms() + 1)
        self._timer, self._timer_ms = None, math.inf
        if not self._is_client_closed:
            self._consider_saving()

    async def _save_if_due(self) -> None:
        async with self._saving_lock:
            if await self._saver.save_if_due():
                self._note_saved()

    def _note_saved(self) -> None:
        self._snapshot_error, self._saver.schedule.failures = None, 0

    def _postpone_saving(self) -> None:
        self._saver.schedule.note_failure(self._progress.count, self._runtime.monotonic_ms())
        self._reporter.hurry(self._parts)


# ruff: noqa: SLF001  ``_Parts`` is a part of the replica
class _Parts:
    """What the starter, the saver and the reporter may do with a replica, but its users may not."""

    def __init__(self, replica: ChannelReplica) -> None:
        self._replica = replica

    def __repr__(self) -> str:
        return repr(self._replica)

    async def load(self, named: str, fetched: Fetched, then: Callable[[], None]) -> bool:
        replica = self._replica
        async with replica._state_lock:
            if is_loaded := await replica._try_load(
                named, partial(fetched.use, replica._call_load)
            ):
                then()
        return is_loaded

    def check_loaded(self) -> None:
        self._replica._check_loaded()

    def begin(self, own: SnapshotHead | None, *, is_from_elsewhere: bool) -> None:
        replica = self._replica
        replica._saver.begin(own, is_from_elsewhere=is_from_elsewhere)
        if replica._has_opened:
            replica._consider_saving()
        replica._phase = CATCHING_UP
        replica._wake()

    async def fill(
        self, draft: Draft, newest: SnapshotPositions
    ) -> tuple[SnapshotPositions, int] | None:
        replica, functions = self._replica, self._replica._functions
        function = functions.checkpoint or functions.save
        assert function is not None
        try:
            async with asyncio.timeout(BUSY_STATE_S):
                await replica._state_lock.acquire()
        except TimeoutError:
            return None
        try:
            replica._check_whole()
            saved, count = replica._progress.snapshot_positions(), replica._progress.count
            if not covers(saved, newest):
                return None
            await draft.fill(functions.use_file, function)
        finally:
            replica._state_lock.release()
        return saved, count

    async def rest(self) -> None:
        async with self._replica._state_lock:
            pass

    async def reach(self, saved: SnapshotPositions) -> None:
        ends = self._replica._progress.positions_of(saved)
        await self._replica._reach(dict(enumerate(ends)), "snapshot")

    def report(self) -> ReplicaReport:
        replica, snapshots = self._replica, self._replica._snapshots
        has_failed = replica._error is not None and replica._phase != CLOSED
        # The service keeps the error of a last report, so that must be what ended the replica.
        error = replica._error or (None if replica._phase == CLOSED else replica._snapshot_error)
        loading, number = ("", 0) if has_failed else snapshots.loading
        return ReplicaReport(
            replica=snapshots.ref,
            session=snapshots.session,
            node=node_name(replica._env),
            state=FAILED if has_failed else replica._phase,
            bookmark=replica.bookmark,
            error="" if error is None else _summary(error),
            loading=loading,
            loading_number=number,
            saving_number=snapshots.saving.number if snapshots.saving else 0,
            failed_saves=replica._saver.schedule.failures,
        )

    def lose_save(self, number: int) -> None:
        self._replica._snapshots.lose_save(number)


def _summary(error: BaseException) -> str:
    text = f"{type(error).__name__}: {error}"[:MOST_TEXT_CHARS]
    return text.encode(errors="replace").decode()


def _check_seconds(name: str, value: float | None) -> None:
    if value is not None and (type(value) not in (int, float) or not value >= 0):
        raise InvalidRequest(f"{name}={value!r}: give a number of seconds, 0 or more")
