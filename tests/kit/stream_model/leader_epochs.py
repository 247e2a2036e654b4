"""A Kafka consumer that outlives its topic, its leaders and restores of the store [C643, C771, C773].

The consumer acts as those of Java and librdkafka do. It keeps the epoch of its last batch, and asks
each new leader where that epoch ended. It may commit at any moment. A restore of the store loses
nothing here, because the part "stream-restores" covers that. A topic is not restored from its
predecessor while the consumer's position is older still. Part "stream-epochs".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core.channels import leader_epochs
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs

MESSAGES = 2  # of each topic
NO_EPOCH = -1


class Place(NamedTuple):
    """An offset, and the epoch that is kept with it."""

    offset: int = 0
    epoch: int = NO_EPOCH


class State(NamedTuple):
    """The present topic and its consumer.

    Attributes:
        terms: that of each message.
        read: how many of these messages the group has read.
        checked: the leader epoch under which the consumer has last checked its position.
        is_stale: whether its position is still the one that it had in a deleted topic.
        restored_end: how many of its messages are restored, or None for a topic that began empty.
        changes: how many more leaders, recreations and restores there may be.
    """

    changes: int
    term: int = 2
    epochs: LeaderEpochs = LeaderEpochs()
    terms: tuple[int, ...] = ()
    read: int = 0
    position: Place = Place()
    checked: int = NO_EPOCH
    is_stale: bool = False
    committed: Place = Place()
    restored_end: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    epoch_of: Callable[[LeaderEpochs, int], int] = LeaderEpochs.of
    epochs_after: Callable[[int, int], LeaderEpochs] = leader_epochs.epochs_after
    may_commit: Callable[[int, int, int], bool] = leader_epochs.may_commit
    committed_epoch: Callable[[int, int], int] = leader_epochs.committed_epoch
    end_of_deleted: Callable[[int, int, int], tuple[int, int] | None] = leader_epochs.end_of_deleted
    tells_other: bool = True
    restores_first: bool = True
    refuses_restored: bool = False


RULES = Rules()
_Moves = Iterator[tuple[str, State]]


class EpochsModel(Model[State]):
    """A world with so many ``changes``, under ``rules``."""

    def __init__(self, changes: int, rules: Rules = RULES) -> None:
        self.changes = changes
        self.rules = rules

    def starts(self) -> list[State]:
        return [State(self.changes)]

    def fault(self, state: State) -> str | None:
        if state.committed.offset > state.read:
            return f"offset {state.committed.offset} is committed, but {state.read} were read"
        return None

    def moves(self, state: State) -> _Moves:
        if len(state.terms) < MESSAGES:
            yield "a message is written", state._replace(terms=(*state.terms, state.term))
        if state.changes:
            yield from self._changes(state._replace(changes=state.changes - 1))
        yield from self._commits(state)
        leader_epoch = self.rules.epoch_of(state.epochs, state.term)
        if state.checked != leader_epoch:
            yield "the consumer checks its position", self._checked(state, leader_epoch)
        elif state.position.offset > state.read:
            raise Broken(
                "the consumer continues behind messages that nobody has read", move="fetch"
            )
        elif (offset := state.position.offset) < len(state.terms):
            position = Place(offset + 1, self.rules.epoch_of(state.epochs, state.terms[offset]))
            read = max(state.read, offset + 1)
            yield "the consumer reads", state._replace(position=position, read=read, is_stale=False)

    def _changes(self, state: State) -> _Moves:
        last = self.rules.epoch_of(state.epochs, state.term)
        yield "the log gets a new leader", state._replace(term=state.term + 1)
        restored = state._replace(term=last + 2, epochs=replace(state.epochs, base=0))
        yield "the store is restored or repaired", restored
        emptied = state._replace(
            terms=(), read=0, committed=Place(), is_stale=True, restored_end=None
        )
        # The new topic may be placed in any log.
        for term in sorted({1, state.term, last + 2}):
            recreated = emptied._replace(term=term, epochs=self.rules.epochs_after(last, term))
            yield f"the topic is created again at term {term}", recreated
        epochs = self.rules.epochs_after(last, last + 2)
        epochs = epochs if self.rules.restores_first else replace(epochs, first=0)
        other = emptied._replace(term=last + 2, epochs=epochs, terms=(1,), restored_end=0)
        if not self.rules.tells_other:
            other = other._replace(restored_end=1)
        yield "the topic is deleted, and an earlier one is restored", other
        for kept in () if state.is_stale else range(len(state.terms) + 1):
            restored = emptied._replace(
                term=last + 2, epochs=epochs, terms=state.terms[:kept], read=min(state.read, kept),
                restored_end=kept,
            )  # fmt: skip
            yield f"the topic is deleted, and {kept} messages are restored", restored

    def _commits(self, state: State) -> _Moves:
        position, first = state.position, state.epochs.first
        if self.rules.may_commit(position.offset, position.epoch, first):
            yield "the consumer commits", state._replace(committed=position)
        elif state.restored_end is not None and not self.rules.refuses_restored:
            if not state.is_stale:
                raise Broken(
                    f"the commit of {position} is dropped, although it is new", move="commit"
                )
        elif not state.is_stale or position.offset <= (state.restored_end or 0):
            raise Broken(
                f"the commit of {position} is refused, although it is right", move="commit"
            )
        if state.read:
            yield "a tool sets a saved offset", state._replace(committed=Place(state.read, 1))
        offset, epoch = state.committed
        stored = Place(offset, self.rules.committed_epoch(epoch, first))
        restarted = state._replace(position=stored, checked=NO_EPOCH, is_stale=False)
        yield "the consumer starts again", restarted

    def _checked(self, state: State, leader_epoch: int) -> State:
        offset, epoch = state.position
        ended = self.rules.end_of_deleted(epoch, state.epochs.first, state.restored_end or 0)
        end = ended or (epoch, len(state.terms))
        if epoch != NO_EPOCH and end[1] < offset:
            state = state._replace(position=Place(end[1], end[0]), is_stale=False)
        return state._replace(checked=leader_epoch)


def _world(changes: int, *, is_large: bool = False) -> cases.World:
    name = f"a consumer outlives {changes} leaders, topics or restores"
    return cases.World(name=name, make=partial(EpochsModel, changes), is_large=is_large)


def _mutant(name: str, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(EpochsModel, 2, replace(RULES, **rules)))


LEADER_EPOCHS = cases.Part(
    name="stream-epochs",
    worlds=(_world(3), _world(5, is_large=True)),
    mutants=(
        _mutant("a position in a deleted topic is committed", may_commit=lambda *_: True),
        _mutant(
            "offset 0 is refused for its epoch",
            may_commit=lambda _, epoch, first: not leader_epochs.is_of_deleted(epoch, first),
        ),
        _mutant(
            "restored batches get an epoch below the first",
            epoch_of=lambda epochs, term: epochs.base + term,
        ),
        _mutant("a deleted topic's epoch ends at the new end", end_of_deleted=lambda *_: None),
        _mutant("a restored topic has no first epoch", restores_first=False),
        _mutant("any restored topic continues the last one", tells_other=False),
        _mutant("a restored topic refuses old positions", refuses_restored=True),
        _mutant("a stored offset keeps any epoch", committed_epoch=lambda epoch, _: epoch),
        _mutant(
            "a stored offset loses its epoch",
            committed_epoch=lambda epoch, first: NO_EPOCH if epoch < first else epoch,
        ),
        _mutant(
            "a new topic begins at the last epoch of the old one",
            epochs_after=lambda last, term: leader_epochs.epochs_after(last - 1, term),
        ),
    ),
)
