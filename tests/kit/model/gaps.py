"""A check for lost blocks runs beside a writer whose blocks arrive in any order [L10].

Each block holds one entry. The store may lose an acknowledged block before the check begins. The
check counts the blocks up to the first gap, lists the later ones, and looks at the gap once more, as
``log/segments/object/gaps.py`` does. It must never blame a healthy store, and must find a loss if the
store has a block that was sent after the lost one had been acknowledged.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.log.rules.fence_walk import proves_loss

BLOCKS = 4


class State(NamedTuple):
    """The writer, the store and the check.

    Attributes:
        lacs: for each block that was sent, the last one that had been acknowledged by then.
        gap: the first missing block, once the check has counted.
        is_evident: whether the store held evidence of the loss at that time.
    """

    lacs: tuple[int, ...] = ()
    stored: frozenset[int] = frozenset()
    acked: int = 0
    lost: int | None = None
    gap: int | None = None
    is_evident: bool = False
    verdict: str = ""


@dataclass(frozen=True, kw_only=True)
class GapModel(Model[State]):
    """The fields are the rules that a mutant may replace."""

    proves: Callable[..., bool] = proves_loss
    pick: Callable[[list[int]], int] = max
    looks_again: bool = True

    def starts(self) -> list[State]:
        return [State()]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        sent, acked, stored = len(state.lacs), state.acked, state.stored
        if sent < BLOCKS:
            yield f"block {sent} is sent", state._replace(lacs=(*state.lacs, acked - 1))
        for number in range(acked, sent):
            yield f"block {number} arrives", state._replace(stored=stored | {number})
        if acked in stored:
            yield f"block {acked} is acknowledged", state._replace(acked=acked + 1)
        if state.lost is None and state.gap is None:
            for lost in range(acked):
                yield f"block {lost} is lost", state._replace(stored=stored - {lost}, lost=lost)
        yield from self._check(state)

    def _check(self, state: State) -> Iterator[tuple[str, State]]:
        gap, stored = state.gap, state.stored
        if gap is None:
            gap = min(set(range(BLOCKS + 1)) - stored)
            is_evident = gap == state.lost and any(state.lacs[one] >= gap for one in stored)
            yield f"the check counts {gap} blocks", state._replace(gap=gap, is_evident=is_evident)
        elif not state.verdict:
            later = [one for one in stored if one > gap]
            doubts = later and self.proves(end_seq=gap, later_lac=state.lacs[self.pick(later)])
            yield "the check lists", state._replace(verdict="doubtful" if doubts else "intact")
        elif state.verdict == "doubtful":
            is_filled = self.looks_again and gap in stored
            yield "the check decides", state._replace(verdict="intact" if is_filled else "corrupt")

    def fault(self, state: State) -> str | None:
        if state.verdict == "corrupt" and state.lost is None:
            return "a healthy segment is called corrupt"
        if state.verdict == "intact" and state.is_evident:
            return "a lost block is overlooked"
        return None


GAPS = cases.Part(
    name="gaps",
    worlds=(cases.World(name=f"{BLOCKS} blocks", make=GapModel),),
    mutants=(
        cases.Mutant(name="any gap is a loss", make=partial(GapModel, proves=lambda **_: True)),
        cases.Mutant(name="no gap is a loss", make=partial(GapModel, proves=lambda **_: False)),
        cases.Mutant(name="only the next block is read", make=partial(GapModel, pick=min)),
        cases.Mutant(name="the gap is not read again", make=partial(GapModel, looks_again=False)),
    ),
)
