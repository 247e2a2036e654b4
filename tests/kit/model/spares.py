"""The file of a finished segment on its way to the next one, among those who still know its old name: "spares".

Readers open and close it, a backup links it, and others read the backup. The writer follows ``log/rules/spares.py``.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.log.rules.spares import may_overwrite

READERS = 2
RENAME, COUNT, LEASE, WRITE = "renames", "counts names", "asks who has it open", "decides"


class State(NamedTuple):
    """``done``: steps of the writer. ``names``, ``saw_open``: what it has seen."""

    done: int = 0
    has_old_name: bool = True
    is_linked: bool = False
    readers: int = 0
    names: int = 0
    saw_open: bool = False
    is_overwritten: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SparesModel(Model[State]):
    """A mutant replaces the order or the rule."""

    steps: tuple[str, ...] = (RENAME, COUNT, LEASE, WRITE)
    rule: Callable[..., bool] = may_overwrite

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        is_seen = state.readers or state.is_linked
        return "a reader or a backup sees other bytes" if state.is_overwritten and is_seen else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if (state.has_old_name or state.is_linked) and state.readers < READERS:
            yield "a reader opens", state._replace(readers=state.readers + 1)
        if state.readers:
            yield "a reader closes", state._replace(readers=state.readers - 1)
        if state.has_old_name:
            yield "a backup links it", state._replace(is_linked=True)
        yield "the backup is deleted", state._replace(is_linked=False)
        if state.done < len(self.steps):
            step = self.steps[state.done]
            yield f"the writer {step}", self._after(step, state._replace(done=state.done + 1))

    def _after(self, step: str, state: State) -> State:
        if step == RENAME:
            return state._replace(has_old_name=False)
        if step == COUNT:
            return state._replace(names=1 + state.is_linked)
        if step == LEASE:
            return state._replace(saw_open=state.readers > 0)
        may = self.rule(names=state.names, is_open_elsewhere=state.saw_open)
        return state._replace(is_overwritten=may)


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(SparesModel, **changes))


SPARES = cases.Part(
    name="spares",
    worlds=(cases.World(name="two readers and a backup", make=SparesModel),),
    mutants=(
        _mutant("the writer looks before it renames", steps=(COUNT, LEASE, RENAME, WRITE)),
        _mutant("names are counted last", steps=(RENAME, LEASE, COUNT, WRITE)),
        _mutant("open files do not count", rule=lambda names, **_: names == 1),
        _mutant("names do not count", rule=lambda is_open_elsewhere, **_: not is_open_elsewhere),
    ),
)
