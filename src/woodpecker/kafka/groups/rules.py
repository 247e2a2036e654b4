"""The pure rules of a consumer group in the classic protocol: its membership and its rebalances.

A group goes from EMPTY through JOINING and SYNCING to STABLE. It returns to JOINING whenever a
member joins, leaves, times out or changes its subscription. JOINING ends when all members have
rejoined and no member id is pending, or when the longest rebalance timeout has passed. Members that
did not rejoin are then removed. In SYNCING, all members wait for the group leader's assignments.

``step`` takes an event and returns the next state and the effects to carry out, in order. A
``Record`` must be durable before the replies after it are sent, so that the next coordinator knows
every generation that a client has seen. Events that arrive meanwhile wait. Assignments are not
recorded, because members ask the group leader for them again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace

from woodpecker.kafka.groups.subscriptions import assigned_partitions, subscribed_topics
from woodpecker.kafka.groups.values import (
    FIRST_WAIT_MS,
    HEARTBEATS_PER_SESSION,
    MEMBERS_MAX,
    NAMES_MAX_BYTES,
    NOBODY,
    PENDING_MS,
    REBALANCE_MIN_MS,
    SESSION_MAX_MS,
    SESSION_MIN_MS,
    Beat,
    Effect,
    Event,
    Join,
    Joined,
    Leave,
    LiveGroup,
    LiveMember,
    Phase,
    Record,
    Reply,
    Sync,
    Synced,
    Tick,
    holder_of,
    member_error,
    to_record,
)
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.groups.members import MatchedTopic

Step = tuple[LiveGroup, tuple[Effect, ...]]


def step(
    group: LiveGroup,
    event: Event,
    now_ms: float,
    *,
    first_wait_ms: int = FIRST_WAIT_MS,
    sessions_ms: tuple[int, int] = (SESSION_MIN_MS, SESSION_MAX_MS),
) -> Step:
    """Return the group's next state, and the effects to carry out.

    Args:
        first_wait_ms: how long an empty group waits for more members after the first has joined.
        sessions_ms: the shortest and the longest session timeout that a member may ask for.
    """
    rules = _Rules(group, now_ms, first_wait_ms, sessions_ms)
    match event:
        case Join():
            rules.join(event)
        case Sync():
            rules.sync(event)
        case Beat():
            rules.beat(event)
        case Leave():
            rules.leave(event)
        case Tick():
            rules.tick()
    return rules.group, tuple(rules.effects)


def _common(members: Iterable[LiveMember]) -> set[str]:
    """Return the protocols that all members support, ignoring members whose protocols are unknown."""
    sets = [{name for name, _ in one.protocols} for one in members if one.protocols]
    return set.intersection(*sets) if sets else set()


def _limit_error(group: LiveGroup, event: Join) -> Error:
    """Refuse a member that would exceed a limit, before it can keep the others from rebalancing."""
    protocol = max((name.encode() for name, _ in event.protocols), key=len)
    names = (event.fresh_id, event.instance, event.client, event.host, event.protocol_type)
    if len("".join(names).encode()) + len(protocol) > NAMES_MAX_BYTES:
        return Error.INVALID_REQUEST
    if len(group.members) < MEMBERS_MAX or event.member in group.members:
        return Error.NONE
    is_back = bool(event.instance) and holder_of(group, event.instance) is not None
    return Error.NONE if is_back else Error.GROUP_MAX_SIZE_REACHED


class _Rules:
    """Applies one event, and leaves the result in ``group`` and ``effects``."""

    def __init__(
        self, group: LiveGroup, now_ms: float, first_wait_ms: int, sessions_ms: tuple[int, int]
    ) -> None:
        self.group = group
        self.effects: list[Effect] = []
        self._now_ms = now_ms
        self._first_wait_ms = first_wait_ms
        self._session_min_ms, self._session_max_ms = sessions_ms

    # --- small changes ---

    def _change(self, **changes: object) -> None:
        self.group = replace(self.group, **changes)  # type: ignore[arg-type]

    def _put(self, member: LiveMember) -> None:
        self._change(members={**self.group.members, member.id: member})

    def _drop(self, *ids: str) -> None:
        members = self.group.members
        self._change(members={key: one for key, one in members.items() if key not in ids})

    def _forget_pending(self, key: str) -> None:
        pending = self.group.pending
        self._change(pending={one: until for one, until in pending.items() if one != key})

    def _reply(self, call: int | None, answer: Joined | Synced | Error) -> None:
        if call is not None:
            self.effects.append(Reply(call, answer))

    def _alive(self, member: LiveMember, *, is_unheard: bool = False) -> LiveMember:
        dead_ms = self._now_ms + member.session_timeout_ms
        return replace(member, dead_ms=dead_ms, is_unheard=is_unheard)

    # --- joining ---

    def join(self, event: Join) -> None:
        error = self._join_error(event)
        if error:
            self._reply(event.call, Joined(error=error, member=event.member))
            return
        holder = holder_of(self.group, event.instance) if event.instance else None
        if event.member == NOBODY:
            self._join_new(event, holder)
        elif event.member in self.group.pending:
            self._forget_pending(event.member)
            self._add(event, event.member)
        else:
            self._join_again(event, self.group.members[event.member])

    def _join_error(self, event: Join) -> Error:
        group = self.group
        if not self._session_min_ms <= event.session_timeout_ms <= self._session_max_ms:
            return Error.INVALID_SESSION_TIMEOUT
        if not event.protocol_type or not event.protocols:
            return Error.INCONSISTENT_GROUP_PROTOCOL
        if event.member != NOBODY and event.member not in group.pending:
            error = member_error(group, event.member, event.instance)
            if error:
                return error
        if error := _limit_error(group, event):
            return error
        others = [one for one in group.members.values() if one.id != event.member]
        common = _common(others)
        names = {name for name, _ in event.protocols}
        is_other_type = bool(others) and event.protocol_type != group.protocol_type
        if is_other_type or (common and not common & names):
            return Error.INCONSISTENT_GROUP_PROTOCOL
        return Error.NONE

    def _join_new(self, event: Join, holder: LiveMember | None) -> None:
        if holder is not None:
            self._return(event, holder)
        elif event.id_first and not event.instance:
            until = self._now_ms + min(event.session_timeout_ms, PENDING_MS)
            self._change(pending={**self.group.pending, event.fresh_id: until})
            answer = Joined(error=Error.MEMBER_ID_REQUIRED, member=event.fresh_id)
            self._reply(event.call, answer)
        else:
            self._add(event, event.fresh_id)

    def _return(self, event: Join, before: LiveMember) -> None:
        """Give a returning static member its new id, and rebalance only if its protocol differs."""
        group = self.group
        self._fence(before)
        member = self._wanting(event, replace(before, id=event.fresh_id))
        members = {
            member.id if key == before.id else key: member if key == before.id else one
            for key, one in group.members.items()
        }
        leader = member.id if group.leader == before.id else group.leader
        self._change(members=members, leader=leader)
        is_same = _chosen(members.values()) == group.protocol and before.assignment is not None
        if group.phase is not Phase.STABLE or not is_same:
            self._wait_for_others(member, event.call)
            return
        if leader == member.id:
            self._change(watched=subscribed_topics(self.group), examined=())
        self._record()
        # The reply names the old leader, so that this member does not compute new assignments.
        self._reply(event.call, self._joined(member, leader=group.leader))

    def _fence(self, member: LiveMember) -> None:
        """Fail the requests that still wait under the old id of a static member."""
        self._reply(member.joining, Joined(error=Error.FENCED_INSTANCE_ID, member=member.id))
        self._reply(member.syncing, Synced(error=Error.FENCED_INSTANCE_ID))

    def _wanting(self, event: Join, member: LiveMember) -> LiveMember:
        return self._alive(
            replace(
                member,
                client=event.client,
                host=event.host,
                session_timeout_ms=event.session_timeout_ms,
                rebalance_timeout_ms=event.rebalance_timeout_ms,
                protocols=event.protocols,
                joining=None,
                syncing=None,
            )
        )

    def _add(self, event: Join, key: str) -> None:
        if not self.group.members:
            self._change(protocol_type=event.protocol_type)
        member = self._wanting(event, LiveMember(id=key, instance=event.instance))
        self._shorten_former_sessions(member)
        self._wait_for_others(member, event.call)

    def _shorten_former_sessions(self, new: LiveMember) -> None:
        """Wait for only one heartbeat of the members that may be the newcomer itself [C354].

        After a session without responses, librdkafka drops its id and joins as a new member. If the
        server has extended that session, the whole group would wait for an id that nobody uses.
        """
        for one in self.group.members.values():
            is_alike = (one.client, one.host, one.instance) == (new.client, new.host, new.instance)
            if one.is_unheard and is_alike:
                due_ms = self._now_ms + one.session_timeout_ms / HEARTBEATS_PER_SESSION
                if due_ms < one.dead_ms:
                    self._put(replace(one, dead_ms=due_ms))

    def _join_again(self, event: Join, before: LiveMember) -> None:
        group = self.group
        is_same = before.protocols == event.protocols
        is_told = group.phase is Phase.SYNCING or (
            group.phase is Phase.STABLE and before.id != group.leader
        )
        self._reply(before.joining, Joined(error=Error.REBALANCE_IN_PROGRESS, member=before.id))
        self._reply(before.syncing, Synced(error=Error.REBALANCE_IN_PROGRESS))
        member = self._wanting(event, before)
        if is_same and is_told:
            self._put(member)
            self._reply(event.call, self._joined(member))
        else:
            self._wait_for_others(member, event.call)

    def _wait_for_others(self, member: LiveMember, call: int) -> None:
        self._put(replace(member, joining=call))
        self._rebalance()

    def _rebalance(self) -> None:
        """Make all members rejoin, and tell those that wait for an assignment at once."""
        group = self.group
        if group.phase is not Phase.JOINING:
            for member in group.members.values():
                if member.syncing is not None:
                    self._reply(member.syncing, Synced(error=Error.REBALANCE_IN_PROGRESS))
                    self._put(self._alive(replace(member, syncing=None)))
            is_first = group.phase is Phase.EMPTY
            wait_ms = self._first_wait_ms if is_first else self._longest_ms()
            deadline_ms = self._now_ms + wait_ms
            self._change(phase=Phase.JOINING, is_first=is_first, deadline_ms=deadline_ms)
        self._complete_if_all_joined()

    def _longest_ms(self) -> int:
        times = [one.rebalance_timeout_ms for one in self.group.members.values()]
        return max((*times, REBALANCE_MIN_MS))

    def _complete_if_all_joined(self) -> None:
        group = self.group
        if group.phase is not Phase.JOINING:
            return
        is_over = self._now_ms >= group.deadline_ms
        is_whole = not group.pending and all(
            member.joining is not None for member in group.members.values()
        )
        if is_over or not group.members or (is_whole and not group.is_first):
            self._complete()

    def _complete(self) -> None:
        """Start the next generation with the members that have rejoined.

        Static members stay too, because they may only be restarting.
        """
        members = self.group.members
        self._drop(
            *[key for key, one in members.items() if one.joining is None and not one.instance]
        )
        joined = [one for one in self.group.members.values() if one.joining is not None]
        if not joined and self.group.members:
            self._change(deadline_ms=self._now_ms + self._longest_ms())
            return
        number = self.group.generation + 1
        if not joined:
            kind, pending = self.group.protocol_type, self.group.pending
            self.group = LiveGroup(generation=number, protocol_type=kind, pending=pending)
            self._record()
            return
        ids = [one.id for one in joined]
        self._change(
            phase=Phase.SYNCING,
            generation=number,
            protocol=_chosen(self.group.members.values()),
            leader=self.group.leader if self.group.leader in ids else ids[0],
            deadline_ms=self._now_ms + self._longest_ms(),
            is_first=False,
            watched=(),
            examined=(),
        )
        self._record()
        for one in joined:
            self._reply(one.joining, self._joined(one))
        for one in self.group.members.values():
            fresh = one if one.joining is None else self._alive(one)
            self._put(replace(fresh, joining=None, assignment=None))

    def _joined(self, member: LiveMember, leader: str = "") -> Joined:
        group = self.group
        leader = leader or group.leader
        members = tuple(
            (one.id, one.instance, dict(one.protocols).get(group.protocol, b""))
            for one in (group.members.values() if member.id == leader else ())
        )
        return Joined(
            member=member.id,
            generation=group.generation,
            protocol=group.protocol,
            leader=leader,
            members=members,
        )

    def _record(self) -> None:
        self.effects.append(Record(to_record(self.group)))

    # --- assignments ---

    def sync(self, event: Sync) -> None:
        error = member_error(self.group, event.member, event.instance)
        if not error and event.generation != self.group.generation:
            error = Error.ILLEGAL_GENERATION
        if not error and self.group.phase is Phase.JOINING:
            error = Error.REBALANCE_IN_PROGRESS
        if not error and (
            event.protocol_type not in (None, self.group.protocol_type)
            or event.protocol not in (None, self.group.protocol)
        ):
            error = Error.INCONSISTENT_GROUP_PROTOCOL
        if error:
            self._reply(event.call, Synced(error=error))
            return
        member = self._alive(self.group.members[event.member])
        self._reply(member.syncing, Synced(error=Error.REBALANCE_IN_PROGRESS))
        self._put(replace(member, syncing=event.call))
        if self.group.phase is Phase.SYNCING and event.member == self.group.leader:
            self._assign(event.assignments)
        elif self.group.phase is Phase.STABLE:
            self._tell(event.member)

    def _assign(self, assignments: Mapping[str, bytes]) -> None:
        self._change(phase=Phase.STABLE)
        for key, member in self.group.members.items():
            self._put(replace(member, assignment=assignments.get(key, b"")))
        if self.group.left_out:
            self._change(left_out=self.group.left_out - assigned_partitions(self.group))
        for key, member in self.group.members.items():
            if member.syncing is not None:
                self._tell(key)

    def _tell(self, key: str) -> None:
        """Send a member its assignment, or rebalance if this coordinator does not know it."""
        member = self.group.members[key]
        if member.assignment is None:
            self._rebalance()
        else:
            synced = Synced(
                assignment=member.assignment,
                protocol_type=self.group.protocol_type,
                protocol=self.group.protocol,
            )
            self._reply(member.syncing, synced)
            self._put(self._alive(replace(member, syncing=None)))

    # --- heartbeats, leaving and timeouts ---

    def beat(self, event: Beat) -> None:
        error = member_error(self.group, event.member, event.instance)
        if not error and event.generation != self.group.generation:
            error = Error.ILLEGAL_GENERATION
        if not error:
            member = self.group.members[event.member]
            # librdkafka retries old commits under an id that it has already dropped [C354].
            self._put(self._alive(member, is_unheard=event.is_commit and member.is_unheard))
            if event.topics and self.group.watched and self.group.phase is Phase.STABLE:
                self._examine(event.topics)
            if self.group.phase is Phase.JOINING:
                error = Error.REBALANCE_IN_PROGRESS
        self._reply(event.call, error)

    def _examine(self, topics: tuple[MatchedTopic, ...]) -> None:
        """Rebalance if nobody reads a partition, unless the assignor has left it out on purpose."""
        group = self.group
        if topics == group.examined:
            return
        existing = frozenset((name, index) for name, _, count in topics for index in range(count))
        unread = existing - assigned_partitions(group)
        self._change(examined=topics, left_out=unread)
        if unread - group.left_out:
            self._rebalance()

    def leave(self, event: Leave) -> None:
        key = event.member
        if event.instance and key == NOBODY:
            holder = holder_of(self.group, event.instance)
            key = NOBODY if holder is None else holder.id
        if key in self.group.pending:
            self._reply(event.call, Error.NONE)
            self._forget_pending(key)
            self._complete_if_all_joined()
            return
        error = member_error(self.group, key, event.instance)
        if not error:
            self._remove(key)
        # The reply follows the record, so that the next coordinator also knows of the departure.
        self._reply(event.call, error)

    def _remove(self, *ids: str) -> None:
        for key in ids:
            member = self.group.members[key]
            self._reply(member.joining, Joined(error=Error.UNKNOWN_MEMBER_ID, member=key))
            self._reply(member.syncing, Synced(error=Error.UNKNOWN_MEMBER_ID))
        gone = [replace(self.group.members[key], session_timeout_ms=0) for key in ids]
        self._drop(*ids)
        self._rebalance()
        if self.group.phase is Phase.JOINING:
            # With a session timeout of 0, the next coordinator removes them at once and rebalances.
            members = {one.id: one for one in gone} | dict(self.group.members)
            self.effects.append(Record(to_record(replace(self.group, members=members))))

    def tick(self) -> None:
        group, now_ms = self.group, self._now_ms
        self._change(pending={key: at for key, at in group.pending.items() if at > now_ms})
        dead = [
            key
            for key, member in group.members.items()
            if member.dead_ms <= now_ms and member.joining is None and member.syncing is None
        ]
        if group.phase is Phase.SYNCING and now_ms >= group.deadline_ms:
            dead = [key for key, member in group.members.items() if member.syncing is None]
        if dead:
            self._remove(*dead)
        else:
            self._complete_if_all_joined()


def _chosen(members: Iterable[LiveMember]) -> str:
    """Return the protocol that most members prefer, among those that all support."""
    members = list(members)
    common = _common(members)
    liked = (next((name for name, _ in one.protocols if name in common), "") for one in members)
    votes = Counter(name for name in liked if name)
    return max(votes, key=lambda name: (votes[name], name), default="")
