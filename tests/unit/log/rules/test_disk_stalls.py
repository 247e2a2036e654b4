"""When a journal's disk counts as stalled."""

import pytest

from woodpecker.log.rules.disk_stalls import DiskProgress, sampled


def verdicts(syncs, *, has_queue=True):
    progress = DiskProgress()
    for count in syncs:
        progress = sampled(progress, syncs=count, has_queue=has_queue)
        yield progress.is_stalled


def test_a_hanging_disk_is_stalled_until_it_has_worked_for_a_while():
    assert list(verdicts([0] * 30 + [*range(1, 8)])) == [False] * 10 + [True] * 24 + [False] * 3


def test_a_disk_whose_syncs_take_four_seconds_stays_stalled():
    assert all(list(verdicts(second // 4 for second in range(100)))[15:])


@pytest.mark.parametrize(
    ("syncs", "has_queue"),
    [([7] * 99, False), (range(99), True), ([0] * 8 + [*range(9)] + [9] * 8, True)],
    ids=["idle", "flood", "two hiccups"],
)
def test_a_working_disk_is_not_blamed(syncs, has_queue):
    assert not any(verdicts(syncs, has_queue=has_queue))
