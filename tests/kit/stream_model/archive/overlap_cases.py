"""The worlds and mutants of the part "stream-archive-overlap"."""

from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import structs
from tests.kit.model import cases
from tests.kit.stream_model.archive.overlap import RULES, OverlapModel, Setup

from woodpecker.streaming.core.archive.overlap import Part, Unrecorded
from woodpecker.streaming.core.archive.pacing import MOST_UPLOADS

FAILING = Setup(expires=True)
TRIMMED = Setup(story="two messages", change="is trimmed", expires=True)
ALTERED = replace(TRIMMED, change="loses its retention age")
DELETED = replace(TRIMMED, change="is deleted")
SPLIT = replace(TRIMMED, change="is split off")
SKIPPING = Setup(story="a message before an aborted transaction", expires=True)
HELD = replace(SKIPPING, is_held=True)
STRADDLING = Setup(story="a native transaction around two messages")
FOLLOWED = Setup(story="two messages", has_follower=True)
SMALL = Setup(tail_bytes=64 << 20)
SETUPS = FAILING, TRIMMED, ALTERED, DELETED, SPLIT, SKIPPING, HELD, STRADDLING, FOLLOWED, SMALL


def _abandon_alone(_: Unrecorded, part: Part) -> None:
    part.is_abandoned = True


def _add_anyway(unrecorded: Unrecorded, part: Part, _: Part | None) -> None:
    unrecorded.add(part, None)


def _unless_abandoned(_: Unrecorded, part: Part) -> bool:
    return not part.is_abandoned


def _under_any_retention(unrecorded: Unrecorded, part: Part) -> bool:
    return unrecorded.may_record(structs.replace(part, limits=None))


def _mutant(name: str, setup: Setup, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(OverlapModel, setup, replace(RULES, **rules)))


OVERLAP = cases.Part(
    name="stream-archive-overlap",
    worlds=tuple(cases.World(name=str(one), make=partial(OverlapModel, one)) for one in SETUPS),
    mutants=(
        _mutant("a round is recorded after one that failed", FAILING, may_record=lambda *_: True),
        _mutant("only the failed round is abandoned", FAILING, abandon=_abandon_alone),
        _mutant("a round misses a failure while it gathers", FAILING, add=_add_anyway),
        _mutant("a round skips by an old retention", ALTERED, may_record=_under_any_retention),
        _mutant("a round extends a deleted channel", DELETED, may_record=_unless_abandoned),
        _mutant("a round extends a channel of the child", SPLIT, may_record=_unless_abandoned),
        _mutant("a cut removes an earlier round's held message", HELD, cuts_see_unrecorded=False),
        _mutant("a cut conceals an earlier round's message", SKIPPING, cuts_see_unrecorded=False),
        _mutant("a round reads nothing below the previous one", STRADDLING, reads_from_low=False),
        _mutant("a round frees the start of an open transaction", STRADDLING, records_low=False),
        _mutant("an early copy is recorded at once", FOLLOWED, record_delay_ms=lambda *_: 0),
        _mutant("a small member uploads many objects", SMALL, most_uploads=lambda _: MOST_UPLOADS),
    ),
)
