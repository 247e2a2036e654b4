"""Backups that may be incomplete, damage that may go unnoticed, and prunings by age: "verdicts".

All follow ``tools/backup/core/catalog.py`` [C243]. A backup has one object of its own, and may share
those of the one before it. Backups come from the store or from a copy of it.
"""

from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core.catalog import Catalog, Chunk, Finished

Beyond = Callable[[Catalog, int, Container[str]], dict[Finished, Finished]]


class State(NamedTuple):
    """An object has the name of its backup. ``marked`` is the damage that is known."""

    catalog: Catalog = Catalog()
    broken: frozenset[str] = frozenset()
    marked: frozenset[str] = frozenset()
    has_lost: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class VerdictModel(Model[State]):
    """A mutant replaces a rule, or leaves out the pruning's reads."""

    backups: int = 3
    beyond: Beyond = rules.beyond
    reads: bool = True

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        return "a pruning has removed a store's last good backup" if state.has_lost else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        catalog = state.catalog
        if catalog.next_number <= self.backups:
            for source, is_whole, is_full in product(
                ("store", "copy"), (True, False), (True, False)
            ):
                new = _finished(state, source, is_whole=is_whole, is_full=is_full)
                after = Catalog(
                    next_number=catalog.next_number + 1, finished=(*catalog.finished, new)
                )
                yield (
                    f"the {source} is backed up, {is_whole=}, {is_full=}",
                    state._replace(catalog=after),
                )
        for name in sorted({name for one in catalog.finished for name in _needs(one)}):
            yield f"{name} is damaged", state._replace(broken=state.broken | {name})
        yield "a verification", state._replace(marked=state.broken)
        for keep in (1, 2):
            yield f"a pruning keeps {keep}", self._pruned(state, keep)

    def _pruned(self, state: State, keep: int) -> State:
        marked = state.marked
        while True:
            damaged = {one.name for one in state.catalog.finished if _needs(one) & marked}
            removed = self.beyond(state.catalog, keep, damaged)
            read = {name for old, kept in removed.items() for name in _needs(kept) - _needs(old)}
            if not self.reads or read & state.broken <= marked:
                break
            marked |= read & state.broken
        after = state._replace(
            catalog=rules.remove(state.catalog, {one.name for one in removed}, 0), marked=marked
        )
        return after._replace(has_lost=_restorable(after) != _restorable(state))


def _finished(state: State, source: str, *, is_whole: bool, is_full: bool) -> Finished:
    """The digest of the index lists the objects that the backup needs."""
    name = f"b-{state.catalog.next_number}"
    bases = [one for one in state.catalog.finished if one.source == source and not is_full]
    needs = {name, *(_needs(bases[-1]) - state.marked if bases else ())}
    return Finished(
        name=name, store_id="", source=source, started_ms=0, finished_ms=0, logs=0, bytes=0,
        sent_bytes=0, caveat="", index=Chunk(name, 0, 0, " ".join(sorted(needs))),
        lacks=() if is_whole else ("a log",), is_checked=True,
    )  # fmt: skip


def _needs(backup: Finished) -> set[str]:
    return set(backup.index.digest.split())


def _restorable(state: State) -> set[str]:
    whole = (one for one in state.catalog.finished if not one.lacks)
    return {one.source for one in whole if not _needs(one) & state.broken}


def _ignoring(**fields: Any) -> Beyond:
    def beyond(catalog: Catalog, keep: int, damaged: Container[str]) -> dict[Finished, Finished]:
        blurred = tuple(replace(one, **fields) for one in catalog.finished)
        return rules.beyond(replace(catalog, finished=blurred), keep, damaged)

    return beyond


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(VerdictModel, **changes))


VERDICTS = cases.Part(
    name="verdicts",
    worlds=(cases.World(name="three backups of a store and its copy", make=VerdictModel),),
    mutants=(
        _mutant("an incomplete backup counts as good", beyond=_ignoring(lacks=())),
        _mutant("a copy counts as the same store", beyond=_ignoring(source="")),
        _mutant(
            "a damaged backup counts as good", beyond=lambda c, keep, _: rules.beyond(c, keep, ())
        ),
        _mutant("a pruning trusts what it has not read", reads=False),
    ),
)
