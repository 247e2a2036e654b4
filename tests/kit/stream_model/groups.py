"""A group of Kafka's consumers: members that come, die and come back, and coordinators that die in mid-answer.

The machine is the real one. A client hears an answer at once, or never; a coordinator that dies after any of its
effects is followed by one that knows what was recorded. The requests of several clients may share a step
and its record [C650]. Part "stream-groups".
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations
from typing import Any, NamedTuple

from msgspec import structs
from tests.kit.model import cases

from woodpecker.kafka.groups.rules import ClassicRules
from woodpecker.kafka.groups.values import (
    NOBODY,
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
    may_commit,
    next_ms,
    restored,
    to_record,
)
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.groups.records import Generation

SESSION_MS, REBALANCE_MS = 10_000, 20_000
OUT, JOINING, DIVIDING, SYNCING, IN = "out", "joining", "dividing", "syncing", "in"
GONE = "gone"  # left, and does not come back
NOTHING: Any = ()  # an empty mapping that can be hashed


class Client(NamedTuple):
    """One consumer. ``part``: what it was given, under ``generation``; 0: nothing.

    ``late``: a commit that is still on its way when it joins again: generation and part.
    """

    doing: str = OUT
    id: str = ""
    generation: int = -1
    part: int = 0
    members: tuple[str, ...] = ()  # told to the leader
    late: tuple[int, int] = (-1, 0)


class Frozen(NamedTuple):
    """A group with values that can be hashed: its own members and pending ids are empty; times count from now."""

    group: LiveGroup
    members: tuple[LiveMember, ...]
    pending: tuple[tuple[str, float], ...]


class State(NamedTuple):
    """Everything."""

    frozen: Frozen
    recorded: Generation | None
    clients: tuple[Client, ...]
    ids: int
    deaths: int
    crashes: int
    leaves: int
    has_lost_leave: bool = False  # a leave was confirmed before it was recorded


def freeze(group: LiveGroup, now_ms: float = 0.0) -> Frozen:
    members = tuple(
        structs.replace(one, dead_ms=max(one.dead_ms - now_ms, 0.0))
        for one in group.members.values()
    )
    pending = tuple((key, max(until - now_ms, 0.0)) for key, until in group.pending.items())
    is_timed = group.phase in (Phase.JOINING, Phase.SYNCING)
    deadline_ms = max(group.deadline_ms - now_ms, 0.0) if is_timed else 0.0
    rest = replace(group, members=NOTHING, pending=NOTHING, deadline_ms=deadline_ms)
    return Frozen(rest, members, pending)


def thaw(frozen: Frozen) -> LiveGroup:
    members = {one.id: one for one in frozen.members}
    return replace(frozen.group, members=members, pending=dict(frozen.pending))


Step = tuple[LiveGroup, list[Effect]]


def step(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Apply events as the coordinator does, which may answer a lone heartbeat at once."""
    rules, first = ClassicRules(group, first_wait_ms=0), events[0]
    if isinstance(first, Beat) and len(events) == 1:
        error = rules.renew(first, now_ms)
        if error is not None:
            return rules.group, [Reply(first.call, error)]
    effects = rules.step(events, now_ms)
    return rules.group, effects


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    step: Callable[[LiveGroup, Sequence[Event], float], Step] = step
    restored: Callable[[Generation | None, float], LiveGroup] = restored
    may_commit: Callable[..., Error] = may_commit


RULES = Rules()


