"""The check of a sealed object that a backup makes while it copies a linked file."""

from pathlib import Path

import pytest

from woodpecker.log.formats.sealed import parse_footer, parse_index
from woodpecker.log.integrity.large_objects import Checker
from woodpecker.log.integrity.passing_blocks import checking_blocks

GOLDEN = Path(__file__).parents[2] / "compatibility" / "golden"


def damage_in(data, *, is_needed=True):
    checker = Checker({0: lambda: checking_blocks(lambda *_: is_needed, "here")}, len(data))
    for at in range(0, len(data), 100):
        checker.take(bytes(data[at : at + 100]))
    assert bool(checker.passed) != bool(checker.damage)
    return checker.damage


@pytest.mark.parametrize("name", ["sealed.v1", "sealed-in-place.v1"])
def test_damage_in_any_block_is_found_if_it_matters(name):
    data = bytearray((GOLDEN / name).read_bytes())
    footer = parse_footer(data)
    index = parse_index(bytes(data[footer.index_offset : footer.register_offset]), footer)
    assert not damage_in(data)
    for first, size_bytes in zip(index.offsets, index.sizes, strict=True):
        for at in (first, first + 50, first + size_bytes - 1):
            data[at] ^= 1
            assert damage_in(data)
            assert at < first + 128 or not damage_in(data, is_needed=False)
            data[at] ^= 1
