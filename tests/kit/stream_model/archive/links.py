"""A linked file stays whole while anybody needs it, and then goes [C1750] [C1751]. Part "stream-links".

One sealed file holds the payloads of two channels, which different rounds link, and a neighbour's
copied message. The tables of objects are the real ones. The power may fail at any step, which loses
unsynced names and unacknowledged records. A copy is written and recorded in one step, because
"stream-archive" covers that.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from msgspec import structs
from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.log.rules.spares import may_overwrite
from woodpecker.streaming.core import erasure
from woodpecker.streaming.core.archive import freeing, linking
from woodpecker.streaming.core.archive.records import ArchiveObject, Links, Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits import needs
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.tables.archive import Archive, ObjectTable
from woodpecker.streaming.settings import DEFAULTS

SEGMENT = (
    0  # the log's name of the file. Its other names are the ticks of the leaders who made them
)
END_SEQ = 2  # of the segment, in which each channel's batch has the channel's number as its seq
OWN = 100  # the token of the object that has the rest of all slices
PAYLOAD_BYTES, FILE_BYTES = 10, 21
OLD_US = 1_000 * DEFAULTS.archive_dead_age_ms


class Place(Enum):
    LOG, COPY, DELETED = range(3)


class Log(NamedTuple):
    """A fold. Each channel is in a ``Place``, or its slice uses the file under the name given."""

    channels: tuple[Place | int, ...]
    rows: tuple[ArchiveObject, ...] = ()

    @property
    def tokens(self) -> frozenset[int]:
        return frozenset(row.token for row in self.rows)


class State(NamedTuple):
    """Everything.

    Attributes:
        names, synced: the file's names, and those that a power cut would leave.
        log, acked: the fold that the leader has sequenced, and the one that is durable.
        is_pending, is_linked: about the leader's name of the file. rounds: the channels in flight.
        deposed: the tick and the listed tokens of a replaced leader that still runs.
        child, report: the other half of a split, and the tokens in its newest report.
        reading: the name from which a reader wants the first channel's payload.
        scrub_tick: that of an erasure of the neighbour, or 0.
    """

    log: Log = Log((Place.LOG, Place.LOG))
    acked: Log = Log((Place.LOG, Place.LOG))
    names: frozenset[int] = frozenset({SEGMENT})
    synced: frozenset[int] = frozenset({SEGMENT})
    is_whole: bool = True
    tick: int = 1
    is_pending: bool = False
    is_linked: bool = False
    rounds: frozenset[int] = frozenset()
    deposed: tuple[int, frozenset[int]] | None = None
    child: Log | None = None
    split_tick: int = 0
    report: frozenset[int] | None = None
    reading: int | None = None
    is_open: bool = False
    scrub_tick: int = 0
    is_erased: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """Who takes part, besides rounds, releases, deletions, the log's trim and the sweep."""

    leaders: int = 2
    deposes: bool = False
    splits: bool = False
    reads: bool = False
    erases: bool = False