def answers_first(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Mutant: clients hear of a generation before it is durable."""
    group, effects = step(group, events, now_ms)
    return group, sorted(effects, key=lambda effect: isinstance(effect, Record))


def leaves_unseen(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Mutant: nobody looks whether a join is complete when a member leaves."""
    after, effects = step(group, events, now_ms)
    event = events[0]
    if isinstance(event, Leave) and group.phase is Phase.JOINING and event.member in group.members:
        members = {key: one for key, one in group.members.items() if key != event.member}
        return replace(group, members=members, deadline_ms=1e12), []
    return after, effects


def _one_by_one(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    effects: list[Effect] = []
    for event in events:
        group, more = step(group, [event], now_ms)
        effects += more
    return group, effects


def keeps_first_record(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Mutant: the shared record has only the first change, so commits meet an unwritten generation."""
    group, effects = _one_by_one(group, events, now_ms)
    later = [one for one in effects if isinstance(one, Record)][1:]
    return group, [one for one in effects if one not in later]


def answers_between(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Mutant: only the last record is written, and the replies before it do not wait for it."""
    group, effects = _one_by_one(group, events, now_ms)
    earlier = [one for one in effects if isinstance(one, Record)][:-1]
    return group, [one for one in effects if one not in earlier]


def keeps_old_assignments(group: LiveGroup, events: Sequence[Event], now_ms: float) -> Step:
    """Mutant: the record of a new generation has the assignments of the last one [C655]."""
    after, effects = step(group, events, now_ms)
    if after.generation != group.generation:
        stale = {key: group.members.get(key, one) for key, one in after.members.items()}
        effects[0] = Record(to_record(replace(after, members=stale)))
    return after, effects


def any_generation(group: LiveGroup, member: str, instance: str, generation: int) -> Error:
    """Mutant: a member may commit whatever generation it speaks of."""
    known = max(generation, group.generation)
    return may_commit(group, member, instance, known)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world."""

    clients: int = 2
    deaths: int = 0
    crashes: int = 0
    leaves: int = 0
    shares_steps: bool = False
    is_static: bool = False

    def __str__(self) -> str:
        faults = f"{self.deaths} deaths, {self.crashes} crashes, {self.leaves} leaves"
        kind = "static clients" if self.is_static else "clients"
        return f"{self.clients} {kind}, {faults}" + ", shared steps" * self.shares_steps


class GroupModel:
    """A world of ``setup`` under ``rules``."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup = setup
        self.rules = rules

    def starts(self) -> list[State]:
        setup = self.setup
        clients = (Client(),) * setup.clients
        return [
            State(freeze(LiveGroup()), None, clients, 0, setup.deaths, setup.crashes, setup.leaves)
        ]

    def canonical(self, state: State) -> State:
        """Only the order of ids and generations matters: else there would be no end of them."""
        return _renumbered(state)

    def tell(self, before: State, move: Any, after: State) -> str:
        group = after.frozen.group
        return f"{' '.join(map(str, move))}   [{group.phase}, generation {group.generation}]"

    def fault(self, state: State) -> str | None:
        """A part is committed by one member at a time, and nobody knows more than what is durable."""
        group = thaw(state.frozen)
        number = 0 if state.recorded is None else state.recorded.number
        if any(client.generation > number for client in state.clients):
            return "a client was told of a generation that the next coordinator does not know"
        if group.generation != number:
            return "a commit can meet a generation whose record is not in the log [C350]"
        if any(
            one.assignment is not None and one.id in group.members and group.phase is Phase.SYNCING
            for one in (state.recorded.members if state.recorded else ())
        ):
            return "the next coordinator would hand out the assignment of an earlier generation"
        if state.has_lost_leave:
            return "a member was told that it has left, and the next coordinator would wait for it"
        parts = [
            part
            for client in state.clients
            for generation, part in {(client.generation, client.part), client.late}
            if part and not self.rules.may_commit(group, client.id, "", generation)
        ]
        return "two members may commit one partition" if len(parts) != len(set(parts)) else None

    # --- moves ---

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        requests = []
        for number, client in enumerate(state.clients):
            for what, event in self._events(state, number, client):
                requests.append((number, what, event))
                yield from self._send(state, what, [event])
            if state.deaths and client.doing not in (OUT, GONE):
                fresh = self._with(state, number, Client())
                yield ("client", number, "dies"), fresh._replace(deaths=state.deaths - 1)
        pairs = permutations(requests, 2) if self.setup.shares_steps else ()
        for (one, what, first), (other, what_else, second) in pairs:
            if (
                one != other
                and isinstance(first, Leave) + isinstance(second, Leave) <= state.leaves
            ):
                yield from self._send(state, (*what, "and", *what_else), [first, second])
        yield from self._time(state)

    def _events(self, state: State, number: int, client: Client) -> Iterator[tuple[Any, Event]]:
        if client.doing == OUT:
            yield ("client", number, "joins"), self._join(number, client, state.ids)
        elif client.doing == DIVIDING:
            parts = {key: b"%d" % (at + 1) for at, key in enumerate(client.members)}
            yield (
                ("client", number, "syncs"),
                Sync(
                    call=number, member=client.id, generation=client.generation, assignments=parts
                ),
            )
        elif client.doing == IN:
            generation = client.generation
            yield (
                ("client", number, "lives"),
                Beat(call=number, member=client.id, generation=generation),
            )
            if state.leaves:
                yield ("client", number, "leaves"), Leave(call=number, member=client.id)

    def _join(self, number: int, client: Client, ids: int) -> Join:
        return Join(
            call=number,
            member=client.id,
            fresh_id=f"m{ids + number}",
            id_first=True,
            instance=f"host{number}" if self.setup.is_static else "",
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            protocol_type="consumer",
            protocols=(("range", b""),),
        )

    def _with(self, state: State, number: int, client: Client) -> State:
        clients = state.clients
        return state._replace(clients=(*clients[:number], client, *clients[number + 1 :]))

    def _sent(self, state: State, event: Event) -> State:
        """Return the state in which a client waits for the answer to its request."""
        if isinstance(event, Join):
            client = state.clients[event.call]
            late = (client.generation, client.part) if client.part else client.late
            joining = client._replace(doing=JOINING, part=0, late=late)
            state = self._with(state, event.call, joining)
            state = state._replace(ids=state.ids + len(state.clients))
        elif isinstance(event, Sync):
            client = state.clients[event.call]
            state = self._with(state, event.call, client._replace(doing=SYNCING, members=()))
        elif isinstance(event, Leave):
            state = self._with(state, event.call, Client(GONE))._replace(leaves=state.leaves - 1)
        return state

    def _send(self, state: State, what: Any, events: list[Event]) -> Iterator[tuple[Any, State]]:
        """The whole answer; and, while coordinators may die, every part of it."""
        group, effects = self.rules.step(thaw(state.frozen), events, 0.0)
        for event in events:
            state = self._sent(state, event)
            if isinstance(event, Leave) and _is_confirmed_early(event, state.recorded, effects):
                state = state._replace(has_lost_leave=True)
        for count in range(len(effects) + 1 if state.crashes else 0):
            partly = self._after(state, effects[:count])
            clients = tuple(
                client._replace(doing=OUT) if client.doing in (JOINING, SYNCING) else client
                for client in partly.clients
            )
            next_one = freeze(self.rules.restored(partly.recorded, 0.0))
            yield (
                (*what, "and the coordinator dies after", count, "effects"),
                partly._replace(frozen=next_one, clients=clients, crashes=state.crashes - 1),
            )
        yield what, self._after(state, effects)._replace(frozen=freeze(group))

    def _after(self, state: State, effects: Sequence[Effect]) -> State:
        for effect in effects:
            match effect:
                case Record(generation=generation):
                    state = state._replace(recorded=generation)
                case Reply(call=call, answer=answer) if answer_is_for(state.clients[call], answer):
                    state = self._with(state, call, told(state.clients[call], answer))
        return state

    def _time(self, state: State) -> Iterator[tuple[Any, State]]:
        """Time passes until something is due; whoever lives has said so meanwhile."""
        group = thaw(state.frozen)
        alive = {client.id for client in state.clients if client.doing in (DIVIDING, IN)}
        members = {
            key: structs.replace(one, dead_ms=1e9) if key in alive else one
            for key, one in group.members.items()
        }
        group = replace(group, members=members)
        due_ms = next_ms(group)
        if due_ms is None or due_ms >= 1e9:
            return
        group, effects = self.rules.step(group, [Tick()], due_ms)
        fresh = {
            key: structs.replace(one, dead_ms=due_ms + SESSION_MS) if key in alive else one
            for key, one in group.members.items()
        }
        after = freeze(replace(group, members=fresh), due_ms)
        yield ("time passes",), self._after(state, effects)._replace(frozen=after)


def _is_confirmed_early(leave: Leave, recorded: Generation | None, effects: list[Effect]) -> bool:
    for effect in effects:
        if isinstance(effect, Record):
            recorded = effect.generation
        elif effect == Reply(leave.call, Error.NONE) and recorded is not None:
            return any(
                one.id == leave.member and one.session_timeout_ms for one in recorded.members
            )
    return False


def _renumbered(state: State) -> State:
    group, members, pending = state.frozen
    recorded = state.recorded
    ids = {one.id for one in members} | {key for key, _ in pending} | {group.leader}
    ids |= {name for client in state.clients for name in (client.id, *client.members)}
    generations = {group.generation} | {
        number for client in state.clients for number in (client.generation, client.late[0])
    }
    if recorded is not None:
        ids |= {one.id for one in recorded.members} | {recorded.leader}
        generations.add(recorded.number)
    known = sorted(ids - {NOBODY}, key=lambda name: int(name[1:]))
    names = {NOBODY: NOBODY} | {name: f"m{at}" for at, name in enumerate(known)}
    numbers = _closer(generations)
    clients = tuple(
        client._replace(
            id=names[client.id],
            generation=numbers[client.generation],
            members=tuple(names[name] for name in client.members),
            late=(numbers[client.late[0]], client.late[1]),
        )
        for client in state.clients
    )
    frozen = Frozen(
        replace(group, generation=numbers[group.generation], leader=names[group.leader]),
        tuple(structs.replace(one, id=names[one.id]) for one in members),
        tuple((names[key], until) for key, until in pending),
    )
    if recorded is not None:
        recorded = replace(
            recorded,
            number=numbers[recorded.number],
            leader=names[recorded.leader],
            members=tuple(structs.replace(one, id=names[one.id]) for one in recorded.members),
        )
    return state._replace(frozen=frozen, recorded=recorded, clients=clients, ids=len(known))


def _closer(generations: set[int]) -> dict[int, int]:
    """Smaller numbers in the same order; neighbours stay neighbours, and others do not become any."""
    numbers, last, to = {-1: -1}, -1, -1
    for generation in sorted(generations - {-1}):
        to += min(generation - last, 2)
        numbers[generation], last = to, generation
    return numbers


def answer_is_for(client: Client, answer: object) -> bool:
    """Whether the one who asked is still there and waits for this."""
    if isinstance(answer, Joined):
        return client.doing == JOINING
    return client.doing == SYNCING if isinstance(answer, Synced) else client.doing == IN


def told(client: Client, answer: Joined | Synced | Error) -> Client:
    """What a consumer makes of an answer."""
    error = answer if isinstance(answer, Error) else answer.error
    if error is Error.UNKNOWN_MEMBER_ID:
        return Client()
    match answer:
        case Joined(error=Error.NONE):
            ids = tuple(sorted(key for key, _, _ in answer.members))
            return client._replace(
                doing=DIVIDING, id=answer.member, generation=answer.generation, members=ids
            )
        case Joined():
            return Client(OUT, answer.member)
        case Synced(error=Error.NONE):
            return client._replace(doing=IN, part=int(answer.assignment or b"0"))
    return client if error is Error.NONE else client._replace(doing=OUT)


def all_are_in(_model: GroupModel, state: State) -> bool:
    """Everybody who stays has a part."""
    return all(client.doing == GONE or client.part for client in state.clients)


def _world(setup: Setup, *, is_large: bool = False) -> cases.World:
    make = partial(GroupModel, setup)
    return cases.World(name=str(setup), make=make, is_large=is_large, goal=all_are_in)


def _mutant(name: str, setup: Setup, *, ends: bool = False, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    goal = all_are_in if ends else None
    return cases.Mutant(name=name, make=partial(GroupModel, setup, changed), goal=goal)


THREE = Setup(clients=3, deaths=1, crashes=1)
SHARED = Setup(leaves=2, shares_steps=True)
STATIC = Setup(deaths=1, crashes=1, is_static=True)
GROUPS = cases.Part(
    name="stream-groups",
    worlds=(
        _world(Setup(clients=2)),
        _world(Setup(clients=2, deaths=1)),
        _world(Setup(clients=2, crashes=1)),
        _world(Setup(clients=2, leaves=1)),
        _world(Setup(clients=2, crashes=1, leaves=1)),
        _world(Setup(clients=2, deaths=1, crashes=1, leaves=1), is_large=True),
        _world(SHARED),
        _world(replace(SHARED, crashes=1), is_large=True),
        _world(STATIC, is_large=True),
        # With three clients, a complete search takes gigabytes and does not end in 15 minutes.
        cases.World(
            name=f"{THREE}, up to 11 moves",
            make=partial(GroupModel, THREE),
            is_large=True,
            max_depth=11,
        ),
    ),
    mutants=(
        _mutant("answers before the record", Setup(crashes=1), step=answers_first),
        _mutant("a shared record has only the first change", SHARED, step=keeps_first_record),
        _mutant("answers before the shared record", SHARED, step=answers_between),
        _mutant("assignments outlive their generation", STATIC, step=keeps_old_assignments),
        _mutant("any generation may commit", Setup(), may_commit=any_generation),
        _mutant("nobody looks when one leaves", Setup(leaves=1), ends=True, step=leaves_unseen),
    ),
)
