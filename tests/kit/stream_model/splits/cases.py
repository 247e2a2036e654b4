"""The worlds and mutants of part "stream-splits"."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from tests.kit.model.cases import Mutant, Part, World
from tests.kit.stream_model.splits import backups, space
from tests.kit.stream_model.splits.backups import BackupModel
from tests.kit.stream_model.splits.family import Family
from tests.kit.stream_model.splits.folds import TICK_LIMIT
from tests.kit.stream_model.splits.handover import (
    OPEN,
    SPLIT,
    HandoverModel,
    Rules,
)
from tests.kit.stream_model.splits.requests import Answer, answer
from tests.kit.stream_model.splits.space import CountingModel, FreeingModel

from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.needs import Needs, shared_bytes
from woodpecker.streaming.core.splits.records import SharedBytes
from woodpecker.streaming.core.splits.slots import Cession

_Reports = Mapping[str, Needs]


def _without(step: str) -> Rules:
    return Rules(steps=tuple(one for one in (*OPEN, *SPLIT) if one != step))


def _swapping(first: str, second: str) -> Rules:
    other = {first: second, second: first}
    return Rules(steps=tuple(other.get(one, one) for one in (*OPEN, *SPLIT)))


def _unaware(fold: Fold, request: str) -> Answer:
    return answer(replace(fold, ceded=()), request)


def _judging(name: str) -> Rules:
    return Rules(answer=lambda fold, one: (_unaware if one == name else answer)(fold, one))


def _session_first(fold: Fold, request: str) -> Answer:
    given = _unaware(fold, request)
    return given if given.text == ErrorCode.GAP else answer(fold, request)


def _unconditionally(layout: LayoutRecord, _: str, splits: Sequence[Split]) -> LayoutRecord:
    return replace(layout, splits=(*layout.splits, *splits), attempts=())


def _forgetting(table: str) -> Rules:
    def cut(fold: Fold, cession: Cession) -> Fold:
        child = child_fold(fold, cession)
        getattr(child, table).clear()
        return child

    return Rules(cut=cut)


def _cut_by_deleting(fold: Fold, cession: Cession) -> Fold:
    fold = fold.copy()
    for vcid in [one for one in fold.vchannels if not cession.covers(one)]:
        fold.drop_channel(vcid, fold.last_tick)
    return child_fold(fold, cession)


def _knowing(count: int, rule: Callable[..., Family]) -> Callable[..., Family]:
    """Return a rule that sees only the first splits."""
    return lambda family, layout, reports: rule(
        family, LayoutRecord(splits=layout.splits[:count]), reports
    )


def _swept_without_waiting(family: Family, layout: LayoutRecord, reports: _Reports) -> Family:
    reporting = tuple(one for one in layout.splits if one.cession.child in reports)
    return family.swept(LayoutRecord(splits=reporting), reports)


def _from_any_report(
    fold: Fold, layout: LayoutRecord, name: str, reports: _Reports
) -> list[SharedBytes]:
    as_new = {log: replace(one, seq=TICK_LIMIT) for log, one in reports.items()}
    return shared_bytes(fold, layout, name, as_new)


_OF_HANDOVER = {
    "the parent says that a moved channel is gone": _judging("read"),
    "the parent takes a moved partition's marker as done": _judging("marker"),
    "the parent refuses a moved partition's broadcast": _judging("broadcast"),
    "the parent deletes a moved partition": _judging("deletion"),
    "the parent creates a moved partition again": _judging("creation"),
    "the parent's copy of a session answers": Rules(answer=_session_first),
    "the child gets no sessions": _forgetting("sessions"),
    "the child gets no open transactions": _forgetting("open_txns"),
    "a cancelled attempt is decided": Rules(decided=_unconditionally),
    "a successor does not cancel the attempt": _without("cancel_attempt"),
    "a successor assumes that it has cancelled the attempt": Rules(awaits_cancel=False),
    "a successor reads the layout before the fence": _swapping("fence", "read_layout"),
    "a successor trusts its checkpoint instead of the layout": _without("read_layout"),
    "the attempt is stored after Close": _swapping("store_attempt", "close"),
    "a split continues without its Close": Rules(awaits_close=False),
    "a split is decided before the child exists": _swapping("create_child", "decide"),
    "a leader resumes while its decision is under way": Rules(
        steps=(*OPEN, *SPLIT[:-1], "begin_term", "decide")
    ),
    "a leader proves its ownership after its decision": _without("resign"),
    "an undecided child gets a leader": Rules(child_awaits_decision=False),
    "an undecided child is deleted": Rules(deletable=lambda layout: layout.attempts),
    "a child begins at term 1": Rules(child_continues_terms=False),
    "the map shows the parent's later term without the split": Rules(map_awaits_splits=False),
}
_OF_LOST_BUFFERS = {
    "a split is decided before the parent is safe": _without("seal"),
    "a lost Cede is not written again": Rules(cedes_again=False),
}
_OF_FREEING = {
    "the parent sweeps its child's object": space.Rules(swept=_knowing(0, Family.swept)),
    "the parent trims its child's messages": space.Rules(trimmed=_knowing(0, Family.trimmed)),
    "the root ignores its grandchild": space.Rules(trimmed=_knowing(1, Family.trimmed)),
    "a child without a report needs nothing": space.Rules(swept=_swept_without_waiting),
    "a child reports before its fold is safe": space.Rules(reports_when_safe=False),
    "the root reads the layout before the reports": space.Rules(reads_layout_last=False),
}
_OF_COUNTING = {
    "a split counts the other side's slices as dead": space.Rules(cut=_cut_by_deleting),
    "a report from before a split is counted": space.Rules(shared_bytes=_from_any_report),
    "other logs' slices count as live forever": space.Rules(shared_bytes=lambda *_: []),
}
_OF_BACKUPS = {
    "a backup copies a child before it holds the parent": backups.Rules(holds_first=False),
    "a backup spans a split": backups.Rules(compares_splits=False),
    "a restore keeps the reports": backups.Rules(drops_reports=False),
}


def _handover(name: str, *writes: str, loses_buffer: bool = False, is_large: bool = False) -> World:
    make = partial(HandoverModel, writes=writes, loses_buffer=loses_buffer)
    return World(name=name, make=make, goal=HandoverModel.is_served, is_large=is_large)


SPLITS = Part(
    name="stream-splits",
    worlds=(
        _handover("a split under a producer", "first batch"),
        _handover("a split and a lost buffer", loses_buffer=True),
        _handover(
            "a split under two batches and a lost buffer",
            "first batch",
            "second batch",
            loses_buffer=True,
            is_large=True,
        ),
        _handover("a split under Kafka's writes", "Kafka batch", "marker", is_large=True),
        _handover("a split under orders", "broadcast", "deletion", is_large=True),
        World(name="a family frees space", make=FreeingModel, goal=FreeingModel.is_freed),
        World(
            name="a family shares an object", make=CountingModel, goal=CountingModel.is_rewritten
        ),
        World(name="a family is backed up", make=BackupModel),
    ),
    mutants=(
        *(
            Mutant(name=name, make=partial(HandoverModel, rules, writes=("first batch",)))
            for name, rules in _OF_HANDOVER.items()
        ),
        *(
            Mutant(name=name, make=partial(HandoverModel, rules, loses_buffer=True))
            for name, rules in _OF_LOST_BUFFERS.items()
        ),
        *(
            Mutant(name=name, make=partial(FreeingModel, rules))
            for name, rules in _OF_FREEING.items()
        ),
        *(
            Mutant(name=name, make=partial(CountingModel, rules), goal=CountingModel.is_rewritten)
            for name, rules in _OF_COUNTING.items()
        ),
        *(
            Mutant(name=name, make=partial(BackupModel, rules))
            for name, rules in _OF_BACKUPS.items()
        ),
    ),
)
