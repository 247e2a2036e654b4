"""The group coordinator, which runs the rules in ``groups`` for each consumer group."""

import asyncio
import functools
import itertools
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.kafka.backend.groups import LedGroupLog, LedGroups
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.group_coordinator.held_heartbeats import HeldHeartbeats
from woodpecker.kafka.group_coordinator.topic_matching import pattern_matches
from woodpecker.kafka.groups import consumer
from woodpecker.kafka.groups.consumer import Answer, Change, ConsumerRules, Consumers, Heartbeat
from woodpecker.kafka.groups.rules import ClassicRules
from woodpecker.kafka.groups.subscriptions import as_classic, with_watched_topics
from woodpecker.kafka.groups.values import (
    MEMBERS_MAX,
    NAMES_MAX_BYTES,
    Beat,
    Event,
    Join,
    Joined,
    Leave,
    LiveGroup,
    Record,
    Reply,
    Sync,
    Synced,
    Tick,
    may_commit,
    restored,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.groups.members import MemberRecord, RemoveMember, member_records

SWEEP_COUNT = 1000
# Other clients get a turn after each step, and after so many replies.
EVENTS_PER_STEP, REPLIES_PER_TURN = 256, 64
# A classic record and a new target take time for each member. So a large group gathers its changes
# for this long, even if its store is fast.
LARGE_MEMBERS, GATHER_MS_PER_MEMBER = 100, 0.04
UNPROVEN = frozenset(
    {
        Error.UNKNOWN_MEMBER_ID,
        Error.ILLEGAL_GENERATION,
        Error.FENCED_INSTANCE_ID,
        Error.FENCED_MEMBER_EPOCH,
        Error.UNRELEASED_INSTANCE_ID,
        Error.GROUP_ID_NOT_FOUND,
        Error.INCONSISTENT_GROUP_PROTOCOL,
    }
)
IS_SHARE_GROUP = "it is a share group, so consumers need another group.id"
LIMITS = {
    Error.INCONSISTENT_GROUP_PROTOCOL: "all members need the same group.protocol and an assignor "
    "in common; stop them all to change either",
    Error.GROUP_MAX_SIZE_REACHED: f"a group may have at most {MEMBERS_MAX} members",
    Error.INVALID_REQUEST: f"its ids and protocol names may take at most {NAMES_MAX_BYTES} bytes together",
}

Outcome = Joined | Synced | Answer | Error

_log = logging.getLogger("woodpecker.kafka")


def _error_of(answer: Outcome) -> Error:
    return answer if isinstance(answer, Error) else answer.error


class RunningGroup:
    """Feeds one group's events and timers to the rules in order, while this member leads its log.

    A generation is durable before any client hears of it [C6]. The task ends when the group is
    idle. All members use either the classic protocol or the consumer protocol.
    """

    def __init__(
        self, name: str, log: LedGroupLog, runtime: Runtime, settings: BrokerSettings
    ) -> None:
        self.name = name
        self.log = log
        self._runtime = runtime
        self._settings = settings
        known = log.groups.get(name)
        generation = None if known is None else known.generation
        classic = with_watched_topics(restored(generation, runtime.monotonic_ms()))
        self._classic = self._classic_rules(classic)
        consumers = consumer.restored(
            log.consumer_groups.get(name),
            runtime.monotonic_ms(),
            session_ms=settings.consumer_session_ms,
            heartbeat_ms=settings.consumer_heartbeat_ms,
        )
        self._consumer = ConsumerRules(consumers, pattern_matches)
        self._shown: LiveGroup | None = None
        self._is_writing = False
        self._gather_until_ms = -math.inf
        self._events: deque[Event | Heartbeat] = deque()
        self._calls: dict[int, asyncio.Future[Outcome]] = {}
        self._numbers = itertools.count(1)
        self._more = asyncio.Event()
        self._scope = Scope(runtime)
        self._task: asyncio.Task[None] | None = None
        self._ended: KafkaRefusal | None = None
        self._connections: dict[str, HeldHeartbeats] = {}  # by member
        self._limits_logged: set[Error] = set()
        if not self.is_idle:
            self._wake()

    def _classic_rules(self, group: LiveGroup) -> ClassicRules:
        settings = self._settings
        sessions_ms = settings.session_min_ms, settings.session_max_ms
        return ClassicRules(group, first_wait_ms=settings.first_wait_ms, sessions_ms=sessions_ms)

    @property
    def consumers(self) -> Consumers:
        """The members that use the consumer protocol. They change in place."""
        return self._consumer.group

    @property
    def has_racks(self) -> bool:
        """Whether any of those members has named its rack."""
        return self._consumer.rack_count > 0

    def topics_watched_for(self, member: str) -> tuple[str, ...]:
        """Return the topics that a classic member's heartbeat should look up."""
        group = self._classic.group
        return group.watched if group.leader == member else ()

    @property
    def uses_consumer_protocol(self) -> bool:
        """Whether its members use the consumer protocol, or its last members did."""
        is_stored = self.name in self.log.consumer_groups and not self._classic.group.members
        return bool(self.consumers.members) or is_stored

    @property
    def is_share_group(self) -> bool:
        """Whether the name is that of a share group, so that it admits no consumers."""
        stored = self.log.share_groups.get(self.name)
        return stored is not None and stored.is_created

    @property
    def group(self) -> LiveGroup:
        """The group and its members in the terms of the classic protocol, whichever they use."""
        if not self.uses_consumer_protocol:
            return self._classic.group
        if self._shown is None:
            self._shown = as_classic(self.consumers)
        return self._shown

    async def ask(self, make: Callable[[int], Join | Sync | Beat | Leave | Heartbeat]) -> object:
        """Queue the event that ``make`` builds from a call number, and return its reply.

        Raises:
            KafkaRefusal: This member no longer coordinates the group, or its log refused a record.
        """
        if self._ended is not None:
            raise self._ended
        call = next(self._numbers)
        event = make(call)
        if (renewed := self._answer_at_once(event)) is not None:
            return renewed
        future = self._calls[call] = asyncio.get_running_loop().create_future()
        self._events.append(event)
        self._wake()
        try:
            answer = await future
        finally:
            self._calls.pop(call, None)
        # A replaced leader does not know which members its successor has admitted [C7]. The caller
        # waits for the proof, so that the other members do not.
        if _error_of(answer) in UNPROVEN:
            await self._retry(self.log.prove)
        return answer

    def renew(self, beat: Beat) -> Error | None:
        """Answer a classic member's heartbeat if that needs no step and no lookup of topics."""
        is_busy = self._ended is not None or self._events or self._is_writing
        if is_busy or self.topics_watched_for(beat.member):
            return None
        return self._classic.renew(beat, self._runtime.monotonic_ms())

    def _answer_at_once(self, event: Event | Heartbeat) -> Outcome | None:
        """Answer a heartbeat that changes nothing, if all that the rules know is durable."""
        if isinstance(event, Beat) and event.member in self._consumer.group.members:
            return Error.NONE  # a commit, which does not count as a heartbeat in that protocol
        if self._events or self._is_writing:
            return None
        if isinstance(event, Beat):
            return self._classic.renew(event, self._runtime.monotonic_ms())
        if isinstance(event, Heartbeat):
            return self._consumer.renew(event, self._runtime.monotonic_ms())
        return None

    def watch(self, member: str, heartbeats: HeldHeartbeats) -> None:
        """Remember the connection through which a member sends its heartbeats."""
        if self._connections.get(member) is heartbeats:
            return
        if len(self._connections) > 2 * (len(self._members) + len(self._classic.group.pending)):
            self._connections = {k: v for k, v in self._connections.items() if self._knows(k)}
        if self._knows(member):
            self._connections[member] = heartbeats

    def _knows(self, member: str) -> bool:
        rules = self._rules
        return member in rules.group.members or (
            rules is self._classic and member in rules.group.pending
        )

    @property
    def _members(self) -> Mapping[str, object]:
        return self._rules.group.members

    @property
    def _rules(self) -> ClassicRules | ConsumerRules:
        return self._consumer if self._consumer.group.members else self._classic

    def _excuse_held_heartbeats(self) -> None:
        """Keep a slow request from costing a member its place."""
        now_ms = self._runtime.monotonic_ms()
        held_ms = {
            member: at_ms
            for member, heartbeats in self._connections.items()
            if self._knows(member)
            and (at_ms := heartbeats.held_until_ms(self.name, member, now_ms)) > -math.inf
        }
        self._rules.excuse(held_ms)

    def may_commit(
        self, member: str, instance: str, generation: int, *, is_transactional: bool = False
    ) -> Error:
        """Return why a commit is refused, or NONE. Await nothing between this and the write."""
        if self.is_share_group:
            return Error.GROUP_ID_NOT_FOUND
        if self.consumers.members:
            return consumer.may_commit(
                self.consumers, member, generation, is_transactional=is_transactional
            )
        return may_commit(
            self._classic.group, member, instance, generation, is_transactional=is_transactional
        )

    @property
    def is_idle(self) -> bool:
        """Whether the group has neither queued events nor a running timer."""
        return not self._events and self._rules.due_ms is None

    @property
    def is_running(self) -> bool:
        """Whether it may still write. It must not be dropped then, or the group would run twice."""
        return self._task is not None and not self._task.done()

    @property
    def has_failed(self) -> bool:
        """Whether the log refused a record, so that the state in memory is not the durable one."""
        return self._ended is not None and self._ended.reason is not Error.NOT_LEADER_OR_FOLLOWER

    def end(self, refused: KafkaRefusal) -> None:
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
            self._task = self._scope.loop(self._live, f"kafka group {self.name}")

    async def _live(self) -> None:
        try:
            while not self.is_idle:
                await self._take(await self._next())
                await self._pause()
        except KafkaRefusal as refused:
            self.end(refused)
            if self.has_failed:
                _log.error("group %r starts again from its last record: %s", self.name, refused)

    async def _pause(self) -> None:
        """Give other clients a turn, and let a large group's changes gather."""
        wait_ms = self._gather_until_ms - self._runtime.monotonic_ms()
        if wait_ms > 0 and len(self._events) < EVENTS_PER_STEP:
            await self._runtime.sleep_ms(wait_ms)
        elif self._events:
            await self._runtime.sleep_ms(0)

    def _gather_from(self, now_ms: float) -> None:
        if (count := len(self._members)) >= LARGE_MEMBERS:
            self._gather_until_ms = now_ms + count * GATHER_MS_PER_MEMBER

    async def _next(self) -> Event | Heartbeat:
        """Return the next event, or a tick when the group's next deadline has come."""
        if not self._events:
            self._more.clear()
            due_ms = self._rules.due_ms
            wait_s = None if due_ms is None else (due_ms - self._runtime.monotonic_ms()) / 1000
            try:
                async with asyncio.timeout(None if wait_s is None else max(wait_s, 0.001)):
                    await self._more.wait()
            except TimeoutError:
                self._excuse_held_heartbeats()
                return Tick()
        return self._events.popleft()

    async def _take(self, event: Event | Heartbeat) -> None:
        """Pass an event to the rules of the protocol that the group's members use."""
        is_shared = self.is_share_group
        if isinstance(event, Heartbeat) and (self._classic.group.members or is_shared):
            # Kafka answers the same when it cannot convert a group.
            error = (
                Error.GROUP_ID_NOT_FOUND
                if event.epoch == consumer.JOIN
                else Error.UNKNOWN_MEMBER_ID
            )
            self._reply(event.call, Answer(error=error))
        elif not isinstance(event, Heartbeat) and not (self.consumers.members or is_shared):
            await self._take_classic(event)
        elif isinstance(event, Join):
            self._reply(event.call, Joined(error=Error.INCONSISTENT_GROUP_PROTOCOL))
        elif isinstance(event, Sync):
            self._reply(event.call, Synced(error=Error.UNKNOWN_MEMBER_ID))
        elif isinstance(event, Beat):
            self._reply(event.call, Error.UNKNOWN_MEMBER_ID)
        else:
            await self._take_consumers(event)

    async def _take_consumers(self, first: Heartbeat | Leave | Tick) -> None:
        """Handle an event and the heartbeats and leaves behind it, with one write for all [C79]."""
        events = [first]
        for queued in itertools.islice(self._events, EVENTS_PER_STEP - 1):
            if not isinstance(queued, Heartbeat | Leave):
                break
            events.append(queued)
        now_ms, target = self._runtime.monotonic_ms(), self.consumers.target
        changes, answers = self._consumer.step(events, now_ms)
        for _ in answers[1:]:
            self._events.popleft()
        if self.consumers.target is not target:
            self._shown = None
            self._gather_from(now_ms)
        if changes:
            emptied = LiveGroup(generation=self._classic.group.generation)
            self._classic, self._shown = self._classic_rules(emptied), None
            records = [record for change in changes for record in self._records(change)]
            await self._write(functools.partial(self.log.record_members, records))
        await self._reply_to_all(
            (event.call, answer.error if isinstance(event, Leave) else answer)
            for event, answer in zip(events, answers, strict=False)
            if not isinstance(event, Tick)
        )

    def _records(self, change: Change) -> Iterable[MemberRecord]:
        if isinstance(change, str):
            return [RemoveMember(group=self.name, member=change)]
        return member_records(self.name, change)

    async def _take_classic(self, first: Event) -> None:
        """Handle an event and those behind it, with one record for all [C650]."""
        events = [first]
        while self._events and len(events) < EVENTS_PER_STEP:
            if isinstance(queued := self._events[0], Heartbeat):
                break
            events.append(queued)
            self._events.popleft()
        now_ms = self._runtime.monotonic_ms()
        effects = self._classic.step(events, now_ms)
        if effects and isinstance(record := effects[0], Record):
            self._gather_from(now_ms)
            await self._write(functools.partial(self.log.record, self.name, record.generation))
        await self._reply_to_all(
            (effect.call, effect.answer) for effect in effects if isinstance(effect, Reply)
        )

    async def _write(self, act: Callable[[], Awaitable[None]]) -> None:
        """Store a step. Await nothing before this, or a commit could overtake its record [C350]."""
        self._is_writing = True
        await self._retry(act)
        self._is_writing = False
        self._rules.note_written(self._runtime.monotonic_ms())

    async def _reply_to_all(self, replies: Iterable[tuple[int, Outcome]]) -> None:
        for number, (call, answer) in enumerate(replies):
            if number and not number % REPLIES_PER_TURN:
                await self._runtime.sleep_ms(0)
            self._reply(call, answer)

    def _reply(self, call: int, answer: Outcome) -> None:
        error = _error_of(answer)
        if error in LIMITS and not isinstance(answer, Answer) and error not in self._limits_logged:
            self._limits_logged.add(error)
            reason = IS_SHARE_GROUP if self.is_share_group else LIMITS[error]
            _log.warning("group %r refused a member: %s", self.name, reason)
        future = self._calls.get(call)
        if future is not None and not future.done():
            future.set_result(answer)

    async def _retry(self, act: Callable[[], Awaitable[None]]) -> None:
        """Retry ``act`` until it succeeds. Raise KafkaRefusal for errors that a retry cannot fix."""
        backoff = Backoff(self._runtime)
        while True:
            try:
                await act()
                return
            except KafkaRefusal as refused:
                if refused.reason not in (Error.LEADER_NOT_AVAILABLE, Error.REQUEST_TIMED_OUT):
                    raise
                _log.warning("group %s waits for its log: %s", self.name, refused)
                await backoff.pause()


class GroupCoordinator:
    """Runs all consumer groups that this member coordinates. Call ``start``, then ``close``."""

    def __init__(
        self, runtime: Runtime, groups: LedGroups, settings: BrokerSettings = DEFAULTS
    ) -> None:
        self._runtime = runtime
        self._groups = groups
        self._settings = settings
        self._homes: dict[LedGroupLog, dict[str, RunningGroup]] = {}
        self._scope = Scope(runtime)
        self._sweep_at = SWEEP_COUNT
        self._unwatch: Callable[[], None] = lambda: None

    def start(self) -> None:
        """Load the groups of every group log that this member leads, now and later."""
        self._unwatch = self._groups.watch(self._take_up)

    async def close(self) -> None:
        """Stop all groups and fail their waiting requests."""
        self._unwatch()
        self._scope.cancel()
        for home in list(self._homes):
            self._end(home)

    def find(self, name: str) -> RunningGroup:
        """Return the group, loading it if needed. Raises: KafkaRefusal: NOT_LEADER_OR_FOLLOWER."""
        home = self._groups.log_of(name)
        running = self._homes.setdefault(home, {})
        if name not in running or running[name].has_failed:
            self._sweep(running)
            running[name] = RunningGroup(name, home, self._runtime, self._settings)
        return running[name]

    def _sweep(self, running: dict[str, RunningGroup]) -> None:
        """Drop idle groups now and then, so that names that were only looked up use no memory."""
        if len(running) >= self._sweep_at:
            for name in [name for name, group in running.items() if not group.is_running]:
                del running[name]
            self._sweep_at = max(SWEEP_COUNT, 2 * len(running))

    def all(self) -> Iterator[tuple[str, RunningGroup | None, LedGroupLog]]:
        """Yield the name, the running group (None until needed) and the log of each local group."""
        for home, running in self._homes.items():
            for name in sorted({*home.groups, *running}):
                yield name, running.get(name), home

    def logs(self) -> list[LedGroupLog]:
        """Return the group logs that this member leads."""
        return list(self._homes)

    def forget(self, name: str) -> None:
        """Drop a deleted group from memory, unless a member has joined it meanwhile."""
        for running in self._homes.values():
            if name in running and not running[name].is_running:
                del running[name]

    def _take_up(self, home: LedGroupLog) -> None:
        self._homes.setdefault(home, {})
        for name, known in home.groups.items():
            if known.generation is not None and known.generation.members:
                self.find(name)
        for name, stored in home.consumer_groups.items():
            if stored.members:
                self.find(name)
        self._scope.loop(partial(self._until_ended, home), "kafka groups' home")

    async def _until_ended(self, home: LedGroupLog) -> None:
        await home.ended()
        self._end(home)

    def _end(self, home: LedGroupLog) -> None:
        refused = KafkaRefusal(
            Error.NOT_LEADER_OR_FOLLOWER, "another member coordinates this group now"
        )
        for running in self._homes.pop(home, {}).values():
            running.end(refused)
