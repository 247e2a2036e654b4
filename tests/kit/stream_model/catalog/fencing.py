"""Coordinators that replace each other create and delete one channel [C170] [C171] [C173].

A replaced coordinator keeps running, and each write of a record may land at any later time. A crash
is a coordinator that takes no further step.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import catalog
from woodpecker.streaming.core.records import CatalogHead, Life

NAME = "t"
NEXT: dict[Life | None, Life] = {
    None: Life.CREATING,
    Life.CREATING: Life.ACTIVE,
    Life.ACTIVE: Life.DELETING,
    Life.DELETING: Life.DELETED,
}


class Coordinator(NamedTuple):
    """One term. Versions matter only while they are current, so they are flags."""

    step: str = "claim"
    memory: Life | None = None
    is_unsaved: bool = False
    has_read_current: bool = False
    has_written_current: bool = False


class State(NamedTuple):
    """The store, the channel's log, and the coordinators in the order of their epochs."""

    record: Life | None = None
    head: CatalogHead = CatalogHead(epoch=0)
    page: Life | None = None
    log: Life | None = None
    acknowledged: Life | None = None
    coordinators: tuple[Coordinator, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    claimed: Callable[[CatalogHead, int], CatalogHead | None] = catalog.claimed
    pending: Callable[[list[str], list[str]], tuple[str, ...]] = catalog.pending
    rewrites: Callable[[Life | None], bool] = lambda _: True
    needs_head: Callable[[Coordinator], bool] = lambda one: not one.has_written_current
    proves_absence: bool = True
    leader_asks_fold: bool = True


RULES = Rules()
Moves = Iterator[tuple[str, State]]


class FencingModel(Model[State]):
    """Three terms under ``rules``."""

    def __init__(self, rules: Rules = RULES, terms: int = 3) -> None:
        self.rules = rules
        self.terms = terms

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [record {after.record}, page {after.page}, pending {after.head.pending}]"

    def fault(self, state: State) -> str | None:
        for epoch, one in enumerate(state.coordinators, 1):
            if one.step in ("claim", "fence", "deposed"):
                continue
            leads, is_shown = epoch == len(state.coordinators), one.memory is Life.ACTIVE
            if leads and one.step != "landed" and one.memory != state.record:
                return f"the catalog has {one.memory}, and the store has {state.record}"
            # A member may have its copy from any coordinator that still answers.
            is_denied = not is_shown and (leads or not self.rules.proves_absence)
            takes_write = is_shown and (state.log is Life.ACTIVE or not self.rules.leader_asks_fold)
            is_created = state.acknowledged is state.record is Life.ACTIVE
            if is_created and (is_denied or (leads and not takes_write)):
                return f"a created channel is not usable through coordinator {epoch}"
            if state.acknowledged is Life.DELETED and takes_write:
                return f"a deleted channel takes a write through coordinator {epoch}"
        return None

    def moves(self, state: State) -> Moves:
        if len(state.coordinators) < self.terms:
            yield "an election", state._replace(coordinators=(*state.coordinators, Coordinator()))
        for epoch, one in enumerate(state.coordinators, 1):
            steps = self._starting if one.step in ("claim", "fence") else self._changing
            for move, after in steps(state, epoch, one):
                yield f"coordinator {epoch} {move}", after

    def _starting(self, state: State, epoch: int, one: Coordinator) -> Moves:
        if one.step == "fence":
            after = _new_version(state) if self.rules.rewrites(state.record) else state
            loaded = one._replace(step="idle", memory=state.record)
            yield "rewrites the record", _with(after, epoch, loaded)
        elif (head := self.rules.claimed(state.head, epoch)) is not None:
            one = Coordinator("fence" if head.pending else "idle", state.page, bool(head.pending))
            yield "claims the head", _with(state._replace(head=head), epoch, one)

    def _changing(self, state: State, epoch: int, one: Coordinator) -> Moves:
        idle = one._replace(step="idle", has_read_current=False)
        if one.step != "deposed":
            yield "writes the head for another channel", self._commit(state, epoch, one)
            yield "saves the snapshot", self._commit(state, epoch, one, saves=True)
        if one.step == "idle" and state.record in NEXT:
            read = one._replace(step="read", memory=state.record, has_read_current=True)
            yield "reads the record", _with(state, epoch, read)
        elif one.step == "read":
            if one.memory in (Life.CREATING, Life.DELETING) and state.log is not Life.DELETED:
                state = state._replace(log=NEXT[one.memory])
            send = self._commit if self.rules.needs_head(one) else _with
            yield "sends a write", send(state, epoch, one._replace(step="sent"))
        elif one.step == "sent" and one.has_read_current:
            after = _new_version(state._replace(record=NEXT[one.memory]))
            landed = idle._replace(step="landed", has_written_current=True)
            yield "has its write applied", _with(after, epoch, landed)
        elif one.step == "sent":
            yield "has its write refused", _with(state, epoch, idle)
        elif one.step == "landed":
            done = idle._replace(memory=NEXT[one.memory], is_unsaved=True)
            yield "answers", _with(state._replace(acknowledged=done.memory), epoch, done)

    def _commit(self, state: State, epoch: int, one: Coordinator, *, saves: bool = False) -> State:
        head = self.rules.claimed(state.head, epoch)
        is_writing = one.step in ("sent", "landed")
        if head is None:
            return _with(state, epoch, Coordinator("deposed"))
        if saves:
            state, one = state._replace(page=one.memory), one._replace(is_unsaved=False)
        pending = self.rules.pending([NAME] * one.is_unsaved, [NAME] * is_writing)
        if not pending:
            one = one._replace(has_written_current=False)
        return _with(state._replace(head=replace(head, pending=pending)), epoch, one)


def _with(state: State, epoch: int, one: Coordinator) -> State:
    others = state.coordinators
    return state._replace(coordinators=(*others[: epoch - 1], one, *others[epoch:]))


def _new_version(state: State) -> State:
    outdated = (
        one._replace(has_read_current=False, has_written_current=False)
        for one in state.coordinators
    )
    return state._replace(coordinators=tuple(outdated))
