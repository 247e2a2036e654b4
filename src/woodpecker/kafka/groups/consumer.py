"""The rules of a group that uses Kafka's consumer protocol (KIP-848). Pure.

The coordinator computes a target assignment, and each heartbeat moves one member towards it. The
member is first told to release what it must not keep. Once it has, it gets those of its target
partitions that nobody else owns [C80].

``ConsumerRules.step`` takes the events that have arrived together, and returns the changes to record
and the replies. The changes must be durable before the replies are sent [C79]. A step first notes
who joins, leaves or subscribes, then computes at most one target, and then moves members [C653].

Unlike in Kafka, a member's epoch changes only when it gains or releases partitions. A rebalance
therefore writes nothing for members that it does not affect, and does not abort their transactions.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import field, replace

from msgspec import Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.groups.assignors import Target, assign
from woodpecker.kafka.groups.locality import LeaderZones, newer_zones
from woodpecker.kafka.groups.topic_changes import (
    Matches,
    TopicChanges,
    Topics,
    changes_in,
    expected_after,
)
from woodpecker.kafka.groups.values import MEMBERS_MAX, Leave, Tick
from woodpecker.kafka.wire.errors import Error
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
        expected: The topics that the target assumes for members that have yet to find them [C654].
        zones: Where the subscribed partitions are led. Only groups with racks track this.
        session_ends_ms: When each member is removed unless it sends a heartbeat.
        release_by_ms: When each member that must release partitions is removed unless it has.
        session_ms, heartbeat_ms: The broker's settings for all members.
    """

    epoch: int = 0
    members: Mapping[str, GroupMember] = field(default_factory=dict)
    target: Target = field(default_factory=dict)
    expected: Mapping[str, Topics] = field(default_factory=dict)
    zones: LeaderZones = field(default_factory=dict)
    session_ends_ms: Mapping[str, float] = field(default_factory=dict)
    release_by_ms: Mapping[str, float] = field(default_factory=dict)
    session_ms: int = SESSION_MS
    heartbeat_ms: int = HEARTBEAT_MS


class Heartbeat(Struct, frozen=True, kw_only=True):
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
    settings: Mapping[str, object] = {}
    topics: tuple[MatchedTopic, ...] | None = None
    zones: LeaderZones | None = None
    owned: frozenset[Partition] | None = None


class Answer(Struct, frozen=True, kw_only=True):
    """The reply to a heartbeat. ``assigned`` is None if the member already knows its partitions."""

    error: Error = Error.NONE
    epoch: int = 0
    interval_ms: int = 0
    assigned: tuple[Partition, ...] | None = None


Change = GroupMember | str  # a member's new state, or the id of one that is removed
Event = Heartbeat | Leave | Tick  # with a LeaveGroup request, tools remove members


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
        session_ends_ms={member.id: now_ms + session_ms for member in members},
        release_by_ms={
            member.id: now_ms + member.rebalance_timeout_ms for member in members if member.revoking
        },
    )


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
    is_stable = all(
        member.assigned == group.target[member.id] and not member.revoking for member in members
    )
    return "Stable" if is_stable else "Reconciling"


