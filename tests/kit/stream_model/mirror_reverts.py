"""A promoted partition under producers, copiers and an operator who may go back to the source.

Orders to promote and to revert may be delayed or repeated, so each can arrive at any time.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.features import REVERTS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.mirror.reverting import judge_revert
from woodpecker.streaming.core.mirror.rules import copy_refusal, judge_promotion
from woodpecker.streaming.core.write.admission import meta_of, write_refusal
from woodpecker.tools.mirror.core.revert import offset_to_return

VCID, NOW, MOST_RECORDS, EPOCH = 1, 1_000, 7, 4
COPIED = kinds.MirroredRecords(count=1, size_bytes=1, newest_ms=0, leader_epoch=EPOCH)
PRODUCED = kinds.Records(count=1, size_bytes=1, newest_ms=0)

Log = tuple[kinds.Body, ...]


@cache
def _folded(log: Log, level: int) -> Fold:
    fold = Fold()
    first = (kinds.Term(incarnation="i", features=level), kinds.CreateMirror(name="ch"))
    for tick, body in enumerate((*first, *log)):
        fold.apply(meta_of(fold, body, tick=tick, limit=NOW, vcid=VCID))
    return fold


class State(NamedTuple):
    """``returned`` is the offset that a group which has read everything here got in the source."""

    log: Log = ()
    returned: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    judge_revert: Callable[[Fold, int], object] = judge_revert
    offset_to_return: Callable[..., int] = offset_to_return
    level: int = REVERTS


RULES = Rules()


class RevertModel(Model[State]):
    """A crash only shortens the log, which leads to a state that is explored anyway."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{move}   [end {_folded(after.log, self.rules.level).offsets[VCID].next}]"

    def fault(self, state: State) -> str | None:
        log, fold = state.log, _folded(state.log, self.rules.level)
        if state.returned > log.count(COPIED):
            return "C288: a group skips messages of the source"
        if VCID not in fold.mirrors:
            return None
        if PRODUCED in log:
            return "C285: a mirror holds a message that its source lacks"
        if any(isinstance(one, kinds.Data) for one in log):
            return "C285: a mirror holds messages of a transaction"
        if COPIED in log and fold.mirrors[VCID].leader_epoch != EPOCH:
            return "C286: a copier cannot notice that its source was truncated"
        return None

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        fold = _folded(state.log, self.rules.level)
        end = fold.offsets[VCID].next
        for move, body in self._writes(fold, end) if len(state.log) < MOST_RECORDS else ():
            yield move, state._replace(log=(*state.log, body))
        copied = fold.promotions.get(VCID, end)
        returned = self.rules.offset_to_return(end, source_start=0, copied=copied)
        yield "a group returns", state._replace(returned=returned)

    def _writes(self, fold: Fold, end: int) -> Iterator[tuple[str, kinds.Body]]:
        if not copy_refusal(fold, VCID, end):
            yield "a copier appends", COPIED
        if isinstance(judge_promotion(fold, VCID, end), kinds.Promote):
            yield "the mirror is promoted", kinds.Promote()
        if isinstance(self.rules.judge_revert(fold, VCID), kinds.Revert):
            yield "the promotion is reverted", kinds.Revert()
        if not write_refusal(fold, VCID):
            yield "a producer writes", PRODUCED
            if not fold.open:
                first = kinds.Data(
                    producer="p", epoch=0, sequence=0, txn=fold.next_seq, number=0, begin=True
                )
                yield "a native transaction begins", first


def _at_any_end(fold: Fold, vcid: int) -> object:
    fold = fold.copy()
    fold.promotions[vcid] = fold.offsets[vcid].next
    return judge_revert(fold, vcid)


def _despite_transactions(fold: Fold, vcid: int) -> object:
    fold = fold.copy()
    fold.open.clear()
    return judge_revert(fold, vcid)


_MUTATED = {
    "a revert ignores the end": Rules(judge_revert=_at_any_end),
    "a revert ignores open transactions": Rules(judge_revert=_despite_transactions),
    "promotion forgets the source's leader epoch": Rules(level=REVERTS - 1),
    "a group returns beyond the copy": Rules(offset_to_return=lambda offset, **_: offset),
}

WORLD = cases.World(name="a promotion that is reverted", make=RevertModel)
MUTANTS = tuple(cases.Mutant(name=n, make=partial(RevertModel, r)) for n, r in _MUTATED.items())
