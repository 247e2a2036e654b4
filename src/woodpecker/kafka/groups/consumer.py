"""The rules of a group that uses Kafka's consumer protocol (KIP-848). Pure.

The coordinator computes a target assignment, and each heartbeat moves one member towards it. The
member is first told to release what it must not keep. Once it has, it gets those of its target
partitions that nobody else owns [C80].

``step`` returns the next state, the changes to record, and the reply. The changes must be durable
before the reply is sent [C79].

Unlike in Kafka, a member's epoch changes only when it gains or releases partitions. A rebalance
therefore writes nothing for members that it does not affect, and does not abort their transactions.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field, replace

from msgspec import structs

from woodpecker.kafka.groups.assignors import Target, assign
from woodpecker.kafka.groups.locality import LeaderZones, newer_zones
from woodpecker.kafka.groups.values import MEMBERS_MAX, Leave, Tick
from woodpecker.kafka.wire.errors import Error
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.groups.members import (
    AWAY,
    ConsumerGroup,
    GroupMember,
    MatchedTopic,
    Partition,
)

JOIN, LEAVE = 0, -1  # the epochs with which members join and leave; static ones leave with AWAY
SESSION_MS = 45_000  # Kafka's group.consumer.session.timeout.ms
HEARTBEAT_MS = 3_000
# A member that waits for partitions asks more often, unless the group is large.
WAITING_HEARTBEAT_MS, WAITING_MS_PER_MEMBER = 200, 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Consumers:
    """The state of one group. Only ``epoch`` and ``members`` are stored.

    Attributes:
        target: What each member should end up with.
        zones: Where the subscribed partitions are led. Only groups with racks track this.
        session_ends_ms: When each member is removed unless it sends a heartbeat.
        release_by_ms: When each member that must release partitions is removed unless it has.
        session_ms, heartbeat_ms: The broker's settings for all members.
    """

    epoch: int = 0
    members: Mapping[str, GroupMember] = field(default_factory=dict)
    target: Target = field(default_factory=dict)
    zones: LeaderZones = field(default_factory=dict)
    session_ends_ms: Mapping[str, float] = field(default_factory=dict)
    release_by_ms: Mapping[str, float] = field(default_factory=dict)
    session_ms: int = SESSION_MS
    heartbeat_ms: int = HEARTBEAT_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A ConsumerGroupHeartbeat request. None means that a value has not changed.

    Attributes:
        settings: New values for the fields of ``GroupMember`` that the client chooses.
        topics: What the member's subscription matches now.
        zones: Where the partitions of those topics are led.
        owned: The partitions that the client is consuming.
    """

    call: int
    member: str
    epoch: int
    instance: str = ""
    settings: Mapping[str, object] = field(default_factory=dict)
    topics: tuple[MatchedTopic, ...] | None = None
    zones: LeaderZones | None = None
    owned: frozenset[Partition] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The reply to a heartbeat. ``assigned`` is None if the member already knows its partitions."""

    error: Error = Error.NONE
    epoch: int = 0
    interval_ms: int = 0
    assigned: tuple[Partition, ...] | None = None


Change = GroupMember | str  # a member's new state, or the id of one that is removed
Step = tuple[Consumers, tuple[Change, ...], Answer]


def restored(
    stored: ConsumerGroup | None,
    now_ms: float,
    *,
    session_ms: int = SESSION_MS,
    heartbeat_ms: int = HEARTBEAT_MS,
) -> Consumers:
    """Return the state with which a new coordinator continues. All timers start again."""
    if stored is None:
        return Consumers(session_ms=session_ms, heartbeat_ms=heartbeat_ms)
    members = stored.members.values()
    return Consumers(
        session_ms=session_ms,
        heartbeat_ms=heartbeat_ms,
        epoch=stored.epoch,
        members=stored.members,
        target=assign(members),
        session_ends_ms={one.id: now_ms + session_ms for one in members},
        release_by_ms={
            one.id: now_ms + one.rebalance_timeout_ms for one in members if one.revoking
        },
    )


def next_ms(group: Consumers) -> float | None:
    """Return when a ``Tick`` may remove a member, or None if there are none."""
    return min((*group.session_ends_ms.values(), *group.release_by_ms.values()), default=None)


def may_commit(group: Consumers, member: str, epoch: int, *, is_transactional: bool) -> Error:
    """Return why a commit to a group that has members is refused, or NONE [C81]."""
    if is_transactional and epoch < 0 and not member:
        return Error.NONE  # older producers cannot name a member
    known = group.members.get(member)
    if known is None:
        return Error.UNKNOWN_MEMBER_ID
    if known.oldest_epoch <= epoch <= known.epoch:
        return Error.NONE
    return Error.ILLEGAL_GENERATION if is_transactional else Error.STALE_MEMBER_EPOCH


def state_of(group: Consumers) -> str:
    """Return the group's state by the name that Kafka's tools show."""
    if not group.members:
        return "Empty"
    members = group.members.values()
    is_stable = all(one.assigned == group.target[one.id] and not one.revoking for one in members)
    return "Stable" if is_stable else "Reconciling"


def excused(group: Consumers, held_ms: Mapping[str, float]) -> Consumers:
    """Let the sessions of members run from the time until which their heartbeats were held."""
    ends_ms = dict(group.session_ends_ms)
    for key, at_ms in held_ms.items():
        ends_ms[key] = max(ends_ms[key], at_ms + group.session_ms)
    return replace(group, session_ends_ms=ends_ms)


def step(group: Consumers, event: Heartbeat | Leave | Tick, now_ms: float) -> Step:
    """Apply one event. ``Leave`` is a LeaveGroup request, with which tools remove members."""
    rules = Rules(group, now_ms)
    answer = rules.take(event)
    return rules.group, tuple(rules.changes), answer


class Rules:
    """Carries out one step. ``group`` and ``changes`` are its result."""

    def __init__(self, group: Consumers, now_ms: float) -> None:
        self.group = group
        self.changes: list[Change] = []
        self._now_ms = now_ms

    def take(self, event: Heartbeat | Leave | Tick) -> Answer:
        """Apply the event and return the reply."""
        if isinstance(event, Tick):
            timers = (*self.group.session_ends_ms.items(), *self.group.release_by_ms.items())
            self._remove(*dict.fromkeys(key for key, due_ms in timers if due_ms <= self._now_ms))
            return Answer()
        if isinstance(event, Heartbeat) and event.epoch == JOIN:
            return self._join(event)
        member = self._holder(event.instance) if event.instance else self._member(event.member)
        if member is None:
            return Answer(error=Error.UNKNOWN_MEMBER_ID)
        if event.member and event.member != member.id:
            return Answer(error=Error.FENCED_INSTANCE_ID)
        if isinstance(event, Heartbeat) and event.epoch > JOIN:
            return self._continue(member, event)
        if isinstance(event, Heartbeat) and event.epoch == AWAY and member.instance:
            self._store(structs.replace(member, epoch=AWAY, previous_epoch=AWAY, revoking=()))
            return Answer(epoch=AWAY)
        self._remove(member.id)
        return Answer(epoch=LEAVE)

    def _member(self, key: str) -> GroupMember | None:
        return self.group.members.get(key)

    def _holder(self, instance: str) -> GroupMember | None:
        return next((one for one in self.group.members.values() if one.instance == instance), None)

    def _join(self, event: Heartbeat) -> Answer:
        """Admit a member. One that joins again has dropped its partitions, but gets them back."""
        holder = self._holder(event.instance) if event.instance else None
        if holder is not None and holder.id != event.member and holder.epoch != AWAY:
            return Answer(error=Error.UNRELEASED_INSTANCE_ID)
        before = holder or self._member(event.member)
        if before is None and len(self.group.members) >= MEMBERS_MAX:
            return Answer(error=Error.GROUP_MAX_SIZE_REACHED)
        if before is not None and before.id != event.member:
            self._forget(before.id)
        assigned = () if before is None else before.assigned
        new = GroupMember(id=event.member, instance=event.instance, assigned=assigned)
        member = _updated(new, event)
        self._learn_zones(event)
        self._retarget({**self.group.members, member.id: member})
        target, epoch = self.group.target[member.id], self.group.epoch + 1
        member = structs.replace(
            member,
            epoch=epoch,
            previous_epoch=epoch,
            oldest_epoch=epoch,
            assigned=self.available(member, target),
        )
        self._store(member)
        return self._answer(member, tells_assignment=True)

    def _continue(self, before: GroupMember, event: Heartbeat) -> Answer:
        """Handle the heartbeat of a member that has joined."""
        is_current = event.epoch == before.epoch
        if not is_current and not _has_missed_answer(before, event):
            return Answer(error=Error.FENCED_MEMBER_EPOCH)
        member = _updated(before, event)
        has_moved = self._learn_zones(event)
        if has_moved or (member.topics, member.assignor) != (before.topics, before.assignor):
            self._retarget({**self.group.members, member.id: member})
        # A heartbeat with the previous epoch may be an old one, so it proves no release.
        if is_current:
            member = self._reconciled(member, event.owned)
        if member != before:
            self._store(member)
        # After any failure a client repeats all its settings, and then expects its assignment.
        is_unsure = event.owned is not None and (
            "rebalance_timeout_ms" in event.settings or event.owned != set(member.assigned)
        )
        is_new = member.epoch != event.epoch or member.assigned != before.assigned
        return self._answer(member, tells_assignment=is_new or is_unsure)

    def _reconciled(self, member: GroupMember, owned: frozenset[Partition] | None) -> GroupMember:
        """Return the member after its next step towards the target."""
        target = self.group.target[member.id]
        if member.revoking:
            if owned is None or not owned.isdisjoint(member.revoking):
                return member
            member = self.released(self._next_epoch(member))
        elif member.assigned == target:
            return member
        if surplus := set(member.assigned).difference(target):
            kept = tuple(one for one in member.assigned if one not in surplus)
            return structs.replace(member, assigned=kept, revoking=tuple(sorted(surplus)))
        assigned = self.available(member, target)
        if assigned == member.assigned:
            return member
        return structs.replace(self._next_epoch(member), assigned=assigned)

    def _next_epoch(self, member: GroupMember) -> GroupMember:
        """Give the member a new epoch, unless it has already got one in this step."""
        if member.epoch > self.group.epoch:
            return member
        return structs.replace(member, epoch=self.group.epoch + 1, previous_epoch=member.epoch)

    def released(self, member: GroupMember) -> GroupMember:
        """Free what the member has released, and fence the commits that it sent before [C81]."""
        return structs.replace(member, revoking=(), oldest_epoch=member.epoch)

    def available(
        self, member: GroupMember, target: tuple[Partition, ...]
    ) -> tuple[Partition, ...]:
        """Return those of the target partitions that no other member owns [C80]."""
        free = set(target)
        for other in self.group.members.values():
            if other.id != member.id:
                free.difference_update(other.assigned, other.revoking)
        return tuple(sorted(free))

    def _answer(self, member: GroupMember, *, tells_assignment: bool) -> Answer:
        group = self.group
        sessions = {**group.session_ends_ms, member.id: self._now_ms + group.session_ms}
        self.group = replace(group, session_ends_ms=sessions)
        interval_ms = group.heartbeat_ms
        if member.assigned != group.target[member.id]:
            waiting_ms = max(WAITING_HEARTBEAT_MS, WAITING_MS_PER_MEMBER * len(group.members))
            interval_ms = min(waiting_ms, interval_ms)
        assigned = member.assigned if tells_assignment else None
        return Answer(epoch=member.epoch, interval_ms=interval_ms, assigned=assigned)

    def _store(self, member: GroupMember) -> None:
        group, before = self.group, self._member(member.id)
        deadlines = dict(group.release_by_ms)
        if not member.revoking:
            deadlines.pop(member.id, None)
        elif before is None or before.revoking != member.revoking:
            deadlines[member.id] = self._now_ms + member.rebalance_timeout_ms
        self.group = replace(
            group,
            epoch=max(group.epoch, member.epoch),
            members={**group.members, member.id: member},
            release_by_ms=deadlines,
        )
        self.changes.append(member)

    def _remove(self, *keys: str) -> None:
        if keys:
            self._forget(*keys)
            self._retarget(self.group.members)

    def _forget(self, *keys: str) -> None:
        group = self.group
        members, sessions = dict(group.members), dict(group.session_ends_ms)
        deadlines = dict(group.release_by_ms)
        for key in keys:
            del members[key], sessions[key]
            deadlines.pop(key, None)
        self.group = replace(
            group, members=members, session_ends_ms=sessions, release_by_ms=deadlines
        )
        self.changes += keys

    def _retarget(self, members: Mapping[str, GroupMember]) -> None:
        zones = self.group.zones
        if zones:
            subscriptions = {member.topics for member in members.values()}
            subscribed = {vcid for topics in subscriptions for _, vcid, _ in topics}
            zones = {vcid: topic for vcid, topic in zones.items() if vcid in subscribed}
        self.group = replace(self.group, target=assign(members.values(), zones), zones=zones)

    def _learn_zones(self, event: Heartbeat) -> bool:
        """Remember where partitions are led, and return whether any has changed its zone."""
        known = self.group.zones
        newer = newer_zones(known, event.zones or {})
        if newer:
            self.group = replace(self.group, zones={**known, **newer})
        return any(vcid not in known or known[vcid].zones != newer[vcid].zones for vcid in newer)


def _updated(member: GroupMember, event: Heartbeat) -> GroupMember:
    topics = member.topics if event.topics is None else event.topics
    return structs.replace(member, topics=topics, **event.settings)


def _has_missed_answer(member: GroupMember, event: Heartbeat) -> bool:
    """Return whether the member only lacks the response that gave it its current epoch."""
    return (
        event.epoch == member.previous_epoch
        and event.owned is not None
        and event.owned <= {*member.assigned, *member.revoking}
    )