class ConsumerRules:
    """Applies events to its own copy of a group.

    Attributes:
        group: The current state. Its mappings change in place.
        rack_count: How many members have named their rack.
    """

    def __init__(self, group: Consumers, matches: Matches) -> None:
        self._members, self._expected = dict(group.members), dict(group.expected)
        self._sessions, self._releases = dict(group.session_ends_ms), dict(group.release_by_ms)
        self.group = replace(
            group,
            members=self._members,
            expected=self._expected,
            session_ends_ms=self._sessions,
            release_by_ms=self._releases,
        )
        self.rack_count = 0
        self._matches = matches
        self._holders: dict[str, GroupMember] = {}  # by instance
        self._owners: dict[Partition, str] = {}
        for member in self._members.values():
            self._index(member)
        self._topics = _topics_of(self._members.values())
        self._due_ms = self._first_deadline_ms()
        self._now_ms = 0.0
        # These describe the current step. A draft is a member that waits for the step's target.
        self._changes: list[Change] = []
        self._drafts: dict[str, GroupMember] = {}
        self._newcomer_count = 0
        self._topic_changes: TopicChanges = {}
        self._needs_target = False

    @property
    def due_ms(self) -> float | None:
        """The time before which no ``Tick`` is needed, or None if the group has no members."""
        return self._due_ms if self._members else None

    def step(self, events: Iterable[Event], now_ms: float) -> tuple[list[Change], list[Answer]]:
        """Apply events in order, and return the changes and an answer for each that was applied.

        A second event of one member ends the step, because it depends on the answer to the first.
        """
        self._now_ms, self._changes, self._drafts = now_ms, [], {}
        self._newcomer_count, self._topic_changes, self._needs_target = 0, {}, False
        results: list[Answer | Heartbeat] = []
        instances: set[str] = set()
        for event in events:
            if isinstance(event, Tick):
                if self._drafts:
                    break
            elif self._has_draft(event) or event.instance in instances:
                break
            elif event.instance:
                instances.add(event.instance)
            results.append(self._take(event))
        if self._needs_target:
            self._retarget()
        answers = [
            result if isinstance(result, Answer) else self._move(result) for result in results
        ]
        return self._changes, answers

    def renew(self, event: Heartbeat, now_ms: float) -> Answer | None:
        """Answer a heartbeat that only renews a session, or return None if it needs a step."""
        member = self._members.get(event.member)
        if member is None or not JOIN < event.epoch == member.epoch:
            return None
        is_unchanged = (
            not (event.settings or member.revoking or member.id in self._expected)
            and event.instance in ("", member.instance)
            and event.topics in (None, member.topics)
            and member.assigned == self.group.target[member.id]
            and (event.owned is None or event.owned == set(member.assigned))
            and not (event.zones and newer_zones(self.group.zones, event.zones))
        )
        if not is_unchanged:
            return None
        self._now_ms = now_ms
        return self._answer(member, tells_assignment=False)

    def excuse(self, held_ms: Mapping[str, float]) -> None:
        """Let the sessions of members run from the time until which their heartbeats were held."""
        for key, at_ms in held_ms.items():
            self._sessions[key] = max(self._sessions[key], at_ms + self.group.session_ms)

    def note_written(self, now_ms: float) -> None:
        """Extend the sessions of those who have waited for the last step's records."""
        self.excuse(dict.fromkeys(self._drafts, now_ms))

    # --- before the target: who is a member, and what each subscribes to ---

    def _has_draft(self, event: Heartbeat | Leave) -> bool:
        holder = self._holders.get(event.instance)
        return event.member in self._drafts or (holder is not None and holder.id in self._drafts)

    def _take(self, event: Event) -> Answer | Heartbeat:
        """Return the answer, or the heartbeat if its answer depends on the target."""
        if isinstance(event, Tick):
            timers = (*self._sessions.items(), *self._releases.items())
            for key in dict.fromkeys(key for key, due_ms in timers if due_ms <= self._now_ms):
                self._remove(key)
            self._due_ms = self._first_deadline_ms()
            return Answer()
        if isinstance(event, Heartbeat) and event.epoch == JOIN:
            return self._join(event)
        holder = self._holders.get(event.instance)
        member = holder if event.instance else self._members.get(event.member)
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

    def _join(self, event: Heartbeat) -> Answer | Heartbeat:
        """Admit a member. One that joins again has dropped its partitions, but gets them back."""
        holder = self._holders.get(event.instance)
        if holder is not None and holder.id != event.member and holder.epoch != AWAY:
            return Answer(error=Error.UNRELEASED_INSTANCE_ID)
        before = holder or self._members.get(event.member)
        if before is None and len(self._members) + self._newcomer_count >= MEMBERS_MAX:
            return Answer(error=Error.GROUP_MAX_SIZE_REACHED)
        if before is not None and before.id != event.member:
            self._remove(before.id)
        assigned = () if before is None else before.assigned
        new = GroupMember(id=event.member, instance=event.instance, assigned=assigned)
        member = self._drafts[new.id] = _updated(new, event)
        self._newcomer_count += member.id not in self._members
        self._learn_zones(event)
        self._subscribe(member)
        return event

    def _continue(self, before: GroupMember, event: Heartbeat) -> Answer | Heartbeat:
        """Handle the heartbeat of a member that has joined."""
        if event.epoch != before.epoch and not _has_missed_answer(before, event):
            return Answer(error=Error.FENCED_MEMBER_EPOCH)
        member = self._drafts[before.id] = _updated(before, event)
        if self._learn_zones(event) or member.assignor != before.assignor:
            self._needs_target = True
        if (member.names, member.pattern) != (before.names, before.pattern):
            self._subscribe(member)
        elif event.topics is not None:
            expected = self._expected.pop(member.id, before.topics)
            if member.topics != expected:
                self._topic_changes |= changes_in(member.topics, before.topics, expected)
                self._needs_target = True
        return event

    def _subscribe(self, member: GroupMember) -> None:
        """Note a new subscription, whose lookup may be the first to have found a topic."""
        self._expected.pop(member.id, None)
        self._topic_changes |= {
            topic[0]: topic for topic in member.topics if topic not in self._topics
        }
        self._needs_target = True

    def _retarget(self) -> None:
        members = self._members | self._drafts
        if self._topic_changes:
            self._expected = expected_after(
                self._topic_changes, members.values(), self._expected, self._matches
            )
        for key, topics in self._expected.items():
            members[key] = structs.replace(members[key], topics=topics)
        self._topics = _topics_of(members.values())
        subscribed = {vcid for _, vcid, _ in self._topics}
        zones = {vcid: topic for vcid, topic in self.group.zones.items() if vcid in subscribed}
        target = assign(members.values(), zones)
        self.group = replace(self.group, target=target, zones=zones, expected=self._expected)

    # --- after the target: each member's next partitions ---

    def _move(self, event: Heartbeat) -> Answer:
        member = self._drafts[event.member]
        if event.epoch == JOIN:
            epoch = self.group.epoch + 1
            member = structs.replace(
                member,
                epoch=epoch,
                previous_epoch=epoch,
                oldest_epoch=epoch,
                assigned=self.available(member, self.group.target[member.id]),
            )
            self._store(member)
            return self._answer(member, tells_assignment=True)
        before = self._members[member.id]
        # A heartbeat with the previous epoch may be an old one, so it proves no release.
        if event.epoch == before.epoch:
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
            kept = tuple(partition for partition in member.assigned if partition not in surplus)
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
        if member.id in self._expected:
            # Its user may not be allowed to read the other topics [C654].
            readable = {vcid for _, vcid, _ in member.topics}
            target = tuple(partition for partition in target if partition[0] in readable)
        return tuple(
            partition for partition in target if self._owners.get(partition, member.id) == member.id
        )

    def _answer(self, member: GroupMember, *, tells_assignment: bool) -> Answer:
        group = self.group
        self._start_timer(self._sessions, member.id, group.session_ms)
        interval_ms = group.heartbeat_ms
        if member.assigned != group.target[member.id]:
            waiting_ms = max(WAITING_HEARTBEAT_MS, WAITING_MS_PER_MEMBER * len(group.members))
            interval_ms = min(waiting_ms, interval_ms)
        assigned = member.assigned if tells_assignment else None
        return Answer(epoch=member.epoch, interval_ms=interval_ms, assigned=assigned)

    # --- small changes ---

    def _store(self, member: GroupMember) -> None:
        before = self._members.get(member.id)
        if not member.revoking:
            self._releases.pop(member.id, None)
        elif before is None or before.revoking != member.revoking:
            self._start_timer(self._releases, member.id, member.rebalance_timeout_ms)
        if before is not None:
            self._unindex(before)
        self._index(member)
        self._members[member.id] = member
        if member.epoch > self.group.epoch:
            self.group = replace(self.group, epoch=member.epoch)
        self._changes.append(member)

    def _remove(self, key: str) -> None:
        self._unindex(self._members.pop(key))
        for table in (self._sessions, self._releases, self._expected):
            table.pop(key, None)
        self._changes.append(key)
        self._needs_target = True

    def _index(self, member: GroupMember) -> None:
        self.rack_count += bool(member.rack)
        self._owners.update(dict.fromkeys(member.assigned + member.revoking, member.id))
        if member.instance:
            self._holders[member.instance] = member

    def _unindex(self, member: GroupMember) -> None:
        self.rack_count -= bool(member.rack)
        self._holders.pop(member.instance, None)
        for partition in member.assigned + member.revoking:
            self._owners.pop(partition, None)

    def _start_timer(self, timers: dict[str, float], key: str, after_ms: int) -> None:
        timers[key] = self._now_ms + after_ms
        self._due_ms = min(self._due_ms, timers[key])

    def _first_deadline_ms(self) -> float:
        return min((*self._sessions.values(), *self._releases.values()), default=math.inf)

    def _learn_zones(self, event: Heartbeat) -> bool:
        """Remember where partitions are led, and return whether any has changed its zone."""
        known = self.group.zones
        newer = newer_zones(known, event.zones or {})
        if newer:
            self.group = replace(self.group, zones={**known, **newer})
        return any(vcid not in known or known[vcid].zones != newer[vcid].zones for vcid in newer)


def _topics_of(members: Iterable[GroupMember]) -> set[MatchedTopic]:
    return {topic for topics in {member.topics for member in members} for topic in topics}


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
