"""The start of a channel under deletions, retention, a new subscription and crashes.

Deciding on a cut, writing it and its becoming durable are separate steps, so cuts overtake each
other and are lost with their leader. Every message is old enough to expire. Part "stream-starts".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core.archive.expiry import Expiry, with_holds
from woodpecker.streaming.core.batch_meta import (
    Body,
    Create,
    Cut,
    Data,
    ExactCut,
    Records,
    Term,
    Trim,
)
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import ChannelStart, stored_start
from woodpecker.streaming.core.removal import HolderKind, MessageHold, Removal, limit_of
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.admission import meta_of

VCID, NOW = 1, 1_000
STORY: tuple[Body, ...] = (
    Term(incarnation="i", features=LEVEL),
    Create(name="ch"),
    Data(producer="a", epoch=0, sequence=0),
    Records(count=2, size_bytes=1, newest_ms=0),
    Data(producer="a", epoch=0, sequence=1),
)
MESSAGES = (Position(2), Position(3, 0), Position(3, 1), Position(4))  # by offset
READERS = sorted({*MESSAGES, *(one.after() for one in MESSAGES), Position(len(STORY))})


def cut_at(offset: int) -> ExactCut:
    """Return the record that removes the messages below an offset."""
    end = MESSAGES[offset - 1].after()
    before = MESSAGES[offset].seq if offset < len(MESSAGES) else len(STORY)
    return ExactCut(before=before, offset=offset, removed_end=(end.seq, end.index))


@cache
def _folded(records: tuple[Trim | Cut, ...]) -> Fold:
    fold = Fold()
    for tick, body in enumerate((*STORY, *records)):
        fold.apply(meta_of(fold, body, tick=tick, limit=NOW, vcid=VCID if tick else 0))
    return fold


class State(NamedTuple):
    """Everything. A cut is given by its offset."""

    log: tuple[int, ...] = ()
    durable: int = 0  # the number of cuts in ``log`` that survive a crash
    expiring: tuple[int, Expiry] | None = None  # what retention has decided, and on what grounds
    subscribed: Position | None = None
    told: int = 0  # the highest first offset that a client has seen


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    record: Callable[[ExactCut], Trim | Cut] = lambda cut: cut
    is_missed: Callable[[ChannelStart, Position], bool] = ChannelStart.is_missed_from
    counted: Callable[[tuple[int, ...]], tuple[int, ...]] = lambda log: log
    tells_durable: bool = True
    respects_holds: bool = True
    checks_again: bool = True


RULES = Rules()


class StartModel(Model[State]):
    """A channel whose log takes up to ``cuts`` cuts."""

    def __init__(self, cuts: int, rules: Rules = RULES) -> None:
        self.cuts = cuts
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{' '.join(map(str, move))}   [cuts {after.log}, {after.durable} durable]"

    def fault(self, state: State) -> str | None:
        start = self._start(state.log)
        if start.offset < state.told:
            return f"C120, C121: the start has moved back from {state.told} to {start.offset}"
        removed = [one for one in MESSAGES if one < start.position]
        if len(removed) != start.offset:
            return (
                f"C120: {len(removed)} messages are removed by position, {start.offset} by offset"
            )
        for reader in READERS:
            if self.rules.is_missed(start, reader) != any(one >= reader for one in removed):
                return f"C122: a reader at {reader.seq}.{reader.index} is judged wrongly"
        return None

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        log, durable = state.log, state.durable
        told = self._start(log[:durable] if self.rules.tells_durable else log).offset
        yield ("a client is told", told), state._replace(told=max(told, state.told))
        if durable < len(log):
            yield ("a cut is durable",), state._replace(durable=durable + 1)
            yield ("the leader dies",), state._replace(log=log[:durable], expiring=None)
        for position in READERS:
            if position >= self._start(log).position:
                yield ("the subscription moves to", position), state._replace(subscribed=position)
        if len(log) < self.cuts:
            yield from self._cutting(state)

    def _cutting(self, state: State) -> Iterator[tuple[Any, State]]:
        subscribed = state.subscribed if self.rules.respects_holds else None
        holds = [MessageHold(HolderKind.SUBSCRIPTION, "s", subscribed)] if subscribed else []
        expiry = with_holds(Expiry(tick=NOW), limit_of(Removal.RETENTION, holds))
        for offset in range(1, len(MESSAGES) + 1):
            yield ("a user deletes below", offset), state._replace(log=(*state.log, offset))
            if state.expiring is None and expiry.covers(cut_at(offset), last_tick=0):
                yield ("retention decides on", offset), state._replace(expiring=(offset, expiry))
        if state.expiring is None:
            return
        offset, earlier = state.expiring
        if self.rules.checks_again and expiry.stops(cut_at(offset), earlier):
            yield ("retention gives up",), state._replace(expiring=None)
            return
        if state.subscribed is not None and MESSAGES[offset - 1] >= state.subscribed:
            raise Broken(
                "C123: retention removes a message that the subscription holds",
                move=("retention writes", offset),
            )
        yield ("retention writes", offset), state._replace(log=(*state.log, offset), expiring=None)

    def _start(self, log: tuple[int, ...]) -> ChannelStart:
        fold = _folded(tuple(self.rules.record(cut_at(one)) for one in self.rules.counted(log)))
        channel = fold.vchannels[VCID]
        return stored_start(fold, VCID, max(channel.seq, channel.trim_before))


def _mutant(name: str, rules: Rules) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(StartModel, 2, rules))


STARTS = cases.Part(
    name="stream-starts",
    worlds=(
        cases.World(name="2 cuts", make=partial(StartModel, 2)),
        cases.World(name="3 cuts", make=partial(StartModel, 3), is_large=True),
    ),
    mutants=(
        _mutant("a cut names only a seq", Rules(record=lambda cut: Trim(before=cut.before))),
        _mutant(
            "a cut names no index",
            Rules(record=lambda cut: Cut(before=cut.before, offset=cut.offset)),
        ),
        _mutant("the newest cut wins", Rules(counted=lambda log: log[-1:])),
        _mutant(
            "all below the start are refused",
            Rules(is_missed=lambda start, at: at < start.position),
        ),
        _mutant(
            "only seqs are compared",
            Rules(is_missed=lambda start, at: at.seq < start.removed_end.seq),
        ),
        _mutant("a start is reported before it is durable", Rules(tells_durable=False)),
        _mutant("retention ignores subscriptions", Rules(respects_holds=False)),
        _mutant("holds are not checked again", Rules(checks_again=False)),
    ),
)
