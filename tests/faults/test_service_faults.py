"""Short runs of the scenarios that strike a streaming service, each with every kind of client."""

import asyncio

import pytest
from tests.faults.kit import play
from tests.kafka.conftest import GET_JAVA
from tests.kit.faults.service_runs import STRIKES
from tests.tiers import first_in_ci, size

from woodpecker.bench.peers.base import NotHere, cache_directory
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.streaming.settings import DEFAULTS

pytestmark = pytest.mark.timeout(1500)


@pytest.mark.parametrize(
    "flags", ["--bucket", pytest.param("--modes quorum object --tls", marks=pytest.mark.slow)]
)
def test_transactions_stay_whole_through_kills_and_pauses(tmp_path, flags):
    rounds = size(1, full=4)
    counts = play(f"transactions --strikes {rounds * len(STRIKES)} {flags}", tmp_path).counts
    assert [counts[name] for name in STRIKES] == [rounds] * len(STRIKES)
    assert counts["transactions committed"] > 12 * rounds
    assert counts["transactions aborted"] > rounds
    if flags == "--bucket":
        assert counts["claims of spares"] > 5 * rounds


def test_a_member_and_a_worker_are_killed(tmp_path):
    counts = play("queues --seconds 0 --workers 3 --ordered key", tmp_path).counts
    assert counts["members killed"] == counts["kills of workers"] == 1
    assert counts["deaths of workers"] >= 1


@pytest.mark.slow
@pytest.mark.parametrize("flags", ["", "--ordered key"])
def test_kills_with_workers_in_python_and_java(tmp_path, flags):
    try:
        jars = asyncio.run(kafka_jars(cache_directory()))
    except NotHere as error:
        pytest.skip(f"{error}; {GET_JAVA}")
    sizes = size("--seconds 15 --workers 3", full="")
    counts = play(f"queues {sizes} --kafka-jars {jars} {flags}", tmp_path).counts
    assert counts["members killed"] >= size(1, full=3)
    assert counts["kills of workers"] >= size(1, full=30)


@pytest.mark.parametrize("mode", first_in_ci(1, ["file", "object", "quorum"]))
def test_kills_during_archiving_and_compaction(tmp_path, mode):
    kills = size(2, full=20)
    counts = play(f"archive --kills {kills} --mode {mode}", tmp_path).counts
    assert counts["kills"] == counts["trims"] == kills
    assert counts["logs"] > DEFAULTS.first_pchannels


@pytest.mark.slow
def test_a_cluster_grows_changes_its_mode_and_loses_members(tmp_path):
    assert play("members --kills 2 --every 5", tmp_path).counts["member killed"] == 2


@pytest.mark.slow
def test_everything_crashes_under_a_heavy_load(tmp_path):
    assert play("crash --kills 2 --heavy", tmp_path).counts["everything killed"] == 2


@pytest.mark.slow
def test_everything_is_lost_once(tmp_path):
    report = play("streaming --strikes 12 --channels 20 --loaded 4", tmp_path)
    assert len(report.details["longest pause of a client, s"]) == 12
    assert report.counts["messages acknowledged"] > 500
    assert report.counts["transactions committed"] > 50
    assert report.counts["transactions aborted"] > 5
