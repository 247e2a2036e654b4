"""The coordinator of share groups, which keeps their members and creates their queues."""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from weakref import WeakKeyDictionary

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.groups.share import as_consumers, starts_of
from woodpecker.kafka.groups.share_settings import OF_QUEUES, start_of, value_of
from woodpecker.kafka.groups.values import LiveGroup
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.streaming.core.groups.members import GroupMember, MatchedTopic
from woodpecker.streaming.core.groups.records import Group as StoredGroup
from woodpecker.streaming.core.groups.share import SetSharedTopic, SharedTopic, ShareGroup

# Somebody may delete a queue natively, so the coordinator opens the queues again now and then.
REOPEN_MS = 60_000
SWEEP_COUNT = 1000
SWEEP_MS = 60_000


@dataclass(frozen=True, slots=True)
class _Opening:
    task: asyncio.Task[KafkaRefusal | None]
    started_ms: float


class ShareState:
    """Holds what a coordinator knows of one share group beyond its stored row.

    Attributes:
        lock: Is held while the group's queues are created, reset or deleted.
        has_had_members: Until then, members of the previous coordinator may be on their way.
        held_until: By member, returns until when its connection has held up a heartbeat.
        running: The unfinished tasks of all openings, also of those that were forgotten.
    """

    def __init__(self, runtime: Runtime) -> None:
        self.lock = asyncio.Lock()
        self.members: dict[str, GroupMember] = {}
        self.has_had_members = False
        self.session_ends_ms: dict[str, float] = {}
        self.session_ms = 0
        self.held_until: dict[str, Callable[[float], float]] = {}
        self.openings: dict[str, _Opening] = {}
        self.running = Scope(runtime)
        self._due_ms = math.inf  # no session ends before this

    def renew(self, member: str, now_ms: float, session_ms: int) -> None:
        """Start a member's session again."""
        self.session_ends_ms[member], self.session_ms = now_ms + session_ms, session_ms
        self._due_ms = min(self._due_ms, now_ms + session_ms)

    def expire(self, now_ms: float) -> None:
        """Remove the members that have stopped sending heartbeats."""
        if now_ms < self._due_ms:
            return
        for key in [key for key, due_ms in self.session_ends_ms.items() if due_ms <= now_ms]:
            self.session_ends_ms[key] = self.held_until[key](now_ms) + self.session_ms
            if self.session_ends_ms[key] <= now_ms:
                self.remove(key)
        self._due_ms = min(self.session_ends_ms.values(), default=math.inf)

    def remove(self, member: str) -> None:
        """Remove a member, if it is there."""
        self.members.pop(member, None)
        self.session_ends_ms.pop(member, None)
        self.held_until.pop(member, None)


class ShareStates:
    """Keeps the state of each share group for as long as this member leads its log."""

    def __init__(self) -> None:
        self._by_log: WeakKeyDictionary[LedGroupLog, dict[str, ShareState]] = WeakKeyDictionary()
        self._sweep_at_ms = 0.0

    def expire(self, now_ms: float) -> None:
        """Now and then, remove the silent members of all groups, also of those that nobody uses."""
        if now_ms >= self._sweep_at_ms:
            self._sweep_at_ms = now_ms + SWEEP_MS
            for states in self._by_log.values():
                for state in states.values():
                    state.expire(now_ms)

    def of(self, log: LedGroupLog, name: str) -> ShareState:
        """Return the group's state, which is empty at first."""
        states = self._by_log.setdefault(log, {})
        if name not in states:
            # Names that were only looked up, or whose group was deleted, must not use memory.
            if len(states) >= 2 * len(log.share_groups) + SWEEP_COUNT:
                for key in states.keys() - log.share_groups.keys():
                    if not states[key].lock.locked():
                        del states[key]
            states[name] = ShareState(log.leader.runtime)
        return states[name]

    async def close(self) -> None:
        """Stop opening queues. The next coordinator opens those that are missing."""
        states = [state for groups in self._by_log.values() for state in groups.values()]
        await cancel_and_wait(*(task for state in states for task in state.running))


