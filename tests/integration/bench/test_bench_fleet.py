"""Small fleets on real servers. How soon they recover depends on the machine, and is not judged."""

import json
import subprocess
import sys

import pytest
from benchmarks.lasting.bucket import GO, NEEDS_GO
from tests.integration.released_kit import PREVIOUS
from tests.processes import COMMAND, SRC, clean_env

NO_DELAY = "--up-flag=--kafka-rebalance-delay-ms=0"
SMALL = (
    "--producers 6 --rate 200 --partitions 6 --groups 2 --members 2 --idle 4 --every 2 --warm-up 2"
)
needs_go = pytest.mark.skipif(GO is None, reason=NEEDS_GO)


def run(argv, results):
    """Returns the figures of each interval and of the whole run, if every message was right."""
    done = subprocess.run(
        [*argv, "--json", results], cwd=SRC.parent, env=clean_env(), timeout=600, check=False
    )
    report = json.loads(results.read_text())["rows"]
    rows = {row["name"].partition(", ")[2]: row for row in report}
    assert rows["check"]["note"].startswith("every acknowledged message was read once")
    assert done.returncode == any(row["note"].startswith("failed: ") for row in report)
    whole = rows["whole run"]["figures"]
    assert rows["check"]["figures"]["compared"] >= whole["acked"] > 0
    return [row["figures"] for row in report if "second" in row["figures"]], whole


def run_with_real_clients(flags, tmp_path):
    argv = [sys.executable, "-m", "benchmarks.fleet", *flags.split(), "--memory-mb", "100"]
    return run(argv, tmp_path / "run.json")


def test_the_installed_package_plays_a_deployment_and_compares_its_messages(tmp_path):
    fleet = "producers=4 rate=200 groups=2 members=1 idle=2 life=0.7 warm-up=0.5 every=1"
    flags = ["--load", "deployment", "--partitions", "3", "--seconds", "2", NO_DELAY]
    flags += [f"--fleet={setting}" for setting in fleet.split()]
    argv = [*COMMAND, "bench", "lasting", "--store", tmp_path, *flags]
    intervals, whole = run(argv, tmp_path / "run.json")
    assert [one["second"] for one in intervals] == [1, 2]
    assert {"slowest_s", "light_p99_ms", "pause_ms", "cores", "memory_mb"} <= whole.keys()
    assert (whole["failed"], whole["unacked"], whole["lost"]) == (0, 0, 0)
    assert whole["producers"] > 4


@pytest.mark.slow
@needs_go
@pytest.mark.parametrize(
    "case",
    [
        *(f"restart --clients {clients}" for clients in ("franz", "librdkafka", "java", "own")),
        "restart --clients native",
        "restart --only-peer",
        "failover --clients franz",
        "failover --clients own",
        "failover --only-peer",
    ],
)
def test_every_message_is_right_after_a_deployment_and_a_kill(case, tmp_path):
    # Old producers are replaced during the outage, and again after it.
    flags = f"{case} {SMALL} --kill-at 10 --life 12 --seconds 40"
    intervals, whole = run_with_real_clients(flags, tmp_path)
    assert (whole["failed"], whole["unacked"]) == (0, 0)
    assert any(one["acked_s"] for one in intervals if one["second"] <= 10)
    assert ("failover_late_ms" in whole) == case.startswith("failover")
    assert whole["producers"] > 6


@pytest.mark.slow
@needs_go
@pytest.mark.parametrize("mode", ["object", "quorum"])
def test_every_message_is_right_after_a_rolling_upgrade(mode, tmp_path):
    fleet = "--producers 100 --rate 500 --partitions 24 --idle 200 --life 30 --servers 3 --tls"
    upgrade = f"--release {PREVIOUS} --upgrade --mode {mode} --kill-at 10 --seconds 120"
    _, whole = run_with_real_clients(f"failover {fleet} {upgrade}", tmp_path)
    assert (whole["failed"], whole["unacked"]) == (0, 0)


@pytest.mark.slow
@needs_go
@pytest.mark.parametrize(
    "case",
    [
        "one-shot --rate 20",
        "one-shot --rate 20 --clients own",
        "excess --excess-producers 4 --excess-rate 2000 --excess-at 2 --excess-for 4 --mode quorum",
        "excess --excess-producers 4 --excess-rate 2000 --excess-at 2 --excess-for 4 --clients native",
    ],
)
def test_every_message_is_right_after_producers_have_come_and_gone(case, tmp_path):
    name, _, flags = case.partition(" ")
    _, whole = run_with_real_clients(f"{name} {SMALL} --seconds 10 {flags}", tmp_path)
    assert (whole["failed"], whole["unacked"]) == (0, 0)
    assert whole["producers"] > 6
