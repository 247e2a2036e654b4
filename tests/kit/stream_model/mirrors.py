"""A mirrored partition and a mirrored group, under any number of copiers. Part "stream-mirrors".

Copiers have no state of their own. Every request that one of them could have sent may therefore
arrive at any time and any number of times, which covers retries, pipelining and second copiers.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from itertools import combinations
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model
from tests.kit.stream_model import (
    mirror_groups,
    mirror_reverts,
    mirror_starts,
    mirror_tombstones,
)

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed, Generation, Group
from woodpecker.streaming.core.mirror import rules as mirroring
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn.participant import marker_for
from woodpecker.streaming.core.write.admission import meta_of, write_refusal

VCID, GROUP, NOW = 1, "g", 1_000
# The source has committed messages at these offsets. Each carries its offset as its time.
MESSAGES, END = (1, 2, 4), 6
PROMOTED_AT = 3  # the source's producers did not really stop there
MOST_RECORDS, MOST_COMMITS = 7, 3

Log = tuple[kinds.Body, ...]


@cache
def _folded(log: Log) -> Fold:
    fold = Fold()
    term = kinds.Term(incarnation="i", features=LEVEL)
    for tick, body in enumerate((term, kinds.CreateMirror(name="ch", retention_age_s=1), *log)):
        fold.apply(meta_of(fold, body, tick=tick, limit=NOW, vcid=VCID))
    return fold


def _request(first: int, end: int) -> list[mirroring.Copied]:
    batch = partial(kinds.MirroredRecords, count=1, size_bytes=1, leader_epoch=0)
    batches = [mirroring.Copied(at, batch(newest_ms=at)) for at in MESSAGES if first <= at < end]
    return mirroring.with_gaps(batches, first, end, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    copy_refusal: Callable[[Fold, int, int], object] = mirroring.copy_refusal
    write_refusal: Callable[[Fold, int], object] = write_refusal
    marker_for: Callable[..., kinds.Body | None] = marker_for
    judge_promotion: Callable[..., kinds.Promote | Refusal | None] = mirroring.judge_promotion
    limits_of: Callable[[Fold, int], object] = limits_of
    offsets_to_copy: Callable[..., tuple[tuple[int, Committed], ...]] = mirroring.offsets_to_copy


RULES = Rules()


class PartitionModel(Model[Log]):
    """Copiers, a producer, a transaction and an operator write to one log.

    A crash only shortens the log, which leads to a state that is explored anyway.
    """

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[Log]:
        return [()]

    def tell(self, before: Log, move: Any, after: Log) -> str:
        return f"{' '.join(map(str, move))}   [end {_folded(after).offsets[VCID].next}]"

    def fault(self, state: Log) -> str | None:
        if kinds.Promote() not in state and self.rules.limits_of(_folded(state), VCID) != (
            None,
            None,
        ):
            return "C194: retention applies before promotion"
        return _fault_of(state[:-1], state[-1]) if state else None

    def moves(self, state: Log) -> Iterator[tuple[Any, Log]]:
        rules, fold = self.rules, _folded(state)
        if len(state) == MOST_RECORDS:
            return
        for first, end in combinations(range(END + 1), 2):
            for offset, body, _ in _request(first, end):
                if not rules.copy_refusal(fold, VCID, offset):
                    yield ("a copier appends", offset, "of", (first, end)), (*state, body)
        if not rules.write_refusal(fold, VCID):
            produced = kinds.Records(count=1, size_bytes=1, newest_ms=0)
            yield ("a producer writes",), (*state, produced)
        if marker := rules.marker_for(fold, VCID, 1, 1, is_commit=False):
            yield ("a transaction is aborted",), (*state, marker)
        if isinstance(record := rules.judge_promotion(fold, VCID, PROMOTED_AT), kinds.Promote):
            yield ("the mirror is promoted",), (*state, record)


def _fault_of(log: Log, body: kinds.Body) -> str | None:
    offset, is_promoted = sum(delivered(one, 1) for one in log), kinds.Promote() in log
    if isinstance(body, kinds.Promote):
        return None if offset == PROMOTED_AT else f"C192: the mirror is promoted at {offset}"
    if not isinstance(body, kinds.MirroredRecords | kinds.Gap):
        return None if is_promoted else "C190: another writer takes an offset of the source"
    if is_promoted:
        return "C192: a copier appends after promotion"
    found = [] if isinstance(body, kinds.Gap) else [body.newest_ms]
    expected = [at for at in MESSAGES if offset <= at < offset + body.count]
    return None if found == expected else f"C191: offset {offset} holds {found}, not {expected}"


class GroupState(NamedTuple):
    """A request is the offset that its copier saw here, and the one that it then read there."""

    log: Log = ()
    source: int = 1
    seen: frozenset[int] = frozenset()
    requests: frozenset[tuple[int, int]] = frozenset()


def _offset_in(fold: Fold) -> int:
    return next((one.offset for _, one in fold.groups.get(GROUP, Group()).offsets), -1)


class GroupModel(Model[GroupState]):
    """A group advances in the source, and at some time moves here."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[GroupState]:
        return [GroupState()]

    def tell(self, before: GroupState, move: Any, after: GroupState) -> str:
        return f"{' '.join(map(str, move))}   [offset {_offset_in(_folded(after.log))}]"

    def fault(self, state: GroupState) -> str | None:
        log = state.log
        if not log or not isinstance(log[-1], kinds.MirroredCommit):
            return None
        if any(type(record) is kinds.Commit for record in log):
            return "C270: a copier overwrites an offset that the group has committed here"
        if _offset_in(_folded(log)) < _offset_in(_folded(log[:-1])):
            return "C193: a late copier moves the group back"
        return None

    def moves(self, state: GroupState) -> Iterator[tuple[Any, GroupState]]:
        log, fold = state.log, _folded(state.log)
        if len(log) == MOST_COMMITS:
            return
        if state.source < MOST_COMMITS:
            yield ("the group commits in the source",), state._replace(source=state.source + 1)
        yield ("a copier looks here",), state._replace(seen=state.seen | {_offset_in(fold)})
        for seen in state.seen:
            requests = state.requests | {(seen, state.source)}
            yield ("a copier asks the source",), state._replace(requests=requests)
        for seen, offset in state.requests:
            offsets = {VCID: Committed(offset=offset, leader_epoch=-1, metadata="")}
            if changed := self.rules.offsets_to_copy(fold, GROUP, offsets, {VCID: seen}, NOW):
                copied = kinds.MirroredCommit(group=GROUP, offsets=changed)
                yield ("a copier commits", offset), state._replace(log=(*log, copied))
        joined = kinds.Rebalance(group=GROUP, generation=Generation(number=1))
        yield ("a member joins",), state._replace(log=(*log, joined))
        own = kinds.Commit(
            group=GROUP, offsets=((VCID, Committed(offset=1, leader_epoch=-1, metadata="")),)
        )
        yield ("a consumer commits here",), state._replace(log=(*log, own))


