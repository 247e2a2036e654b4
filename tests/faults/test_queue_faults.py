"""Every job of a work queue is done or dead-lettered while workers and members are killed."""

from __future__ import annotations

import pytest
from tests.faults.test_faults import AGAIN, assert_good
from tests.tiers import size

from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.bench.peers.run import cache_directory
from woodpecker.testing.internal.faults.queue_history import History, QueueJob
from woodpecker.testing.internal.faults.queues import QueuePlan, queues


async def run(directory, plan):
    report = await queues(directory, plan, seed=1, command=AGAIN)
    assert_good(report)
    for kind in ("failing", "rejected", "deadly"):
        assert report.counts[f"dead letters of {kind} jobs"] > 0
    return report.counts


@pytest.mark.timeout(600)
async def test_a_member_and_a_worker_are_killed(tmp_path):
    counts = await run(tmp_path, QueuePlan(seconds=0, workers=3, is_ordered=True))
    assert counts["kills of members"] == 1
    assert counts["kills of workers"] == 1
    assert counts["deaths of workers"] >= 1


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("is_ordered", [False, True])
async def test_kills_with_workers_in_python_and_java(tmp_path, is_ordered):
    try:
        jars = await kafka_jars(cache_directory())
    except NotHere as error:
        pytest.skip(f"{error}; on Debian: apt install default-jdk-headless maven")
    seconds, workers = size((15, 3), full=(180, 10))
    plan = QueuePlan(seconds=seconds, workers=workers, is_ordered=is_ordered, kafka_jars=jars)
    counts = await run(tmp_path, plan)
    assert counts["kills of members"] >= size(1, full=3)
    assert counts["kills of workers"] >= size(1, full=30)
    assert counts["runs by workers in java"] > 0
    assert counts["runs by workers in python"] > 0


BOTH_DONE = "began a 0, done a 0, confirmed a 0, began a 1, done a 1"
REVIVED = "delivered after it was finished"


@pytest.mark.parametrize(
    ("events", "dead", "rules"),
    [
        (BOTH_DONE, [], set()),
        ("began a 0, done a 0, began a 1", [1], set()),
        ("began a 0, done a 0, began a 1", [], {"loss"}),
        (f"started b, {BOTH_DONE}, began b 0", [], set()),
        (f"{BOTH_DONE}, started b, began b 1", [], set()),
        (f"{BOTH_DONE}, confirmed a 1, started b, began b 1", [], {REVIVED}),
        ("began a 0, done a 0, began a 1, done a 1, started b, began b 0", [], {REVIVED}),
        ("began a 0, began a 1, done a 0, done a 1", [], {"order"}),
        ("began a 0, began a 1, done a 1", [0], set()),
    ],
)
def test_the_judge_finds_each_kind_of_fault(events, dead, rules):
    history = History([QueueJob("key", "good"), QueueJob("key", "failing")], is_ordered=True)
    for line in f"started a, {events}".split(", "):
        history.add(line)
    assert {found.rule for found in history.violations(2, dead)} == rules


def test_a_queue_cannot_pass_by_giving_every_job_up():
    history = History([QueueJob("key", "good")] * 100, is_ordered=False)
    [found] = history.violations(100, range(100))
    assert found.rule == "sound jobs among the dead letters"
