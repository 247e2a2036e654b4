"""A group with Kafka's consumer protocol: three members share two partitions.

The rules and the stored table are the real ones. Responses get lost, heartbeats and commits arrive
late, sessions of living members expire, and the coordinator is replaced. A replaced coordinator
that keeps running can write nothing, so it only repeats what clients know. Part "stream-consumers".
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations
from operator import eq
from typing import Any, NamedTuple

from msgspec import structs
from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.kafka.groups import consumer
from woodpecker.kafka.groups.consumer import (
    JOIN,
    LEAVE,
    Answer,
    ConsumerRules,
    Consumers,
    Heartbeat,
)
from woodpecker.kafka.groups.values import Tick
from woodpecker.streaming.core.groups.members import (
    ConsumerGroup,
    GroupMember,
    Partition,
    RemoveMember,
    SetMember,
    after_record,
)

TOPICS = (("orders", 1, 2),)
Partitions = frozenset[Partition]


class Client(NamedTuple):
    """One consumer. It gives up what it owns beyond ``told`` whenever it likes.

    ``late_commit`` has the epoch and the partitions of a commit that it sent before it last did so.
    """

    epoch: int = JOIN
    owned: Partitions = frozenset()
    told: Partitions = frozenset()
    late_commit: tuple[int, Partitions] = (JOIN, frozenset())


class State(NamedTuple):
    """The coordinator's state, the clients, a delayed heartbeat, and how many faults may follow."""

    epoch: int
    members: tuple[GroupMember, ...]
    target: tuple[tuple[str, tuple[Partition, ...]], ...]
    clients: tuple[Client, ...]
    delayed: tuple[int, int, Partitions] | None  # its client, epoch and owned partitions
    faults: int
    has_two_owners: bool = False  # in the log, after some record of a step


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world, and the rules that a mutant replaces."""

    clients: int = 3
    faults: int = 0
    rules: type[ConsumerRules] = ConsumerRules
    shares_steps: bool = False
    answers_before_record: bool = False


class AssignsBeforeRelease(ConsumerRules):
    """Mutant: a partition is free as soon as its owner has been told to release it."""

    def available(
        self, member: GroupMember, target: tuple[Partition, ...]
    ) -> tuple[Partition, ...]:
        others = [one for one in self.group.members.values() if one.id != member.id]
        return tuple(one for one in target if not any(one in other.assigned for other in others))


class KeepsOldEpochs(ConsumerRules):
    """Mutant: a release does not fence the commits that were sent before it."""

    def released(self, member: GroupMember) -> GroupMember:
        return structs.replace(member, revoking=())


class RecordsOutOfOrder(ConsumerRules):
    """Mutant: a shared write may have a partition's new owner before its release."""

    def step(self, *arguments: Any, **options: Any) -> Any:
        changes, answers = super().step(*arguments, **options)
        return changes[::-1], answers


