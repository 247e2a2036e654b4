"""How a channel ends, and what a later one of its name inherits. Part "stream-channel-life".

``LifeModel`` has finishes [C1800], conditional deletions and expiry [C1811] [C1812] [C1813], and the
removal of tombstones [C175] [C176]. An order stays in the network for ever, and any coordinator may
settle a mark at any time, which covers all crashes. ``IdleModel`` has the measure of time [C1810].
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.channels import expiry, tombstones
from woodpecker.streaming.core.channels.protection import is_protected, with_protection
from woodpecker.streaming.core.channels.topic_attributes import PREFIX
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import Floors, Life, VchannelRecord
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.tables.idleness import Elapsed, is_interrupted, served_since_ms
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.core.write import admission, deleting, finishing

type Log = tuple[tuple[str, int], ...]  # each record's kind, with a vcid, a term or milliseconds

EXPIRING = expiry.activated(((PREFIX + expiry.EXPIRE_AFTER, "1"),))
MOST_WRITES, MOST_EVENTS = 2, 7


@cache
def fold_of(log: Log) -> Fold:
    """Return the product's fold of a log, in which a record's tick is its seq."""
    if not log:
        return Fold()
    fold, (kind, value), tick = fold_of(log[:-1]).copy(), log[-1], len(log) - 1
    if kind == "write":
        data = kinds.Data(producer=f"p{tick}", epoch=0, sequence=0)
        admit = admission.Admit(data=data, vcid=value, count=1)
        fold.apply(admission.data_meta(fold, admit, tick=tick, limit=99))
    elif kind == "term":
        meta = admission.meta_of(
            fold, kinds.Term(incarnation="i", features=12), tick=tick, limit=99, vcid=0
        )
        fold.apply(meta)
        fold.term = value
    elif kind in ("elapsed", "restart"):
        elapsed = Elapsed(passed_ms=value, restarts=kind == "restart")
        fold.apply(admission.meta_of(fold, elapsed, tick=tick, limit=99, vcid=0))
    else:
        bodies: dict[str, kinds.Body] = {
            "create": kinds.Create(name="chat"), "finish": Finish(), "delete": kinds.Delete()
        }  # fmt: skip
        fold.apply(admission.meta_of(fold, bodies[kind], tick=tick, limit=99, vcid=value))
    return fold


def _has_changed(log: Log, vcid: int, seen: int) -> bool:
    since, origin = Position(seen, term=fold_of(log[:seen]).term), PartitionId(1, 0, 1)
    return finishing.change_since(fold_of(log), vcid, History(), since, origin) is not None


def _is_idle(log: Log, vcid: int) -> bool:
    return deleting.idle_ms(fold_of(log), vcid, 1_000, ()) >= 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    write_refusal: Callable[[Fold, int], Refusal | None] = admission.write_refusal
    has_changed: Callable[[Log, int, int], bool] = _has_changed
    is_idle: Callable[[Log, int], bool] = _is_idle
    marked: Callable[..., VchannelRecord | None] = deleting.marked
    check_unmarked: Callable[[VchannelRecord], None] = deleting.check_unmarked
    settled: Callable[..., VchannelRecord] = deleting.settled
    is_withdrawn: Callable[..., bool] = deleting.is_withdrawn
    tombstone_of: Callable[[VchannelRecord, int], VchannelRecord] = tombstones.tombstone_of
    raised: Callable[..., Floors] = tombstones.raised
    demoted: Callable[[VchannelRecord], VchannelRecord] = tombstones.demoted


RULES = Rules()
FIRST = VchannelRecord(name="chat", vcid=1, pchannel="p0", state=Life.ACTIVE, attributes=EXPIRING)


class State(NamedTuple):
    """One name, of which channel 1 exists at first. Somebody wants to delete only that one.

    Attributes:
        seen: the end of the log when that was decided, or 0.
        order: the vcid, number and term of the order that is in the network.
        answer: the record about which the leader was asked, and whether it has deleted the channel.
        withdrawn: what the leader remembers of the last such question.
    """

    log: Log = (("term", 1), ("create", 1))
    record: VchannelRecord | None = FIRST
    floors: Floors = Floors()
    seen: int = 0
    order: tuple[int, int, int] | None = None
    answer: tuple[VchannelRecord, bool] | None = None
    withdrawn: int = 0
    has_late_write: bool = True


class LifeModel(Model[State]):
    """A deletion with ``unchanged_since``, or an expiry."""

    def __init__(self, rules: Rules = RULES, *, idle_s: int = 0) -> None:
        self._rules, self._idle_s = rules, idle_s

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        log, record = state.log, state.record
        for at, (kind, vcid) in enumerate(log):
            if kind in ("finish", "delete") and ("write", vcid) in log[at:]:
                return "C1800: a write is acknowledged after the end of its channel"
        if record is None:
            return None
        if record.state is Life.DELETED and record.attributes:
            return "C175: a tombstone has attributes"
        is_shown = record.state is Life.ACTIVE and not record.pending_deletion
        if is_shown and ("delete", record.vcid) in log:
            return "C1812: a channel that its log has deleted stays in the catalog"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._of_users(state)
        yield from self._of_the_deletion(state)
        yield from self._of_the_catalog(state)
        if ("term", 2) not in state.log:
            yield "a new leader begins", state._replace(log=(*state.log, ("term", 2)), withdrawn=0)

    def _of_users(self, state: State) -> Iterator[tuple[str, State]]:
        log, record, fold = state.log, state.record, fold_of(state.log)
        if log.count(("write", 1)) < MOST_WRITES and not self._rules.write_refusal(fold, 1):
            yield "a write is acknowledged", state._replace(log=(*log, ("write", 1)))
        if (judged := finishing.judge_finish(fold, 1)) and not isinstance(judged, Refusal):
            yield "channel 1 is finished", state._replace(log=(*log, ("finish", 1)))
        if record is None or record.state is not Life.ACTIVE:
            return
        with suppress(Refused):
            self._rules.check_unmarked(record)
            protected = replace(record, attributes=with_protection(record.attributes))
            yield "the channel is protected", state._replace(record=protected)
            if self._idle_s and not is_protected(record.attributes):
                yield "its expiry is removed", state._replace(record=replace(record, attributes=()))
        if record.vcid == 1 and not is_protected(record.attributes):
            deleted = replace(record, state=Life.DELETING)
            yield "it is deleted without a condition", state._replace(record=deleted)

    def _of_the_deletion(self, state: State) -> Iterator[tuple[str, State]]:
        rules, log, record, fold = self._rules, state.log, state.record, fold_of(state.log)
        if not state.seen and 1 in fold.vchannels:
            log = (*log, ("elapsed", 0)) if self._idle_s else log
            yield "the deletion is decided", state._replace(log=log, seen=len(log))
            return
        if state.seen and state.order is None:
            with suppress(Refused):
                if marked := rules.marked(record, 1, "d", self._idle_s):
                    order = marked.vcid, 1, fold.term
                    yield "the record is marked", state._replace(record=marked, order=order)
        if state.order is not None and self._is_carried_out(state, *state.order):
            self._check_deletion(state, state.order[0])
            yield "the order arrives", state._replace(log=(*log, ("delete", state.order[0])))
        if record is not None and deleting.is_pending(record):
            answer = record, fold.vchannels.is_retired(record.vcid)
            yield "the leader is asked", state._replace(answer=answer, withdrawn=2)
        if record is not None and state.answer is not None:
            settled = rules.settled(record, state.answer[0], is_deleted=state.answer[1])
            yield "its answer is stored", state._replace(record=settled)

    def _is_carried_out(self, state: State, vcid: int, number: int, term: int) -> bool:
        rules, fold = self._rules, fold_of(state.log)
        if vcid not in fold.vchannels:
            return False
        if rules.is_withdrawn((1, number), term, (1, state.withdrawn), fold.term):
            return False
        if self._idle_s:
            return rules.is_idle(state.log, vcid)
        return not rules.has_changed(state.log, vcid, state.seen)

    def _check_deletion(self, state: State, vcid: int) -> None:
        attributes = () if state.record is None else state.record.attributes
        if ("write", vcid) in state.log[state.seen :]:
            raise Broken("C1811: an acknowledged write is lost with an earlier decision")
        if is_protected(attributes) or (self._idle_s and not expiry.expire_after_s(attributes)):
            raise Broken("C1812: a channel is deleted after it was protected or lost its expiry")

    def _of_the_catalog(self, state: State) -> Iterator[tuple[str, State]]:
        rules, log, record, fold = self._rules, state.log, state.record, fold_of(state.log)
        if record is not None and record.vcid == 2 and record.pending_deletion:
            raise Broken("C1811: a deletion reaches the next channel of its name")
        if record is not None and record.state is Life.DELETING:
            log = log if record.vcid in fold.deleted else (*log, ("delete", record.vcid))
            tombstone = rules.tombstone_of(record, 1)
            yield "the deletion is completed", state._replace(log=log, record=tombstone)
        elif record is not None and record.state is Life.CREATING:
            after = Life.DELETING if fold.vchannels.is_retired(record.vcid) else Life.ACTIVE
            yield "its log is asked", state._replace(record=replace(record, state=after))
        elif (record is None or record.state is Life.DELETED) and ("create", 2) not in log:
            successor = state._replace(log=(*log, ("create", 2)), record=replace(FIRST, vcid=2))
            yield "channel 2 gets the name", successor
            if record is not None:
                floors = rules.raised(state.floors, [(record.vcid, 1)])
                yield "the tombstone is removed", state._replace(record=None, floors=floors)
            elif state.has_late_write:
                found = rules.demoted(FIRST) if tombstones.is_stray(FIRST, state.floors) else FIRST
                yield "a late record arrives", state._replace(record=found, has_late_write=False)


class Timed(NamedTuple):
    """``idle_ms`` is the true time for which channel 1 could have been written, and was not."""

    log: Log = (("term", 1), ("create", 1))
    unrecorded_ms: int = 0
    idle_ms: int = 0
    forks: tuple[int, ...] = ()
    events: int = 0


type Measure = Callable[[Fold, int, int, tuple[int, ...]], int]


class IdleModel(Model[Timed]):
    """One channel, whose server stops for any time and is restored from backups that lack writes."""

    def __init__(self, measure: Measure = deleting.idle_ms) -> None:
        self._measure = measure

    def starts(self) -> list[Timed]:
        return [Timed()]

    def fault(self, state: Timed) -> str | None:
        found = self._measure(fold_of(state.log), 1, state.unrecorded_ms, state.forks)
        return (
            f"C1810: {found} ms are measured, of {state.idle_ms}" if found > state.idle_ms else None
        )

    def moves(self, state: Timed) -> Iterator[tuple[str, Timed]]:
        if state.events == MOST_EVENTS:
            return
        log, fold, step = (
            state.log,
            fold_of(state.log),
            partial(state._replace, events=state.events + 1),
        )
        for ms in (1, 100):
            yield (
                f"{ms} ms pass",
                step(unrecorded_ms=state.unrecorded_ms + ms, idle_ms=state.idle_ms + ms),
            )
        if log[-1][0] != "write":
            yield "a write", step(log=(*log, ("write", 1)), idle_ms=0)
        kind = "restart" if is_interrupted(fold.time_marks, state.forks) else "elapsed"
        yield "the time is recorded", step(log=(*log, (kind, state.unrecorded_ms)), unrecorded_ms=0)
        if fold.term == 1:
            log = (*log, ("term", 2))
            yield "a new leader begins", step(log=log, unrecorded_ms=0)
            yield "a backup is restored", step(log=log, unrecorded_ms=0, idle_ms=0, forks=(2,))


def _from_the_earlier_mark(
    fold: Fold, vcid: int, unrecorded_ms: int, forks: tuple[int, ...]
) -> int:
    tick = fold.last_writes.get(vcid, 0)
    earlier = max((mark[0] for mark in fold.time_marks if mark[0] < tick), default=tick + 1)
    is_valid = not is_interrupted(fold.time_marks, forks)
    return is_valid * served_since_ms(fold.time_marks, earlier - 1, unrecorded_ms)


def _marks_any(found: VchannelRecord | None, _: int, *rest: Any) -> VchannelRecord | None:
    return None if found is None else deleting.marked(found, found.vcid, *rest)


def _marks_protected(found: VchannelRecord | None, *rest: Any) -> VchannelRecord | None:
    marked = None if found is None else deleting.marked(replace(found, attributes=EXPIRING), *rest)
    return found and marked and replace(marked, attributes=found.attributes)


# Each has the ``idle_s`` of its world, and the rules that it replaces.
_MUTANTS: dict[str, tuple[int, dict[str, Any]]] = {
    "a finished channel takes writes": (
        0, {"write_refusal": lambda fold, vcid: None if vcid in fold.vchannels else admission.gone(vcid)}
    ),
    "the leader does not check the boundary": (0, {"has_changed": lambda *_: False}),
    "the leader does not check the idle time again": (1, {"is_idle": lambda *_: True}),
    "an expiry goes by the channel's name": (1, {"marked": _marks_any}),
    "a mark ignores the protection": (0, {"marked": _marks_protected}),
    "a mark ignores a changed expiry": (1, {"marked": lambda *args: deleting.marked(*args[:3])}),
    "a marked record can be protected": (0, {"check_unmarked": lambda _: None}),
    "a mark is removed whatever the leader says": (
        0, {"settled": lambda found, asked, **_: deleting.settled(found, asked, is_deleted=False)}
    ),
    "a question withdraws no order": (0, {"is_withdrawn": lambda _, term, __, own: term != own}),
    "an order is valid in later terms": (0, {"is_withdrawn": lambda order, _, last, __: order <= last}),
    "a tombstone keeps the attributes": (
        0, {"tombstone_of": lambda record, _: replace(record, state=Life.DELETED)}
    ),
    "a removed tombstone raises no floor": (0, {"raised": lambda floors, _: floors}),
    "a stray record counts": (0, {"demoted": lambda record: record}),
}  # fmt: skip
_MEASURES: dict[str, Measure] = {
    "a write counts from the mark before it": _from_the_earlier_mark,
    "idle time outlives a restore": lambda fold, vcid, ms, _: deleting.idle_ms(fold, vcid, ms, ()),
    "idle time is a difference of ticks": lambda fold, *_: (
        fold.last_tick - fold.last_writes.get(1, 1)
    ),
}
CHANNEL_LIFE = cases.Part(
    name="stream-channel-life",
    worlds=(
        cases.World(name="a deletion with unchanged_since", make=LifeModel),
        cases.World(name="the expiry of an idle channel", make=partial(LifeModel, idle_s=1)),
        cases.World(name="the idle time of a channel", make=IdleModel),
    ),
    mutants=(
        *(
            cases.Mutant(name=name, make=partial(LifeModel, Rules(**rules), idle_s=idle_s))
            for name, (idle_s, rules) in _MUTANTS.items()
        ),
        *(
            cases.Mutant(name=name, make=partial(IdleModel, rule))
            for name, rule in _MEASURES.items()
        ),
    ),
)