class RunningShareGroup:
    """Lets one request work on a share group that this member coordinates."""

    def __init__(
        self,
        name: str,
        log: LedGroupLog,
        state: ShareState,
        queues: ShareQueues,
        runtime: Runtime,
        defaults: Mapping[str, str],
    ) -> None:
        self.name = name
        self.log = log
        self.state = state
        self.queues = queues
        self._runtime = runtime
        self._defaults = defaults
        state.expire(runtime.monotonic_ms())

    @property
    def stored(self) -> ShareGroup:
        """The group's row as written so far."""
        return self.log.share_groups.get(self.name) or ShareGroup()

    @property
    def owner(self) -> str:
        """The owner of the group and of the queues that it creates, or ""."""
        return self.log.leader.sequenced.group_owners.get(self.name, "")

    @property
    def settings(self) -> Mapping[str, str]:
        """The group's own settings, and the broker's defaults for others."""
        return {**self._defaults, **self.stored.settings}

    def as_consumers(self) -> tuple[LiveGroup, StoredGroup]:
        """Return the group in the form in which ``GroupAccess`` judges it."""
        return as_consumers(
            self.state.members, [topic.vcid for topic in self.stored.topics.values()]
        )

    async def open_queues(self, topics: Sequence[MatchedTopic], wait_ms: float) -> bool:
        """Bring the queues of these topics up to date, and return whether that was done in time.

        The work continues in the background otherwise.

        Raises:
            KafkaRefusal: The last attempt has failed. The next call tries again.
        """
        tasks = {topic[0]: self._opening(topic).task for topic in topics}
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_ms / 1000):
                for task in tasks.values():
                    await share_of(task)
        for name, task in tasks.items():
            if task.done() and (refused := task.result()) is not None:
                self.state.openings.pop(name, None)
                raise KafkaRefusal(refused.reason, refused.message)
        return all(task.done() for task in tasks.values())

    async def note_topic(self, name: str, vcid: int) -> SharedTopic:
        """Record a topic before its first queue is created, so that deleting the group finds it."""
        known = self.stored.topics.get(name)
        if known is None or known.vcid != vcid:
            known = SharedTopic(vcid=vcid)
            await self.set_topic(name, known)
        return known

    async def set_topic(self, name: str, topic: SharedTopic | None) -> None:
        """Store or remove a topic of the group. Raises: KafkaRefusal."""
        await self.log.record_shares([SetSharedTopic(group=self.name, name=name, topic=topic)])

    def _opening(self, topic: MatchedTopic) -> _Opening:
        name, vcid, partitions = topic
        known, now_ms = self.state.openings.get(name), self._runtime.monotonic_ms()
        if known is not None and (not known.task.done() or known.task.result() is not None):
            return known
        stored = self.stored.topics.get(name)
        is_current = (
            stored is not None
            and (stored.vcid, stored.applied) == (vcid, _of_queues(self.stored.settings))
            and stored.partitions >= partitions
        )
        if known is None or not is_current or now_ms >= known.started_ms + REOPEN_MS:
            task = self.state.running.task(self._try_to_open(topic), f"queues of group {self.name}")
            known = self.state.openings[name] = _Opening(task, now_ms)
        return known

    async def _try_to_open(self, topic: MatchedTopic) -> KafkaRefusal | None:
        """Return a refusal instead of raising it, because nobody may be waiting any more."""
        try:
            async with self.state.lock:
                if self.stored.is_created:
                    await self._open(*topic)
        except KafkaRefusal as refused:
            return refused
        return None

    async def _open(self, name: str, vcid: int, partitions: int) -> None:
        newer = self.stored.topics.get(name)
        if newer is not None and newer.vcid > vcid:
            return  # the topic was recreated, and this member's lookup is older than that
        before, settings = await self.note_topic(name, vcid), self.stored.settings
        partitions = max(partitions, before.partitions)
        start = start_of(settings, self._runtime.now_us() // 1000)
        starts = starts_of(before.partitions, partitions, start)
        # A setting that the group never had is left alone, because native workers may have set it.
        names, applied = set(before.applied), None
        # A change of the settings meanwhile may have missed these queues, or been undone.
        while applied != (wanted := _of_queues(self.stored.settings)):
            applied = wanted
            names.update(applied)
            changes = {key: value_of(self.settings, key) for key in names}
            await self.queues.open(self.name, name, vcid, starts, changes, self.owner)
        after = SharedTopic(vcid=vcid, partitions=partitions, applied=wanted)
        if after != before:
            await self.set_topic(name, after)


def _of_queues(settings: Mapping[str, str]) -> dict[str, str]:
    return {name: settings[name] for name in OF_QUEUES if name in settings}