class ConsumerModel(Model[State]):
    """Explores one ``Setup``."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup

    def starts(self) -> list[State]:
        return [State(0, (), (), (Client(),) * self.setup.clients, None, self.setup.faults)]

    def fault(self, state: State) -> str | None:
        """No partition has two owners. A member that was removed owns nothing: it cannot commit."""
        if any(client.epoch > state.epoch for client in state.clients):
            return "a member was given partitions that the next coordinator does not know of"
        if state.has_two_owners:
            return "a crash between the records of a step would leave a partition with two owners"
        group, seen = _thawed(state), set[Partition]()
        for number, client in enumerate(state.clients):
            may_write: set[Partition] = set()
            for epoch, partitions in ((client.epoch, client.owned), client.late_commit):
                if not consumer.may_commit(group, str(number), epoch, is_transactional=False):
                    may_write |= partitions
            if may_write & seen:
                return "two members may commit one partition"
            seen |= may_write
        return None

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        for number, client in enumerate(state.clients):
            after, answer = self._step(state, _heartbeat(number, client.epoch, client.owned))
            yield f"{number} sends a heartbeat", _with(after, number, _told(client, answer))
            if not client.owned <= client.told:
                late = (client.epoch, client.owned - client.told)
                done = client._replace(owned=client.owned & client.told, late_commit=late)
                yield f"{number} releases partitions", _with(state, number, done)
            if state.faults:
                for move, faulty in self._faults(state, number, after, answer):
                    yield f"{number} {move}", faulty._replace(faults=state.faults - 1)
        if self.setup.shares_steps:
            yield from self._shared_steps(state)
        if state.delayed is not None:
            after, _ = self._step(state, _heartbeat(*state.delayed))
            yield "the delayed heartbeat arrives", after._replace(delayed=None)
        if state.faults:
            yield "the coordinator is replaced", _restored(state)._replace(faults=state.faults - 1)

    def _shared_steps(self, state: State) -> Iterator[tuple[str, State]]:
        """Yield the steps in which two heartbeats share a target and a write [C653]."""
        for pair in permutations(enumerate(state.clients), 2):
            events = [_heartbeat(number, one.epoch, one.owned) for number, one in pair]
            after, answers = self._apply(state, events)
            move = f"{pair[0][0]} and {pair[1][0]} send heartbeats together"
            if state.faults:
                yield f"{move}, and miss the responses", after._replace(faults=state.faults - 1)
            for (number, client), answer in zip(pair, answers, strict=True):
                after = _with(after, number, _told(client, answer))
            yield move, after

    def _faults(
        self, state: State, number: int, after: State, answer: Answer
    ) -> Iterator[tuple[str, State]]:
        """Yield what can go wrong for one client, whose heartbeat would lead to ``after``."""
        client = state.clients[number]
        yield "misses the response to a heartbeat", after
        if state.delayed is None:
            delayed = (number, client.epoch, client.owned)
            yield "sends a heartbeat that is delayed", state._replace(delayed=delayed)
        if self.setup.answers_before_record:
            lost = _with(_restored(state), number, _told(client, answer))
            yield "gets a response, and the coordinator dies before it has recorded it", lost
        if any(member.id == str(number) for member in state.members):
            yield "is too slow, and its session ends", self._step(state, Tick(), str(number))[0]
            left, _ = self._step(state, _heartbeat(number, LEAVE, frozenset()))
            yield "leaves", _with(left, number, Client(late_commit=(client.epoch, client.owned)))

    def _step(self, state: State, event: Heartbeat | Tick, due: str = "") -> tuple[State, Answer]:
        after, (answer,) = self._apply(state, [event], due)
        return after, answer

    def _apply(
        self, state: State, events: Sequence[Heartbeat | Tick], due: str = ""
    ) -> tuple[State, list[Answer]]:
        """Apply events at the time when the session of the member ``due`` ends."""
        sessions = {one.id: float(one.id != due) for one in state.members}
        rules = self.setup.rules(replace(_thawed(state), session_ends_ms=sessions), eq)
        (changes, answers), stored = rules.step(events, 0.0), _stored(state)
        for change in changes:
            if isinstance(change, str):
                stored = after_record(stored, RemoveMember(group="g", member=change))
            else:
                stored = after_record(stored, SetMember(group="g", member=change))
            owned = [at for one in stored.members.values() for at in one.assigned + one.revoking]
            if len(owned) != len(set(owned)):
                state = state._replace(has_two_owners=True)
        assert (stored.epoch, stored.members) == (rules.group.epoch, rules.group.members)
        return _frozen(state, rules.group), answers

    def canonical(self, state: State) -> State:
        """Renumber the epochs, of which only the order matters."""
        epochs = {JOIN, state.epoch, JOIN if state.delayed is None else state.delayed[1]}
        for one in state.members:
            epochs |= {one.epoch, one.previous_epoch, one.oldest_epoch}
        # A commit that is fenced stays fenced.
        oldest = {int(one.id): one.oldest_epoch for one in state.members}
        clients = [
            one
            if one.late_commit[0] >= oldest.get(number, state.epoch + 1)
            else one._replace(late_commit=Client().late_commit)
            for number, one in enumerate(state.clients)
        ]
        for client in clients:
            epochs |= {client.epoch, client.late_commit[0]}
        rank = {epoch: at for at, epoch in enumerate(sorted(epochs))}
        delayed = state.delayed
        return state._replace(
            epoch=rank[state.epoch],
            members=tuple(
                structs.replace(
                    one,
                    epoch=rank[one.epoch],
                    previous_epoch=rank[one.previous_epoch],
                    oldest_epoch=rank[one.oldest_epoch],
                )
                for one in state.members
            ),
            clients=tuple(
                one._replace(
                    epoch=rank[one.epoch],
                    late_commit=(rank[one.late_commit[0]], one.late_commit[1]),
                )
                for one in clients
            ),
            delayed=None if delayed is None else (delayed[0], rank[delayed[1]], delayed[2]),
        )


def _heartbeat(number: int, epoch: int, owned: Partitions) -> Heartbeat:
    return Heartbeat(call=0, member=str(number), epoch=epoch, topics=TOPICS, owned=owned)


def _told(client: Client, answer: Answer) -> Client:
    """Return what a consumer makes of a response. After an error it drops its partitions."""
    if answer.error:
        return Client(late_commit=(client.epoch, client.owned))
    told = client.told if answer.assigned is None else frozenset(answer.assigned)
    return client._replace(epoch=answer.epoch, owned=client.owned | told, told=told)


def _with(state: State, number: int, client: Client) -> State:
    return state._replace(clients=(*state.clients[:number], client, *state.clients[number + 1 :]))


def _stored(state: State) -> ConsumerGroup:
    return ConsumerGroup(epoch=state.epoch, members={one.id: one for one in state.members})


def _thawed(state: State) -> Consumers:
    return Consumers(epoch=state.epoch, members=_stored(state).members, target=dict(state.target))


def _frozen(state: State, group: Consumers) -> State:
    members = tuple(group.members[key] for key in sorted(group.members))
    target = tuple(sorted(group.target.items()))
    return state._replace(epoch=group.epoch, members=members, target=target)


def _restored(state: State) -> State:
    return _frozen(state, consumer.restored(_stored(state), 0.0))


def is_settled(_model: ConsumerModel, state: State) -> bool:
    """Return whether every client is a member and consumes exactly its target."""
    target = dict(state.target)
    return len(target) == len(state.clients) and all(
        client.epoch == member.epoch and client.owned == set(target[member.id])
        for client, member in zip(state.clients, state.members, strict=True)
    )


def _world(
    clients: int, faults: int, *, is_large: bool = False, shares_steps: bool = False
) -> cases.World:
    make = partial(ConsumerModel, Setup(clients=clients, faults=faults, shares_steps=shares_steps))
    name = f"{clients} consumers, {faults} faults" + ", shared steps" * shares_steps
    return cases.World(name=name, make=make, is_large=is_large, goal=is_settled)


def _mutant(name: str, setup: Setup) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(ConsumerModel, setup))


CONSUMERS = cases.Part(
    name="stream-consumers",
    worlds=(
        _world(3, 1),
        _world(2, 3),
        _world(3, 3, is_large=True),
        _world(2, 1, shares_steps=True),
        _world(3, 1, is_large=True, shares_steps=True),
    ),
    mutants=(
        _mutant("assigned before release", Setup(rules=AssignsBeforeRelease)),
        _mutant("shared records out of order", Setup(rules=RecordsOutOfOrder, shares_steps=True)),
        _mutant("commits from before a release", Setup(rules=KeepsOldEpochs)),
        _mutant("assigned before the record", Setup(faults=1, answers_before_record=True)),
    ),
)
