"""The worlds and mutants of the part "stream-joins"."""

from functools import partial
from typing import Any

from tests.kit.model.cases import Mutant, Part, World
from tests.kit.stream_model.archive.joins import JoinModel, Rules


def _world(*beside: str, is_large: bool = False) -> World:
    name, make = f"joins beside {', '.join(beside)}", partial(JoinModel, *beside)
    return World(name=name, make=make, goal=JoinModel.is_tidy, is_large=is_large)


def _mutant(name: str, *beside: str, **rules: Any) -> Mutant:
    make = partial(JoinModel, *beside, rules=Rules(**rules))
    return Mutant(name=name, make=make, goal=JoinModel.is_tidy)


JOINS = Part(
    name="stream-joins",
    worlds=(
        _world("kill", "trim"),
        _world("trim", "reader"),
        _world("trim", "backup"),
        _world("trim", "damage"),
        _world("kill", "split", "reader", "backup"),
        _world("trim", "split"),
        _world("kill", "trim", "split", is_large=True),
    ),
    mutants=(
        _mutant("a join gives a damaged block a new checksum", "damage", keeps_checksums=False),
        _mutant("a join leaves out a damaged block", "damage", needs_every_block=False),
        _mutant(
            "damage in the block with the start is ignored",
            "trim",
            "damage",
            counts_as_damage=lambda kept, block: block.offsets.start >= kept.offset,
        ),
        _mutant("a join is not read back", "damage", reads_back=False),
        _mutant("a successor records a join", "kill", ends_with_its_leader=False),
        _mutant("a join's object is swept before its record", spares_pending=False),
        _mutant("parts are deleted before their join is safe", "kill", waits_until_safe=False),
        _mutant("joined parts are deleted under a hold", "backup", respects_hold=False),
        _mutant("a parent deletes what its child joins", "split", is_needed=lambda *_: False),
        _mutant("a reader gives up on a joined part", "reader", reader_looks_again=False),
        _mutant(
            "the block with the start is dropped with the head",
            "trim",
            is_trimmed=lambda offsets, start: offsets.start < start,
        ),
        _mutant("a trimmed head stays forever", "trim", is_trimmed=lambda *_: False),
    ),
)
