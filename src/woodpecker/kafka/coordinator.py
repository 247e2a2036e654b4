"""The group coordinator, which runs the rules of ``groups/rules.py`` for each consumer group."""

from __future__ import annotations

import asyncio
import functools
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator

from woodpecker.kafka.groups.rules import step
from woodpecker.kafka.groups.values import (
    MEMBERS_MAX,
    NAMES_MAX_BYTES,
    Beat,
    Event,
    Group,
    Join,
    Joined,
    Leave,
    Record,
    Reply,
    Sync,
    Synced,
    Tick,
    may_commit,
    next_ms,
    restored,
)
from woodpecker.kafka.ports import GroupLog, Groups, Refused
from woodpecker.kafka.wire.errors import Error
from woodpecker.runtime.retry import Backoff
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import TaskSet

FIRST_WAIT_MS = 3000
SWEEP_COUNT = 1000
UNPROVEN = frozenset({Error.UNKNOWN_MEMBER_ID, Error.ILLEGAL_GENERATION, Error.FENCED_INSTANCE_ID})
LIMITS = {
    Error.GROUP_MAX_SIZE_REACHED: f"a group may have {MEMBERS_MAX} members",
    Error.INVALID_REQUEST: f"its ids and protocol names may take {NAMES_MAX_BYTES} bytes together",
}

_log = logging.getLogger("woodpecker.kafka")


class RunningGroup:
    """Feeds one group's events and timers to the rules in order, while this member leads its log.

    A generation is durable before any client hears of it [C6]. The task ends when the group is
    idle.
    """

    def __init__(self, name: str, log: GroupLog, runtime: Runtime, first_wait_ms: int) -> None:
        self.name = name
        self.log = log
        self._runtime = runtime
        self._first_wait_ms = first_wait_ms
        known = log.groups.get(name)
        generation = None if known is None else known.generation
        self.group: Group = restored(generation, runtime.monotonic_ms())
        self._events: deque[Event] = deque()
        self._calls: dict[int, asyncio.Future[Joined | Synced | Error]] = {}
        self._numbers = itertools.count(1)
        self._more = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._ended: Refused | None = None
        self._limits_logged: set[Error] = set()
        if self.group.members:
            self._wake()

    async def ask(self, make: Callable[[int], Join | Sync | Beat | Leave]) -> object:
        """Queue the event that ``make`` builds from a call number, and return its reply.

        Raises:
            Refused: This member no longer coordinates the group, or its log refused a record.
        """
        if self._ended is not None:
            raise self._ended
        call = next(self._numbers)
        future = self._calls[call] = asyncio.get_running_loop().create_future()
        self._events.append(make(call))
        self._wake()
        try:
            return await future
        finally:
            self._calls.pop(call, None)

    def may_commit(
        self, member: str, instance: str, generation: int, *, is_transactional: bool = False
    ) -> Error:
        """Return why a commit is refused, or NONE. Await nothing between this and the write."""
        return may_commit(
            self.group, member, instance, generation, is_transactional=is_transactional
        )

    @property
    def is_idle(self) -> bool:
        """Whether the group has neither queued events nor a running timer."""
        return not self._events and next_ms(self.group) is None

    @property
    def has_failed(self) -> bool:
        """Whether the log refused a record, so that the state in memory is not the durable one."""
        return self._ended is not None and self._ended.reason is not Error.NOT_LEADER_OR_FOLLOWER

    def end(self, refused: Refused) -> None:
        """Stop and fail all waiting calls: the log has a new leader or refused a record."""
        self._ended = refused
        if self._task is not None:
            self._task.cancel()
        for future in self._calls.values():
            if not future.done():
                future.set_exception(refused)

    def _wake(self) -> None:
        self._more.set()
        if self._task is None or self._task.done():
            self._task = self._runtime.spawn(self._live(), f"kafka group {self.name}")

    async def _live(self) -> None:
        try:
            while self._events or next_ms(self.group) is not None:
                await self._take(await self._next())
        except Refused as refused:
            self.end(refused)
            if self.has_failed:
                _log.error("group %r starts again from its last record: %s", self.name, refused)

    async def _next(self) -> Event:
        """Return the next event, or a tick when the group's next deadline has come."""
        if not self._events:
            self._more.clear()
            due_ms = next_ms(self.group)
            wait_s = None if due_ms is None else (due_ms - self._runtime.monotonic_ms()) / 1000
            try:
                async with asyncio.timeout(None if wait_s is None else max(wait_s, 0.001)):
                    await self._more.wait()
            except TimeoutError:
                return Tick()
        return self._events.popleft()

    async def _take(self, event: Event) -> None:
        now_ms = self._runtime.monotonic_ms()
        self.group, effects = step(self.group, event, now_ms, first_wait_ms=self._first_wait_ms)
        for effect in effects:
            match effect:
                case Record(generation=generation):
                    await self._retry(functools.partial(self.log.record, self.name, generation))
                case Reply(call=call, answer=answer):
                    await self._reply(call, answer)

    async def _reply(self, call: int, answer: Joined | Synced | Error) -> None:
        error = answer if isinstance(answer, Error) else answer.error
        if error in LIMITS and error not in self._limits_logged:
            self._limits_logged.add(error)
            _log.warning("group %r refused a member: %s", self.name, LIMITS[error])
        if error in UNPROVEN:
            # A replaced leader does not know which members its successor has admitted [C7].
            await self._retry(self.log.prove)
        future = self._calls.get(call)
        if future is not None and not future.done():
            future.set_result(answer)

    async def _retry(self, act: Callable[[], Awaitable[None]]) -> None:
        """Retry ``act`` until it succeeds. Raise Refused for errors that a retry cannot fix."""
        backoff = Backoff(self._runtime)
        while True:
            try:
                await act()
                return
            except Refused as refused:
                if refused.reason not in (Error.LEADER_NOT_AVAILABLE, Error.REQUEST_TIMED_OUT):
                    raise
                _log.warning("group %s waits for its log: %s", self.name, refused)
                await backoff.pause()


