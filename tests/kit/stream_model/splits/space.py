"""One leader of a family acts on the others' reports, while they split and lose their buffers."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model
from tests.kit.stream_model.splits.family import (
    CESSIONS,
    CHILD,
    GRANDCHILD,
    OBJECT,
    Family,
    Log,
    reports_of,
)
from tests.kit.stream_model.splits.folds import (
    ROOT,
    VCIDS,
    Cutter,
    fold_of,
    written,
)

from woodpecker.streaming.core.archive.merging import is_worth_rewriting
from woodpecker.streaming.core.splits import needs
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.core.splits.records import SharedBytes
from woodpecker.streaming.settings import DEFAULTS

LAYOUT = "the layout"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    reads_layout_last: bool = True
    reports_when_safe: bool = True
    cut: Cutter = child_fold
    trimmed: Callable[..., Family] = Family.trimmed
    swept: Callable[..., Family] = Family.swept
    shared_bytes: Callable[..., list[SharedBytes]] = needs.shared_bytes


RULES = Rules()


class State(NamedTuple):
    """The family, and the reports and the number of splits that the leader has read in this round."""

    family: Family
    step: int = 0
    reports: tuple[Log, ...] = ()
    splits: int = 0


class _SpaceModel(Model[State]):
    """The leader of ``actor`` reads and acts in rounds, while the channels ``dying`` are deleted."""

    actor: str
    dying: tuple[int, ...]

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules
        others = [name for name in (ROOT, CHILD, GRANDCHILD) if name != self.actor]
        self.reads = (*others, LAYOUT) if rules.reads_layout_last else (LAYOUT, *others)

    def starts(self) -> list[State]:
        return [State(Family.unsplit())]

    def act(self, family: Family, layout: LayoutRecord, reports: dict[str, needs.Needs]) -> Family:
        """Return the family after the leader has acted on what it read."""
        raise NotImplementedError

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        family = state.family
        for move, log in self._changes(family):
            yield move, state._replace(family=family.with_log(log))
        if len(family.splits) < len(CESSIONS):
            parent, after = family.logs[-1].name, family.split(self.rules.cut)
            # A split ends its leader, and with it the round.
            yield (
                f"{parent} splits",
                State(after) if parent == self.actor else state._replace(family=after),
            )
        if family.splits:
            yield self._round(state)

    def _changes(self, family: Family) -> Iterator[tuple[str, Log]]:
        for move, log in family.deletions(self.dying):
            # The model of the archive covers the loss of the acting leader's own buffer.
            yield move, log._replace(safe=log.now) if log.name == self.actor else log
        for log in family.logs:
            if log.now != log.safe:
                yield f"{log.name} is sealed", log._replace(safe=log.now)
                yield f"{log.name} loses its buffer", log._replace(now=log.safe)
            reported = log.safe if self.rules.reports_when_safe else log.now
            if log.name != self.actor and reported != log.reported:
                yield f"{log.name} reports", log._replace(reported=reported)

    def _round(self, state: State) -> tuple[str, State]:
        family = state.family
        if state.step == len(self.reads):
            layout = LayoutRecord(splits=family.splits[: state.splits])
            return f"{self.actor} acts", State(self.act(family, layout, reports_of(state.reports)))
        name, state = self.reads[state.step], state._replace(step=state.step + 1)
        if name == LAYOUT:
            return f"{self.actor} reads {name}", state._replace(splits=len(family.splits))
        found = [
            one._replace(now=b"", safe=b"")
            for one in family.logs
            if one.name == name and one.reported
        ]
        return f"{self.actor} reads the report of {name}", state._replace(
            reports=(*state.reports, *found)
        )


class FreeingModel(_SpaceModel):
    """The root frees nothing that a descendant needs, and everything else in the end."""

    actor, dying = ROOT, VCIDS

    def act(self, family: Family, layout: LayoutRecord, reports: dict[str, needs.Needs]) -> Family:
        return self.rules.swept(self.rules.trimmed(family, layout, reports), layout, reports)

    def fault(self, state: State) -> str | None:
        return state.family.loss()

    def is_freed(self, state: State) -> bool:
        """Whether the object and all messages are gone. This must stay within reach."""
        return state.family.is_freed


class CountingModel(_SpaceModel):
    """The child counts the others' slices as live while they are, and as dead in the end."""

    actor, dying = CHILD, (1, 3)

    def act(self, family: Family, layout: LayoutRecord, reports: dict[str, needs.Needs]) -> Family:
        own = family.logs[1]
        log = own.now
        for record in self.rules.shared_bytes(fold_of(log), layout, CHILD, reports):
            log = written(log, record)
        return family.with_log(own._replace(now=log, safe=log))

    def fault(self, state: State) -> str | None:
        rows = [
            one for log in state.family.logs for one in fold_of(log.now).archive_objects.values()
        ]
        live_bytes = sum(one.live_bytes for one in rows)
        if any(one.used_bytes < live_bytes for one in rows):
            return "C216: a log counts another's live slice as dead"
        return None

    def is_rewritten(self, state: State) -> bool:
        """Whether the child would move its slice out of the object. This must stay within reach."""
        return any(
            is_worth_rewriting(fold_of(log.now).archive_objects[OBJECT.token], 0, DEFAULTS)
            for log in state.family.logs
            if log.name == CHILD
        )