# --- mutants ---


def _ignoring_mirrors(rule: Callable[..., Any]) -> Callable[..., Any]:
    def mutated(fold: Fold, *arguments: Any, **options: Any) -> Any:
        fold = fold.copy()
        fold.mirrors.clear()
        return rule(fold, *arguments, **options)

    return mutated


def _comparing(is_wrong: Callable[[int, int], bool], *, fences: bool = True) -> Rules:
    def refuses(fold: Fold, vcid: int, offset: int) -> bool:
        return (fences and vcid not in fold.mirrors) or is_wrong(offset, fold.offsets[vcid].next)

    return Rules(copy_refusal=refuses)


def _unconditionally(fold: Fold, group: str, offsets: Any, _: Any, tick: int) -> Any:
    return mirroring.offsets_to_copy(fold, group, offsets, {VCID: _offset_in(fold)}, tick)


_OF_PARTITIONS = {
    "a second copier appends the same range": _comparing(int.__gt__),
    "a range is appended after a lost one": _comparing(int.__lt__),
    "promotion does not fence copiers": _comparing(int.__ne__, fences=False),
    "promotion ignores the end": Rules(
        judge_promotion=lambda fold, vcid, _: mirroring.judge_promotion(fold, vcid, None)
    ),
    "producers write to a mirror": Rules(write_refusal=_ignoring_mirrors(write_refusal)),
    "a mirror gets markers": Rules(marker_for=_ignoring_mirrors(marker_for)),
    "a mirror expires by age": Rules(limits_of=_ignoring_mirrors(limits_of)),
}
_OF_GROUPS = {
    "a copier overwrites a newer copy": Rules(offsets_to_copy=_unconditionally),
}

MIRRORS = cases.Part(
    name="stream-mirrors",
    worlds=(
        cases.World(name="a mirrored partition", make=PartitionModel),
        cases.World(name="a mirrored group", make=GroupModel),
        mirror_tombstones.WORLD,
        *mirror_groups.WORLDS,
        mirror_starts.WORLD,
        mirror_reverts.WORLD,
    ),
    mutants=(
        *(cases.Mutant(name=n, make=partial(PartitionModel, r)) for n, r in _OF_PARTITIONS.items()),
        *(cases.Mutant(name=n, make=partial(GroupModel, r)) for n, r in _OF_GROUPS.items()),
        *mirror_tombstones.MUTANTS,
        *mirror_groups.MUTANTS,
        *mirror_starts.MUTANTS,
        *mirror_reverts.MUTANTS,
    ),
)