class Coordinator:
    """Runs all consumer groups that this member coordinates. Call ``start``, then ``close``."""

    def __init__(
        self, runtime: Runtime, groups: Groups, *, first_wait_ms: int = FIRST_WAIT_MS
    ) -> None:
        self._runtime = runtime
        self._groups = groups
        self._first_wait_ms = first_wait_ms
        self._homes: dict[GroupLog, dict[str, RunningGroup]] = {}
        self._tasks = TaskSet(runtime)
        self._sweep_at = SWEEP_COUNT
        self._unwatch: Callable[[], None] = lambda: None

    def start(self) -> None:
        """Load the groups of every group log that this member leads, now and later."""
        self._unwatch = self._groups.watch(self._take_up)

    async def close(self) -> None:
        """Stop all groups and fail their waiting requests."""
        self._unwatch()
        for task in self._tasks:
            task.cancel()
        for home in list(self._homes):
            self._end(home)

    def find(self, name: str) -> RunningGroup:
        """Return the group, loading it if needed. Raises: Refused: NOT_LEADER_OR_FOLLOWER."""
        home = self._groups.log_of(name)
        running = self._homes.setdefault(home, {})
        if name not in running or running[name].has_failed:
            self._sweep(running)
            running[name] = RunningGroup(name, home, self._runtime, self._first_wait_ms)
        return running[name]

    def _sweep(self, running: dict[str, RunningGroup]) -> None:
        """Drop idle groups now and then, so that names that were only looked up use no memory."""
        if len(running) >= self._sweep_at:
            for name in [name for name, one in running.items() if one.is_idle]:
                del running[name]
            self._sweep_at = max(SWEEP_COUNT, 2 * len(running))

    def all(self) -> Iterator[tuple[str, RunningGroup | None, GroupLog]]:
        """Yield the name, the running group (None until needed) and the log of each local group."""
        for home, running in self._homes.items():
            for name in sorted({*home.groups, *running}):
                yield name, running.get(name), home

    def forget(self, name: str) -> None:
        """Drop a deleted group from memory."""
        for running in self._homes.values():
            running.pop(name, None)

    def _take_up(self, home: GroupLog) -> None:
        self._homes.setdefault(home, {})
        for name, known in home.groups.items():
            if known.generation is not None and known.generation.members:
                self.find(name)
        self._tasks.spawn(self._until_ended(home), "kafka groups' home")

    async def _until_ended(self, home: GroupLog) -> None:
        await home.ended()
        self._end(home)

    def _end(self, home: GroupLog) -> None:
        refused = Refused(Error.NOT_LEADER_OR_FOLLOWER, "another member coordinates this group now")
        for running in self._homes.pop(home, {}).values():
            running.end(refused)
