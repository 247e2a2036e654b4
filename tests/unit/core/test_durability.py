"""What people are told that a message survives is the weakest that holds."""

from __future__ import annotations

import pytest

from woodpecker.core.durability import promise
from woodpecker.core.ids import Kind


@pytest.mark.parametrize(
    ("kinds", "journals", "said"),
    [
        ([Kind.OBJECT], 0, "loss of all machines"),
        ([Kind.FILE], 3, "lost with that disk"),
        ([Kind.OBJECT, Kind.QUORUM], 3, "survives the loss of one, and of all once"),
        ([Kind.QUORUM], 2, "producing would stop"),
        ([Kind.QUORUM], 1, "nothing new is acknowledged"),
        ([], 3, "No segment is open"),
    ],
)
def test_the_promise(kinds, journals, said) -> None:
    assert said in promise(kinds, journals)
