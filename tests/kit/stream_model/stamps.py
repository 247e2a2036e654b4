"""Metadata that lacks a confirmed change is noticed, and no other metadata is [C450] [C451].

Two processes each make one change, and may pause at any step. An operator saves the metadata once,
and puts it back once. Versions repeat after that, as they do in etcd.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.stamps import Stamp, StampRecord, covers

STEPS = ("list", "read", "change", "raise", "store", "confirm")
Rule = Callable[[StampRecord, Iterable[Stamp]], bool]


class Metadata(NamedTuple):
    """The stamp record, and the processes whose changes are stored."""

    record: StampRecord = StampRecord()
    changes: frozenset[int] = frozenset()


class Process(NamedTuple):
    """The number of its next step, and what it has read or written."""

    step: int = 0
    listed: frozenset[Stamp] = frozenset()
    record: StampRecord = StampRecord()


class State(NamedTuple):
    """``lost`` says whether the restore has dropped a confirmed change, and is None before it."""

    metadata: Metadata = Metadata()
    stamps: frozenset[Stamp] = frozenset()
    processes: tuple[Process, ...] = (Process(), Process())
    confirmed: frozenset[int] = frozenset()
    saved: Metadata | None = None
    lost: bool | None = None
    has_stopped: bool = False


class StampsModel(Model[State]):
    """The steps of a change in a given order, with a given rule for the check."""

    def __init__(self, steps: tuple[str, ...] = STEPS, rule: Rule = covers) -> None:
        self.steps, self.rule = steps, rule

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if state.has_stopped and state.lost is None:
            return "the service stops although its metadata is current"
        if state.lost and self.rule(state.metadata.record, state.stamps):
            return "a confirmed change is lost, and a check would pass"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.saved is None:
            yield "the metadata is saved", state._replace(saved=state.metadata)
        elif state.lost is None:
            lost = not state.confirmed <= state.saved.changes
            yield "the metadata is put back", state._replace(metadata=state.saved, lost=lost)
        for who, process in enumerate(state.processes):
            if process.step < len(self.steps) and not state.has_stopped:
                yield f"process {who}: {self.steps[process.step]}", self._step(state, who)

    def _step(self, state: State, who: int) -> State:
        me, metadata = state.processes[who], state.metadata
        step, me = self.steps[me.step], me._replace(step=me.step + 1)
        if step == "list":
            me = me._replace(listed=state.stamps)
        elif step == "read":
            me = me._replace(record=metadata.record)
        elif not self.rule(me.record, me.listed):
            state = state._replace(has_stopped=True)
        elif step == "change":
            metadata = metadata._replace(changes=metadata.changes | {who})
        elif step == "raise" and me.record != metadata.record:
            me = Process()
        elif step == "raise":
            me = me._replace(record=StampRecord(number=me.record.number + 1, token=str(who)))
            metadata = metadata._replace(record=me.record)
        elif step == "store":
            state = state._replace(stamps=state.stamps | {Stamp(me.record.number, me.record.token)})
        else:
            state = state._replace(confirmed=state.confirmed | {who})
        processes = (*state.processes[:who], me, *state.processes[who + 1 :])
        return state._replace(metadata=metadata, processes=processes)


def _without_tokens(record: StampRecord, stamps: Iterable[Stamp]) -> bool:
    return all(one.number <= record.number for one in stamps)


_ORDERS = {
    "the record is read before the listing": "read list change raise store confirm",
    "the number is raised before the change": "list read raise change store confirm",
    "a change is confirmed before its stamp": "list read change raise confirm store",
}
STAMPS = cases.Part(
    name="stream-stamps",
    worlds=(cases.World(name="two changes and a restore", make=StampsModel),),
    mutants=(
        cases.Mutant(name="stamps have no token", make=partial(StampsModel, rule=_without_tokens)),
        *(
            cases.Mutant(name=name, make=partial(StampsModel, tuple(order.split())))
            for name, order in _ORDERS.items()
        ),
    ),
)
