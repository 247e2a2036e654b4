"""Every kind of removal beside two holders of any kinds [C1420]. Part "stream-removals".

A remover decides how far to go, and writes its record at any later time. Meanwhile holders appear,
advance and are reset. ``PROMISED`` says independently of the product's table who must lose nothing.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import combinations_with_replacement
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core.removal import (
    EFFECTS,
    Effect,
    HolderKind,
    Limit,
    MessageHold,
    Removal,
    limit_of,
)
from woodpecker.streaming.core.values import Position

END, ABSENT = 2, -1  # message n has the offset n, and is number n of the batch at seq 7
SEQ = 7
_NATIVE = {HolderKind.SUBSCRIPTION, HolderKind.QUEUE, HolderKind.BACKUP, HolderKind.REPLICA}
PROMISED: dict[Removal, set[HolderKind]] = {
    Removal.RETENTION: _NATIVE,
    Removal.EXPIRY: _NATIVE,
    Removal.MIRROR: _NATIVE,
    Removal.DELETE_RECORDS: _NATIVE,
    Removal.TOMBSTONES: _NATIVE,
    Removal.TRIM: set(HolderKind),
    Removal.REPLICA_TRIM: set(HolderKind),
    Removal.OLD_VALUES: {HolderKind.REPLICA},
    Removal.FORCED_TRIM: set(),
    Removal.DELETION: set(),
}
_BY_POSITION = (HolderKind.SUBSCRIPTION, HolderKind.REPLICA, HolderKind.GROUP)


class State(NamedTuple):
    """``needs`` has the first message that each holder needs, and ``decided`` the planned end."""

    removal: Removal
    kinds: tuple[HolderKind, ...]
    needs: tuple[int, ...] = (ABSENT, ABSENT)
    decided: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    limit_of: Callable[[Removal, list[MessageHold]], Limit] = limit_of
    keeps: Callable[[Limit, tuple[int, int], int], bool] = Limit.keeps
    checks_again: bool = True


RULES = Rules()


class RemovalModel(Model[State]):
    """One removal of up to two messages."""

    def __init__(self, rules: Rules = RULES) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        pairs = list(combinations_with_replacement(HolderKind, 2))
        return [State(removal, kinds) for removal in Removal for kinds in pairs]

    def fault(self, state: State) -> str | None:
        limit, promised = self._limit(state), self._promised(state)
        if self._reach(limit) < min(promised.values(), default=END):
            return "C1420: a removal stops where nobody is promised a message"
        is_forced = state.removal in (Removal.FORCED_TRIM, Removal.DELETION)
        due = {name for name, first in self._needs(state, HolderKind).items() if first < END}
        named = {hold.name for hold in limit.needing((SEQ, END), END)}
        if named != (due if is_forced else due.intersection(promised)):
            return "C1031: a preview does not name exactly those who are in the way"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for at, kind in enumerate(state.kinds):
            for first in range(END + 1):
                needs = (*state.needs[:at], first, *state.needs[at + 1 :])
                yield f"{kind} {at} stands at {first}", state._replace(needs=needs)
        limit, end = self._limit(state), state.decided
        if not end:
            yield f"{state.removal} decides", state._replace(decided=self._reach(limit))
            return
        is_dropped = self._rules.checks_again and self._rules.keeps(limit, (SEQ, end), end)
        if not is_dropped and min(self._promised(state).values(), default=END) < end:
            raise Broken("C1420: a holder loses a message", move=f"{state.removal} is written")
        yield f"{state.removal} ends", state._replace(decided=0)

    def _reach(self, limit: Limit) -> int:
        return max(end for end in range(END + 1) if not self._rules.keeps(limit, (SEQ, end), end))

    def _promised(self, state: State) -> dict[str, int]:
        return self._needs(state, PROMISED[state.removal])

    @staticmethod
    def _needs(state: State, kinds: set[HolderKind] | type[HolderKind]) -> dict[str, int]:
        pairs = enumerate(zip(state.kinds, state.needs, strict=True))
        return {str(at): first for at, (kind, first) in pairs if first != ABSENT and kind in kinds}

    def _limit(self, state: State) -> Limit:
        holds = [
            MessageHold(kind, str(at), Position(SEQ, first))
            if kind in _BY_POSITION
            else MessageHold(kind, str(at), offset=first)
            for at, (kind, first) in enumerate(zip(state.kinds, state.needs, strict=True))
            if first != ABSENT
        ]
        return self._rules.limit_of(state.removal, holds)


def _with_cell(removal: Removal, kind: HolderKind, effect: Effect) -> Rules:
    effects = {**EFFECTS, removal: {**EFFECTS[removal], kind: effect}}
    return Rules(limit_of=partial(limit_of, effects=effects))


_MUTATED = {
    "a trim passes a group": _with_cell(Removal.TRIM, HolderKind.GROUP, Effect.PASSES),
    "a replica's trim passes a share group": _with_cell(
        Removal.REPLICA_TRIM, HolderKind.SHARE_GROUP, Effect.PASSES
    ),
    "compaction passes a replica": _with_cell(Removal.OLD_VALUES, HolderKind.REPLICA, Effect.ASKS),
    "a mirror passes a queue": _with_cell(Removal.MIRROR, HolderKind.QUEUE, Effect.PASSES),
    "a group delays retention": _with_cell(Removal.RETENTION, HolderKind.GROUP, Effect.STOPS),
    "a deletion names no group": _with_cell(Removal.DELETION, HolderKind.GROUP, Effect.PASSES),
    "only the first holder counts": Rules(limit_of=lambda what, holds: limit_of(what, holds[:1])),
    "a limit ignores offsets": Rules(keeps=lambda limit, end, _: limit.position < end),
    "a limit ignores indexes": Rules(
        keeps=lambda limit, end, offset: limit.position[0] < end[0] or limit.offset < offset
    ),
    "a remover does not ask again": Rules(checks_again=False),
}

REMOVALS = cases.Part(
    name="stream-removals",
    worlds=(cases.World(name="a removal and two holders", make=RemovalModel),),
    mutants=tuple(
        cases.Mutant(name=name, make=partial(RemovalModel, rules))
        for name, rules in _MUTATED.items()
    ),
)
