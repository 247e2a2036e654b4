"""How many bytes a channel keeps, beside a sum over everything."""

from itertools import accumulate, pairwise

import pytest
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


@pytest.mark.parametrize("size", [LEAST_BYTES // 3, LEAST_BYTES, 1 << 20])
def test_a_channel_that_keeps_growing_has_few_marks_and_no_wide_gap(size):
    marks, totals = (), list(accumulate([size] * 2000, initial=0))
    for seq in range(2000):
        marks = written(marks, seq, seq + 1, 10 * seq, size)
        assert len(marks) <= MOST_MARKS
        assert (marks[0], marks[-1]) == ((0, -1, 0), (seq + 1, 10 * seq, totals[seq + 1]))
        widest = max(size, LEAST_BYTES, totals[seq + 1] // SHARE)
        assert all(0 < after[2] - before[2] <= widest for before, after in pairwise(marks))
    assert [total for _, _, total in marks] == [totals[seq] for seq, _, _ in marks]


def test_a_channel_that_is_trimmed_as_it_grows_stays_as_exact_as_a_new_one():
    marks, size = (), 1 << 20
    for seq in range(1000):
        marks = left(written(marks, seq, seq + 1, seq, size), seq - 9)
        assert size_of(marks) == min(seq + 1, 10) * size


@pytest.mark.parametrize(
    ("from_seq", "from_tick", "size"),
    [(9, 0, 70), (10, 0, 40), (0, 100, 70), (0, 101, 40), (20, 0, 0), (0, 201, 0), (99, 999, 0)],
)
def test_a_stretch_counts_until_its_last_message_is_gone(from_seq, from_tick, size):
    marks = ((5, -1, 500), (10, 100, 530), (20, 200, 570))
    assert size_of(left(marks, from_seq, from_tick)) == size


def test_small_batches_share_a_mark():
    marks = ()
    for seq in range(14):
        marks = written(marks, seq, seq + 1, 0, LEAST_BYTES // 4)
    assert [seq for seq, _, _ in marks] == [0, 4, 8, 12, 14]


def test_batches_share_a_mark_up_to_a_sixteenth_of_what_is_kept():
    marks = written(written((), 0, 1, 0, 30 << 20), 1, 2, 0, 1 << 20)
    assert [seq for seq, _, _ in written(marks, 2, 3, 0, 1 << 20)] == [0, 1, 3]
    assert [seq for seq, _, _ in written(marks, 2, 3, 0, (1 << 20) + 1)] == [0, 1, 2, 3]


def test_marks_are_thinned_to_a_sixteenth_only_once_they_are_too_many():
    marks = tuple((seq, 0, seq << 20) for seq in range(MOST_MARKS))
    assert written(marks[:-1], 46, 47, 0, 18 << 20) == (*marks[:-1], (47, 0, 64 << 20))
    assert written(marks, 47, 48, 0, 17 << 20) == (*marks[::4], marks[-1], (48, 0, 64 << 20))