def _without_links(slice_: Slice) -> Slice:
    return structs.replace(slice_, links=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    may_reuse: Callable[..., bool] = may_overwrite
    may_shorten: Callable[..., bool] = may_overwrite
    may_delete: Callable[[int, int], bool] = freeing.may_delete
    may_sweep: Callable[[int, int], bool] = freeing.may_sweep
    is_needed: Callable[..., bool] = needs.is_needed
    is_passed: Callable[[int, int], bool] = linking.is_passed
    must_go: Callable[[ArchiveObject, int], bool] = erasure.must_go
    merged: Callable[[Slice], Slice] = lambda slice_: slice_
    ceded: Callable[[Slice], Slice] = lambda slice_: slice_
    trimmed_by: Callable[[State], Log] = lambda state: state.acked
    syncs_link: bool = True
    spares_pending: bool = True
    asks_fold_again: bool = True
    scrubs_after_rounds: bool = True


Moves = Iterator[tuple[str, State]]


def _slice(name: int) -> Slice:
    links = Links(1, 1, ((name, PAYLOAD_BYTES),))
    return Slice(OWN, 0, PAYLOAD_BYTES + 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, links=links)


def _table(log: Log) -> ObjectTable:
    table = ObjectTable()
    for row in log.rows:
        table.put(row)
    return table


def _changed(log: Log, at: int, to: Place | int, tick: int, added: Slice | None = None) -> Log:
    """Apply a record that puts a channel somewhere else, as the fold does."""
    table, old = _table(log), log.channels[at]
    if isinstance(to, int):
        new = {
            OWN: ArchiveObject(OWN, 0, 0, 0),
            to: ArchiveObject(to, to, 0, FILE_BYTES, is_linked=True),
        }
        table.add_slices([added or _slice(to)], new, tick)
    if isinstance(old, int) and old in table:
        table.drop_slices([_slice(old)], tick)
    return Log((*log.channels[:at], to, *log.channels[at + 1 :]), _rows(table))


def _rows(table: ObjectTable) -> tuple[ArchiveObject, ...]:
    return tuple(table[token] for token in sorted(table))


def _needed_from(log: Log) -> int:
    return log.channels.index(Place.LOG) if Place.LOG in log.channels else END_SEQ


class LinksModel(Model[State]):
    """A world of ``setup`` under ``rules``."""

    def __init__(self, setup: Setup, rules: Rules) -> None:
        self._setup, self._rules = setup, rules

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        for log in filter(None, (state.acked, state.log, state.child)):
            for place in log.channels:
                name = SEGMENT if place is Place.LOG else place
                if isinstance(name, int) and not (name in state.names and state.is_whole):
                    return "C1750: a message is lost with its file"
        if state.is_erased and state.names and state.is_whole:
            return "C1751: an erasure has ended, and a linked file still has the neighbour"
        return None

    def moves(self, state: State) -> Moves:
        yield from self._rounds(state)
        for at in range(2):
            for text, log in self._changes(state, state.log, at):
                yield f"channel {at} {text}", state._replace(log=log)
        yield "the records are acknowledged", state._replace(acked=state.log)
        yield "the directories are synced", state._replace(synced=state.names)
        yield from self._takeovers(state)
        yield from self._freeing(state)
        if self._setup.splits:
            yield from self._split(state)
        if self._setup.reads:
            yield from self._reader(state)
        if self._setup.erases:
            yield from self._erasure(state)

    def _rounds(self, state: State) -> Moves:
        name = state.tick
        for at, place in enumerate(state.log.channels):
            others = state.rounds - {at}
            if at in state.rounds:
                yield f"round {at} gives up", state._replace(rounds=others)
                if state.is_linked and place is Place.LOG:
                    log = _changed(state.log, at, name, self._now(state))
                    yield f"round {at} is recorded", state._replace(log=log, rounds=others)
            elif place is Place.LOG:
                yield f"round {at} begins", state._replace(rounds=others | {at}, is_pending=True)
        if state.rounds and not state.is_linked and SEGMENT in state.names:
            synced = state.synced | {name} if self._rules.syncs_link else state.synced
            linked = state._replace(names=state.names | {name}, synced=synced, is_linked=True)
            yield "the file is linked", linked
        is_passed = self._rules.is_passed(END_SEQ, _needed_from(state.log))
        if not state.rounds and (is_passed or not state.is_linked):
            yield "the name is no longer pending", state._replace(is_pending=False)

    def _now(self, state: State) -> int:
        return state.scrub_tick + 1

    def _changes(self, state: State, log: Log, at: int) -> Iterator[tuple[str, Log]]:
        place, changed = log.channels[at], partial(_changed, log, at, tick=self._now(state))
        if place is Place.LOG:
            yield "is copied", changed(Place.COPY)
        if place is not Place.DELETED:
            yield "is deleted", changed(Place.DELETED)
        if isinstance(place, int):
            files = [row for row in log.rows if row.token != OWN]
            aged = linking.aged_files(files, 2 * OLD_US, 0, 0, DEFAULTS)
            for due in ((), [row.token for row in aged]):
                if linking.keeps_links([_slice(place)], due):
                    yield "is moved", changed(place, added=self._rules.merged(_slice(place)))
                else:
                    yield "is released", changed(Place.COPY)

    def _succeeded(self, state: State) -> State:
        return state._replace(
            log=state.acked, tick=state.tick + 1, is_pending=False, is_linked=False,
            rounds=frozenset(),
        )  # fmt: skip

    def _takeovers(self, state: State) -> Moves:
        if state.tick >= self._setup.leaders:
            return
        after = self._succeeded(state)
        yield "the leader is killed", after
        yield "the power fails", after._replace(names=state.synced, reading=None, is_open=False)
        if self._setup.deposes and state.log == state.acked:
            yield "the leader is deposed", after._replace(deposed=(state.tick, state.log.tokens))

    def _freeing(self, state: State) -> Moves:
        rules = self._rules
        if SEGMENT in state.names and _needed_from(rules.trimmed_by(state)) == END_SEQ:
            yield "the log deletes its file", self._unlinked(state, SEGMENT, rules.may_shorten)
            yield "the log reuses its file", self._unlinked(state, SEGMENT, rules.may_reuse)
        for name in sorted(state.names - {SEGMENT}):
            deleted = self._unlinked(state, name, rules.may_shorten)
            is_pending = rules.spares_pending and state.is_pending and name == state.tick
            if (
                not (name in state.log.tokens or is_pending or self._is_lent(state, name))
                and rules.may_sweep(name, state.tick)
                and rules.may_delete(int(state.log != state.acked), 0)
            ):
                yield f"name {name} is deleted", deleted
            if state.deposed:
                tick, listed = state.deposed
                if name not in listed and rules.may_sweep(name, tick):
                    yield f"the deposed leader sweeps name {name}", deleted

    def _unlinked(self, state: State, name: int, may_spoil: Callable[..., bool]) -> State:
        """A file is shortened or reused only after its name is gone for good."""
        if may_spoil(names=len(state.names), is_open_elsewhere=state.is_open):
            state = state._replace(is_whole=False, synced=state.synced - {name})
        return state._replace(names=state.names - {name})

    def _is_lent(self, state: State, name: int) -> bool:
        if state.child is None:
            return False
        split = Split(
            cession=Cession(parent="parent", child="child", below=2, slots=(1,)),
            seq=END_SEQ, low=END_SEQ, tick=state.split_tick, term=1, log_id="", node="",
        )  # fmt: skip
        reports = {}
        if state.report is not None:
            objects = dict.fromkeys(state.report, PAYLOAD_BYTES)
            reports["child"] = needs.Needs(seq=END_SEQ, low=END_SEQ, objects=objects)
        return self._rules.is_needed(LayoutRecord(splits=(split,)), "parent", reports, name, name)

    def _split(self, state: State) -> Moves:
        if state.child is not None:
            for text, child in self._changes(state, state.child, 1):
                yield f"in the child, channel 1 {text}", state._replace(child=child)
            fold = Fold()
            fold.archive_objects = _table(state.child)
            report = frozenset(needs.needs_of(fold, END_SEQ).objects)
            yield "the child reports", state._replace(report=report)
        elif state.log == state.acked and isinstance(state.log.channels[1], int):
            parent, child = self._half(state.log, 0), self._half(state.log, 1)
            after = self._succeeded(state._replace(acked=parent))
            yield "the log is split", after._replace(child=child, split_tick=state.tick)

    def _half(self, log: Log, at: int) -> Log:
        table, place = _table(log), log.channels[at]
        slices = (self._rules.ceded(_slice(place)),) if isinstance(place, int) else ()
        list(table.retaining_slices([Archive(slices=slices)]))
        if at:
            list(table.inheriting_from("parent"))
        return Log((Place.DELETED, place) if at else (place, Place.DELETED), _rows(table))

    def _reader(self, state: State) -> Moves:
        place, done = state.log.channels[0], state._replace(reading=None, is_open=False)
        if state.reading is None:
            if isinstance(place, int):
                yield "a reader finds the slice", state._replace(reading=place)
        elif state.is_open:
            if not state.is_whole:
                raise Broken("a reader finds damage in a file that it has opened")
            yield "it reads the payload", done
        elif state.reading in state.names:
            yield "it opens the file", state._replace(is_open=True)
        elif self._rules.asks_fold_again or place is Place.DELETED:
            yield "it misses the file, and begins again", done
        else:
            raise Broken("a reader misses a message whose file was released")

    def _erasure(self, state: State) -> Moves:
        rules, logs = self._rules, [state.acked, *filter(None, [state.child])]
        if not state.scrub_tick:
            is_copied = _needed_from(state.acked) == END_SEQ and not state.is_pending
            if is_copied or not rules.scrubs_after_rounds:
                yield "an erasure notes its tick", state._replace(scrub_tick=1)
            return
        rows = [row for log in logs for row in log.rows if row.token != OWN]
        is_moved = not any(rules.must_go(row, state.scrub_tick) for row in rows)
        if is_moved and state.names | state.synced <= {row.token for row in rows}:
            yield "the erasure ends", state._replace(is_erased=True)


def _is_gone(_model: LinksModel, state: State) -> bool:
    return not state.names


CUT, DEPOSED, READ = Setup(leaders=3), Setup(deposes=True), Setup(reads=True, leaders=1)
SPLIT, ERASED = Setup(splits=True, erases=True, leaders=1), Setup(erases=True)
_WORLDS = {
    "links through two power cuts": CUT,
    "links beside a deposed leader": DEPOSED,
    "links under a reader": READ,
    "links through a split and an erasure": SPLIT,
    "links through a power cut and an erasure": ERASED,
}


def _ignoring(**given: Any) -> Callable[..., bool]:
    return lambda **facts: may_overwrite(**facts | given)


def _mutant(name: str, setup: Setup, *, leaks: bool = False, **rules: Any) -> cases.Mutant:
    make = partial(LinksModel, setup, replace(Rules(), **rules))
    return cases.Mutant(name=name, make=make, goal=_is_gone if leaks else None)


LINKS = cases.Part(
    name="stream-links",
    worlds=tuple(
        cases.World(name=name, make=partial(LinksModel, setup, Rules()), goal=_is_gone)
        for name, setup in _WORLDS.items()
    ),
    mutants=(
        _mutant("a link is recorded before it is synced", CUT, syncs_link=False),
        _mutant("a link's record allows a trim at once", CUT, trimmed_by=lambda state: state.log),
        _mutant("a release frees its file at once", CUT, may_delete=lambda *_: True),
        _mutant("the log reuses a linked file", CUT, may_reuse=_ignoring(names=1)),
        _mutant("the log shortens a linked file", CUT, may_shorten=_ignoring(names=1)),
        _mutant("a link is swept before its record", CUT, spares_pending=False),
        _mutant("a moved slice forgets its file", CUT, merged=_without_links),
        _mutant("a successor's link is swept", DEPOSED, may_sweep=lambda *_: True),
        _mutant("a predecessor's link stays", DEPOSED, leaks=True, may_sweep=int.__eq__),
        _mutant("a link stays pending", READ, leaks=True, is_passed=int.__lt__),
        _mutant("an open file is shortened", READ, may_shorten=_ignoring(is_open_elsewhere=False)),
        _mutant("a reader skips a released file", READ, asks_fold_again=False),
        _mutant("a child's linked file is deleted", SPLIT, is_needed=lambda *_: False),
        _mutant("a split does not count linked files", SPLIT, ceded=_without_links),
        _mutant(
            "an erasure spares a file whose linked bytes all live",
            ERASED,
            must_go=lambda row, tick: row.used_bytes < 2 * PAYLOAD_BYTES and row.dead_tick <= tick,
        ),
        _mutant("an erasure overlooks the links of its rounds", ERASED, scrubs_after_rounds=False),
    ),
)
