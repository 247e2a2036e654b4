"""No partition judges conditions while another holds or takes a stray key [C1239].

Each partition is a real fold, which the real rules change. Its state is the story of its own log, and
every step of the coordinator may come late or twice. The channel grows from two partitions to three.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import count as count_from
from typing import Any, NamedTuple
from unittest.mock import patch

from msgspec import structs
from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.key_guards import GuardKeys, KeyGuardTable
from woodpecker.streaming.core.write import key_guards as rules
from woodpecker.streaming.core.write.admission import meta_of

VCID, FIRST, GROWN = 1, 2, 3
# It belongs to partition 0 by both numbers, so it is stray wherever the model writes it.
KEY = next(
    key
    for at in count_from()
    if partition_of(key := b"%d" % at, FIRST) == partition_of(key, GROWN) == 0
)
STRAY, BEGIN, COMMIT, CUT = "gets a stray key", "begins with a stray key", "commits", "is cut"
OWN_EVENTS = ((CUT,), (STRAY, BEGIN, COMMIT, CUT), (STRAY, CUT))

Event = str | GuardKeys


class Partition(NamedTuple):
    """A fold, and the offset of each stray key with the number that held when it was delivered."""

    fold: Fold
    strays: tuple[tuple[int, int], ...]


class State(NamedTuple):
    """The stories of the partitions, and those that have passed their check for some number."""

    stories: tuple[tuple[Event, ...], ...]
    passed: frozenset[tuple[int, int]]


def _write(fold: Fold, body: kinds.Body, vcid: int = VCID) -> None:
    fold.apply(meta_of(fold, body, tick=fold.last_tick + 1, limit=1_000, vcid=vcid))


def _played(story: Sequence[Event]) -> Partition:
    fold, strays, count, txn = Fold(), list[tuple[int, int]](), FIRST, -1
    _write(fold, kinds.Term(incarnation="i", features=LEVEL), 0)
    _write(fold, kinds.Create(name="rows"))
    for event in story:
        if event in (STRAY, COMMIT):
            strays.append((fold.offsets[VCID].next, count))
        if isinstance(event, GuardKeys):
            _write(fold, event)
        elif event == STRAY:
            _write(fold, kinds.Records(count=1, size_bytes=1, newest_ms=1))
        elif event == CUT:
            _write(fold, kinds.Grow(count=(count := GROWN)))
        else:
            txn = fold.next_seq if event == BEGIN else txn
            ends: dict[str, Any] = {"commit": True, "hollow": True, "entries": 1}
            flags = ends if event == COMMIT else {"begin": True}
            sequence = int(event == COMMIT)
            _write(
                fold,
                kinds.Data(producer="p", epoch=0, sequence=sequence, txn=txn, number=0, **flags),
            )
    # Any step may meet a new leader.
    return Partition(decode_checkpoint(encode_checkpoint(fold)), tuple(strays))


class GuardModel(Model[State]):
    """Every order of these events. Without ``waits``, a partition agrees after its own check."""

    def __init__(self, patches: Sequence[tuple[Any, str, Any]] = (), *, waits: bool = True) -> None:
        self._patches, self._waits = patches, waits
        self._known: dict[tuple[Event, ...], Partition] = {}

    def starts(self) -> list[State]:
        return [State(((), (), ()), frozenset())]

    def _partition(self, story: tuple[Event, ...]) -> Partition:
        if story not in self._known:
            self._known[story] = _played(story)
        return self._known[story]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        with ExitStack() as stack:
            for owner, name, value in self._patches:
                stack.enter_context(patch.object(owner, name, value))
            found = [move for number in range(GROWN) for move in self._moves_of(state, number)]
            for _, after in found:
                for story in after.stories:
                    self._partition(story)
        return iter(found)

    def _moves_of(self, state: State, number: int) -> Iterator[tuple[str, State]]:
        def then(event: Event) -> State:
            stories = list(state.stories)
            stories[number] = (*story, event)
            return state._replace(stories=tuple(stories))

        story, is_grown = state.stories[number], all(CUT in story for story in state.stories)
        fold, strays = self._partition(story)
        guard = fold.key_guards.get(VCID)
        is_refused = guard is not None and rules.first_stray([KEY], guard.number, guard.count)
        for event in OWN_EVENTS[number]:
            is_possible = {COMMIT: BEGIN in story, CUT: True}.get(
                event,
                not is_refused and (is_grown or number < FIRST) and not {STRAY, BEGIN} & {*story},
            )
            if is_possible and event not in story:
                yield f"partition {number} {event}", then(event)
        for count in (FIRST, GROWN) if is_grown else (FIRST,):
            if number >= count or rules.order_refusal(fold, VCID, count):
                continue
            wanted = GuardKeys(number=number, count=count)
            if record := rules.record_for(fold, VCID, wanted):
                yield f"partition {number} is guarded for {count}", then(record)
            elif not rules.has_unseen_keys(fold, VCID) and all(
                offset < rules.checked_from(fold, VCID) for offset, _ in strays
            ):
                passed = state.passed | {(number, count)}
                yield f"partition {number} passes for {count}", state._replace(passed=passed)
            needed = {(other, count) for other in (range(count) if self._waits else [number])}
            record = rules.record_for(fold, VCID, structs.replace(wanted, is_agreed=True))
            if number == 0 and needed <= state.passed and record:
                yield f"partition {number} agrees for {count}", then(record)

    def fault(self, state: State) -> str | None:
        own, *others = map(self._partition, state.stories)
        for count in (FIRST, GROWN):
            has_stray = any(count == during for other in others for _, during in other.strays)
            if has_stray and rules.is_agreed(own.fold, VCID, count):
                return f"a condition among {count} partitions can miss a change of its key"
        return None


def _grow_and_stay_agreed(table: KeyGuardTable, vcid: int, count: int, _seq: int) -> None:
    if vcid in table:
        table[vcid] = structs.replace(table[vcid], count=count)


def _mutant(name: str, *patched: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=lambda: GuardModel([patched]))


WORLDS = (cases.World(name="conditions while keys go astray", make=GuardModel),)
MUTANTS = (
    _mutant("a guard lets a stray key in", rules, "first_stray", lambda *_: None),
    _mutant("existing keys are not checked", rules, "checked_from", lambda *_: 1 << 62),
    _mutant("the check passes an open transaction", rules, "has_unseen_keys", lambda *_: False),
    _mutant("an agreement covers added partitions", KeyGuardTable, "grow", _grow_and_stay_agreed),
    cases.Mutant(name="a partition agrees by itself", make=lambda: GuardModel(waits=False)),
)
