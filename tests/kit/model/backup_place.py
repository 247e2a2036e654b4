"""Backups and prunings of one place, each of which may stop or pause at any step: "place".

All follow ``tools/backup/core/catalog.py`` [C241, C242]. The catalog is one register with atomic changes
[C240]. A backup writes one object, and needs that and all objects of its base. Any running backup
may be given up, as with a wrong clock. The first backup is finished at the start.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core.catalog import Catalog, Chunk, Finished, Running

BEGIN, WRITE, FINISH = "begins", "writes its object", "finishes"
FIRST = "b-1"


class Backup(NamedTuple):
    """``done``: the number of its steps. ``running``: its entry in the catalog when it began."""

    done: int = 0
    running: Running | None = None


class State(NamedTuple):
    """An object has the name of its backup. ``seen``: for each pruning, the catalog that it uses."""

    catalog: Catalog
    objects: frozenset[str]
    backups: tuple[Backup, ...]
    seen: tuple[Catalog | None, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlaceModel(Model[State]):
    """A mutant replaces an order or a rule."""

    backups: int = 2
    prunings: int = 2
    steps: tuple[str, ...] = (BEGIN, WRITE, FINISH)
    finish: Callable[[Catalog, Finished], Catalog] = rules.finish
    in_use: Callable[[Catalog], list[Finished]] = rules.in_use
    has_ended: Callable[[Catalog, str], bool] = rules.has_ended
    stores_removal: bool = True

    def starts(self) -> list[State]:
        catalog = Catalog(next_number=2, finished=(_finished(FIRST, None),))
        backups, seen = (Backup(),) * self.backups, (None,) * self.prunings
        return [State(catalog, frozenset({FIRST}), backups, seen)]

    def fault(self, state: State) -> str | None:
        is_whole = all(_needs(one) <= state.objects for one in state.catalog.finished)
        return None if is_whole else "a finished backup lacks an object"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for number, backup in enumerate(state.backups):
            if backup.done < len(self.steps):
                step = self.steps[backup.done]
                yield f"backup {number} {step}", self._after(step, state, number)
        for number in range(self.prunings):
            yield from self._prunes(state, number)

    def _after(self, step: str, state: State, number: int) -> State:
        done, running = state.backups[number]
        catalog, objects = state.catalog, state.objects
        if step == BEGIN:
            catalog = rules.begin(
                catalog, token=str(number), label="b", store_id="", source="", now_ms=0
            )
            running = catalog.running[-1]
        assert running is not None
        if step == WRITE:
            objects |= {running.name}
        if step == FINISH:
            catalog = self.finish(catalog, _finished(running.name, running.base))
        backups = _with(state.backups, number, Backup(done + 1, running))
        return State(catalog, objects, backups, state.seen)

    def _prunes(self, state: State, number: int) -> Iterator[tuple[str, State]]:
        seen = state.seen[number]
        if seen is None:
            for names in [(), *((one.name,) for one in state.catalog.finished)]:
                for now_ms in (0, rules.LASTS_MS):
                    catalog = rules.remove(state.catalog, names, now_ms)
                    after = state._replace(
                        catalog=catalog if self.stores_removal else state.catalog,
                        seen=_with(state.seen, number, catalog),
                    )
                    yield f"pruning {number} removes {names} at {now_ms} ms", after
            return
        needed = {name for one in self.in_use(seen) for name in _needs(one)}
        for name in sorted(state.objects - needed):
            if self.has_ended(seen, name):
                after = state._replace(objects=state.objects - {name})
                yield f"pruning {number} deletes {name}", after


def _finished(name: str, base: Finished | None) -> Finished:
    """The digest of the index lists the objects that the backup needs."""
    needs = name if base is None else f"{base.index.digest} {name}"
    return Finished(
        name=name, store_id="", source="", started_ms=0, finished_ms=0, logs=0, bytes=0,
        sent_bytes=0, caveat="", index=Chunk(name, 0, 0, needs),
    )  # fmt: skip


def _needs(backup: Finished) -> set[str]:
    return set(backup.index.digest.split())


def _with(items: tuple[Any, ...], number: int, item: object) -> tuple[Any, ...]:
    return (*items[:number], item, *items[number + 1 :])


def _finish_anyway(catalog: Catalog, backup: Finished) -> Catalog:
    return replace(rules.give_up(catalog, backup.name), finished=(*catalog.finished, backup))


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(PlaceModel, **changes))


PLACE = cases.Part(
    name="place",
    worlds=(cases.World(name="two backups and two prunings", make=PlaceModel),),
    mutants=(
        _mutant("a backup finishes before its objects are stored", steps=(BEGIN, FINISH, WRITE)),
        _mutant("a backup that was given up finishes", finish=_finish_anyway),
        _mutant("the base of a running backup is not kept", in_use=lambda c: list(c.finished)),
        _mutant(
            "the objects of a running backup are deleted",
            has_ended=lambda catalog, name: rules.number_of(name) < catalog.next_number,
        ),
        _mutant(
            "the objects of a backup that began later are deleted",
            has_ended=lambda catalog, name: not rules.is_running(catalog, name),
        ),
        _mutant("a pruning deletes before it changes the catalog", stores_removal=False),
    ),
)
