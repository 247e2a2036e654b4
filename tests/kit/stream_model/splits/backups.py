"""A backup copies the logs of a family in any order, while they split and free space.

A real backup also fails if its copy lacks something [C61]. This one does not check that, so the
holds alone must keep it complete.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.splits.family import CESSIONS, Family, reports_of
from tests.kit.stream_model.splits.folds import ROOT, VCIDS, fold_of

from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    holds_first: bool = True
    compares_splits: bool = True
    drops_reports: bool = True


RULES = Rules()


class State(NamedTuple):
    """The service, and a running backup with the names of the logs that it has not copied yet."""

    family: Family
    copy: Family | None = None
    waiting: frozenset[str] = frozenset()


def _freed(family: Family) -> Family:
    layout, reports = LayoutRecord(splits=family.splits), reports_of(family.logs)
    return family.trimmed(layout, reports).swept(layout, reports)


class BackupModel(Model[State]):
    """Every record is safe and reported at once, which frees space as early as possible."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State(Family.unsplit())]

    def fault(self, state: State) -> str | None:
        return state.family.loss()

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        family = state.family
        for move, log in family.deletions(VCIDS):
            after = family.with_log(log._replace(safe=log.now, reported=log.now))
            yield move, state._replace(family=after)
        # A leader that began its attempt before the holds were placed can still decide it.
        if len(family.splits) < len(CESSIONS):
            yield f"{family.logs[-1].name} splits", state._replace(family=family.split())
        if ROOT not in state.waiting or not self.rules.holds_first:
            yield "the root frees space", state._replace(family=_freed(family))
        yield from self._backup(state)

    def _backup(self, state: State) -> Iterator[tuple[str, State]]:
        family, copy, waiting = state
        if copy is None:
            yield (
                "a backup begins",
                State(family, family, frozenset(one.name for one in family.logs)),
            )
            return
        for log in family.logs:
            if log.name in waiting:
                after = copy.with_log(log)
                if log.name == ROOT:
                    after = after._replace(
                        has_object=family.has_object, trimmed_to=family.trimmed_to
                    )
                yield f"{log.name} is copied", State(family, after, waiting - {log.name})
        is_valid = copy.splits == family.splits or not self.rules.compares_splits
        if not waiting and is_valid and (loss := self._loss_after_restore(copy, family)):
            raise Broken(f"C217: {loss}", move="the backup succeeds, and is restored")

    def _loss_after_restore(self, copy: Family, family: Family) -> str | None:
        # A log's objects are copied after its entries, so its report can be newer than they are.
        for old, new in zip(copy.logs, family.logs, strict=False):
            copy = copy.with_log(
                old._replace(reported=b"" if self.rules.drops_reports else new.reported)
            )
        holders = holders_of(LayoutRecord(splits=copy.splits))
        folds = {one.name: fold_of(one.now) for one in copy.logs}
        for vcid in VCIDS:
            fold = folds[holders.of(ROOT, vcid)]
            if vcid not in fold.vchannels and vcid not in fold.deleted:
                return f"no log has channel {vcid}"
        return _freed(copy).loss()
