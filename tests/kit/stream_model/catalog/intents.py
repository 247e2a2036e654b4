"""Two coordinators create and delete channels of one name through intents [C174] [C450].

Each creates at most one channel, whose vcid is its epoch. A replaced coordinator keeps running, so
each of its writes may land at any later time. A crash is a coordinator that takes no further step,
and a last one, which only loads the catalog and finishes what it finds, may take over at any time.
``fencing.py`` has the steps of a deletion, and ``stamps.py`` those of a stamp.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import catalog
from woodpecker.streaming.core.channels.tombstones import tombstone_of
from woodpecker.streaming.core.records import CatalogHead, Life, VchannelRecord

NAME = "t"
TERMS = 3
Record = VchannelRecord | None


class Coordinator(NamedTuple):
    """One term. A version matters only while it is current, so it is a flag.

    Attributes:
        seen: the record as last read or written.
        intent: the one that it carries in the head, or has inherited.
        done: the finished steps of its creation.
    """

    step: str = "claim"
    seen: Record = None
    is_current: bool = False
    intent: Record = None
    done: frozenset[str] = frozenset()


class State(NamedTuple):
    """The store, the log, and what the callers were told. The sets hold vcids."""

    record: Record = None
    head: CatalogHead = CatalogHead(epoch=0)
    created: frozenset[int] = frozenset()
    deleted: frozenset[int] = frozenset()
    decided: frozenset[int] = frozenset()
    stamped: frozenset[int] = frozenset()
    shown: frozenset[int] = frozenset()
    refused: frozenset[int] = frozenset()
    coordinators: tuple[Coordinator, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    claimed: Callable[[CatalogHead, int], CatalogHead | None] = catalog.claimed
    with_intent: Callable[[Record, Record], Record] = catalog.with_intent
    may_store: Callable[[Record, Record, VchannelRecord], bool] = catalog.may_store
    before_record: frozenset[str] = frozenset({"intent", "log"})
    before_answer: frozenset[str] = frozenset({"record", "stamp"})
    carries_intent: bool = True
    stamps_inherited: bool = True
    doubts_lost_reply: bool = True


RULES = Rules()
Moves = Iterator[tuple[str, State]]


class IntentsModel(Model[State]):
    """Three terms under ``rules``."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        record = after.record and (after.record.vcid, after.record.state.value)
        return f"{move}   [record {record}, intents {[one.vcid for one in after.head.intents]}]"

    def fault(self, state: State) -> str | None:
        record, living = state.record, state.shown - state.deleted
        stored = {record.vcid} if record is not None and _exists(record) else set()
        if stored & state.deleted:
            return "a deleted channel has come back"
        if (stored | state.created) & state.refused:
            return "a caller was told that nothing was done, but its channel exists"
        if record is not None and record.state is Life.ACTIVE and record.vcid not in state.created:
            return "an active channel is missing in its log"
        if living and not (living == stored and record and record.state is Life.ACTIVE):
            return "a client knows a channel that a backup, which reads the records, would miss"
        if not state.shown <= state.stamped:
            return "a client knows a channel whose loss in a restore would not be noticed"
        is_settled = len(state.coordinators) == TERMS and state.coordinators[-1].step == "idle"
        if is_settled and state.decided - state.deleted != stored:
            return "the last coordinator has other channels than were decided"
        return None

    def moves(self, state: State) -> Moves:
        if len(state.coordinators) < TERMS:
            yield "an election", state._replace(coordinators=(*state.coordinators, Coordinator()))
        for epoch, one in enumerate(state.coordinators, 1):
            steps = {"idle": self._serving, "create": self._creating}.get(one.step, self._starting)
            for move, after in steps(state, epoch, one):
                yield f"coordinator {epoch} {move}", after

    def _starting(self, state: State, epoch: int, one: Coordinator) -> Moves:
        if one.step == "claim" and (head := self.rules.claimed(state.head, epoch)) is not None:
            step = "fence" if head.pending else "stamp"
            one = Coordinator(step, state.record, True, next(iter(head.intents), None))
            yield "claims the head", _with(state._replace(head=head), epoch, one)
        elif one.step == "fence":
            record = self.rules.with_intent(state.record, one.intent) or catalog.placeholder(NAME)
            yield "rewrites the record", _stored(state, epoch, one._replace(step="stamp"), record)
        elif one.step == "stamp":
            if one.intent is not None and self.rules.stamps_inherited:
                state = state._replace(stamped=state.decided)
            yield "has loaded", _with(state, epoch, one._replace(step="idle", intent=None))

    def _serving(self, state: State, epoch: int, one: Coordinator) -> Moves:
        seen = one.seen
        if seen is None or seen.state is Life.DELETED:
            if epoch < TERMS and not one.done:
                new = VchannelRecord(name=NAME, vcid=epoch, pchannel="p0", state=Life.CREATING)
                yield (
                    "is asked to create",
                    _with(state, epoch, one._replace(step="create", intent=new)),
                )
        elif seen.state is Life.ACTIVE:
            yield "shows the channel", state._replace(shown=state.shown | {seen.vcid})
            if one.is_current and epoch < TERMS:
                # The head keeps the intent, because the coordinator overwrites its own version.
                after = state._replace(deleted=state.deleted | {seen.vcid})
                yield "deletes it", _stored(after, epoch, one, tombstone_of(seen, 0))
        elif one.is_current:
            after = state._replace(created=state.created | {seen.vcid}, stamped=state.decided)
            yield "finishes it", _stored(after, epoch, one, replace(seen, state=Life.ACTIVE))
        if epoch < TERMS and (head := self._head(state, epoch, None)) is not None:
            yield "writes the head for another channel", state._replace(head=head)

    def _creating(self, state: State, epoch: int, one: Coordinator) -> Moves:
        rules, new = self.rules, one.intent
        assert new is not None

        def did(step: str) -> Coordinator:
            return one._replace(done=one.done | {step})

        if "intent" not in one.done:
            yield from self._intending(state, epoch, did("intent"))
        elif head := self._head(state, epoch, new if rules.carries_intent else None):
            yield "writes the head for another channel", state._replace(head=head)
        if "intent" in one.done and "stamp" not in one.done:
            yield "stamps", _with(state._replace(stamped=state.decided), epoch, did("stamp"))
        if "intent" in one.done and "log" not in one.done and epoch not in state.deleted:
            after = state._replace(created=state.created | {epoch})
            yield "appends to the log", _with(after, epoch, did("log"))
        if "record" not in one.done and rules.before_record <= one.done:
            active = replace(new, state=Life.ACTIVE)
            if one.is_current or rules.may_store(state.record, one.seen, active):
                yield "writes the record", _stored(state, epoch, did("record"), active)
        if rules.before_answer <= one.done:
            after = state._replace(shown=state.shown | {epoch})
            yield "answers", _with(after, epoch, one._replace(step="idle", intent=None))

    def _intending(self, state: State, epoch: int, one: Coordinator) -> Moves:
        refused, ended = state.refused | {epoch}, Coordinator("ended")
        if (head := self._head(state, epoch, one.intent)) is None:
            yield "finds itself replaced", _with(state._replace(refused=refused), epoch, ended)
            return
        state = state._replace(head=head, decided=state.decided | {epoch})
        yield "writes the intent", _with(state, epoch, one)
        if not self.rules.doubts_lost_reply:
            state = state._replace(refused=refused)
        # It then resolves the name as a successor would.
        yield "loses the head's reply", _with(state, epoch, one._replace(step="fence"))

    def _head(self, state: State, epoch: int, intent: Record) -> CatalogHead | None:
        head = self.rules.claimed(state.head, epoch)
        return head and replace(head, pending=(NAME,), intents=(intent,) if intent else ())


def _exists(record: Record) -> bool:
    return record is not None and record.state is not Life.DELETED


def _with(state: State, epoch: int, one: Coordinator) -> State:
    others = state.coordinators
    return state._replace(coordinators=(*others[: epoch - 1], one, *others[epoch:]))


def _stored(state: State, epoch: int, one: Coordinator, record: VchannelRecord) -> State:
    """Write the record, whose new version only this coordinator knows."""
    outdated = tuple(other._replace(is_current=False) for other in state.coordinators)
    state = state._replace(record=record, coordinators=outdated)
    return _with(state, epoch, one._replace(seen=record, is_current=True))
