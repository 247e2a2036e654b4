"""How many bytes a channel keeps, beside a sum over everything."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.streaming.core.archive.kept import (
    LEAST_BYTES,
    MOST_MARKS,
    SHARE,
    Marks,
    left,
    size_of,
    written,
)

sizes = st.lists(st.integers(1, 1 << 20), min_size=1, max_size=400)


@settings(deadline=None)
@given(sizes=sizes, gone=st.integers(0, 400), by_tick=st.booleans())
def test_what_is_left_is_known_to_a_sixteenth(sizes: list[int], gone: int, by_tick: bool) -> None:
    marks: Marks = ()
    for seq, size in enumerate(sizes):
        marks = written(marks, seq, seq + 1, 10 * seq, size)
        assert len(marks) <= MOST_MARKS
    assert size_of(marks) == sum(sizes)
    found = size_of(left(marks, 0, 10 * gone) if by_tick else left(marks, gone))
    real = sum(sizes[gone:])
    most = max(sizes) + 2 * max(LEAST_BYTES, sum(sizes) // SHARE)
    assert real <= found <= real + most


def test_it_goes_on_after_all_is_gone() -> None:
    marks = left(written((), 0, 5, 100, 1_000), 5)
    assert size_of(marks) == 0
    assert size_of(written(marks, 7, 8, 200, 30)) == 30
