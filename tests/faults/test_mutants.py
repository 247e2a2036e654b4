"""Bugs planted in real processes: each must be found, or the runs prove nothing."""

from pathlib import Path

import pytest
from tests.faults.kit import play
from tests.kit.faults.kill import kill_loop
from tests.kit.faults.paused import paused

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.mark.parametrize("mutant", ["forget_the_last_block", "acknowledge_at_once"])
async def test_a_lost_entry_is_found(tmp_path: Path, mutant: str) -> None:
    # Whether a kill exposes the bug depends on the timing of real processes, so a run can miss it.
    for seed in (1, 2, 3):
        (directory := tmp_path / str(seed)).mkdir()
        report = await kill_loop(
            directory, kind="object", kills=10, seed=seed, command="", mutant=mutant
        )
        if is_found := "I1" in {violation.rule for violation in report.violations}:
            break
    assert is_found, str(report)


async def test_a_writer_that_goes_on_after_the_fence_is_found(tmp_path: Path) -> None:
    report = await paused(
        tmp_path, kind="file", times=40, seed=1, command="", mutant="ignore_the_fence"
    )
    assert {"I1", "I4"} & {violation.rule for violation in report.violations}


@pytest.mark.parametrize(
    ("line", "mutant", "rule"),
    [
        ("crash --members 1 --kills 1", "kafka_shows_aborted_batches", "aborted"),
        ("crash --members 1 --kills 3 --heavy", "kafka_compaction_keeps_the_oldest", "loss"),
        # The keys are random, and only a job that follows an open one of its key shows this bug.
        ("queues --seconds 45 --workers 3 --ordered key", "queue_ignores_keys", "delivery order"),
    ],
)
def test_a_planted_bug_is_found(tmp_path, line, mutant, rule):
    report = play(f"{line} --mutant {mutant}", tmp_path, code=1)
    assert rule in {violation.rule for violation in report.violations}, str(report)
