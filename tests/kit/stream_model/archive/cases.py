"""The worlds and mutants of the part "stream-archive"."""

from dataclasses import replace
from functools import partial
from typing import Any

from tests.kit.model import cases
from tests.kit.stream_model.archive.model import ArchiveModel
from tests.kit.stream_model.archive.state import RULES, Leader, Setup, State

from woodpecker.streaming.core.archive.rules import needed_from
from woodpecker.streaming.core.read.isolation import Visibility, visibility_of

STRADDLING = Setup(story="a native transaction around a message", objects=2, checkpoints=2)
LOST_BUFFER = Setup(story="one message", checkpoints=3, takeovers=1, loses_buffer=True)
PARTIAL = replace(LOST_BUFFER, checkpoints=2, trims_in_place=True)
REPLACED = Setup(story="one message", objects=2, takeovers=1, loses_buffer=True, deletes=True)
CHECKPOINTED = replace(REPLACED, loses_buffer=False, checkpoints=1)
EXPIRING = Setup(story="two messages", objects=3, expires=True, deletes=True)
ABORTING = Setup(story="an aborted transaction", objects=2, has_reader=True)
COMPACTING = Setup(story="a value and its tombstone", objects=4, compacts=True, has_reader=True)
BACKED_UP = Setup(story="one message", objects=2, deletes=True, has_backup=True, loses_hold=True)
LARGE = (
    replace(STRADDLING, checkpoints=3, takeovers=1, loses_buffer=True),
    replace(REPLACED, story="two messages", objects=3, expires=True),
)


def _all_sequenced(_leader: Leader, _state: State, end: int) -> int:
    return end


def _newest_checkpoint(leader: Leader, state: State, _end: int) -> int:
    return max([leader.safe, *(ref.seq for ref in state.record.refs)])


def _never_passed(seq: int, *, passed: int, **outcome: bool) -> Visibility:
    return visibility_of(seq, passed=min(passed, 0), **outcome)


def _mutant(name: str, setup: Setup, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(ArchiveModel, setup, replace(RULES, **rules)))


SMALL = (
    STRADDLING,
    LOST_BUFFER,
    PARTIAL,
    REPLACED,
    CHECKPOINTED,
    EXPIRING,
    ABORTING,
    COMPACTING,
    BACKED_UP,
    replace(REPLACED, checkpoints=2, has_backup=True),
)
ARCHIVE = cases.Part(
    name="stream-archive",
    worlds=tuple(
        cases.World(name=str(setup), make=partial(ArchiveModel, setup), is_large=setup in LARGE)
        for setup in (*SMALL, *LARGE)
    ),
    mutants=(
        _mutant("trim before sealing", LOST_BUFFER, safe=_all_sequenced),
        _mutant("retention trims behind an unsafe copy", PARTIAL, start_floor=needed_from),
        _mutant("deletion before sealing", REPLACED, safe=_all_sequenced),
        _mutant("an extension without low", STRADDLING, records_low=False),
        _mutant("deletion on a successor's checkpoint", CHECKPOINTED, safe=_newest_checkpoint),
        _mutant("a later leader's object is deleted", REPLACED, may_sweep=lambda *_: True),
        _mutant("an object is deleted before its record", REPLACED, spares_pending=False),
        _mutant("messages are skipped without raising the start", EXPIRING, raises_start=False),
        _mutant("an open transaction is archived", ABORTING, stops_at_open=False),
        _mutant("an abort is forgotten under a reader", ABORTING, visibility=_never_passed),
        _mutant(
            "a tombstone is dropped early", COMPACTING, may_drop_tombstone=lambda *_, **__: True
        ),
        _mutant("a tombstone is dated before its record", COMPACTING, dates_when_recording=False),
        _mutant("objects are deleted under a hold", BACKED_UP, respects_hold=False),
        _mutant("a backup does not look for its slices", BACKED_UP, checks_backup=False),
    ),
)
