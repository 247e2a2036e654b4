"""``bench lasting`` with real processes, for a few seconds."""

import json
import subprocess
import sys

import pytest
from benchmarks.lasting.bucket import GO, NEEDS_GO
from tests.processes import SRC, clean_env


@pytest.mark.slow
@pytest.mark.skipif(GO is None, reason=NEEDS_GO)
@pytest.mark.parametrize(
    "case",
    ["tls", "native --disk --checkout .", "quorum --keep 1000000000"],
)
def test_a_rate_that_no_server_holds_fails_and_the_topics_are_read_again(case):
    flags = "--rate 1000000 --partitions 2 --seconds 1 --memory-mb 1 --json -"
    argv = [sys.executable, "-m", "benchmarks.lasting", *case.split(), *flags.split()]
    done = subprocess.run(
        argv, cwd=SRC.parent, env=clean_env(), stdout=subprocess.PIPE, timeout=240, check=False
    )
    *over_time, whole, last_third, quiet, one, both = json.loads(done.stdout)["rows"]
    assert done.returncode == 1
    assert last_third["note"].startswith("failed: ")
    assert len(over_time) == 6
    assert {"debt_mb", "memory_mb", "cores", "written_mb_s"} <= over_time[-1]["figures"].keys()
    assert whole["figures"]["errors"] == 0
    assert [read["note"] for read in (quiet, one, both)] == ["", "", ""]
    assert quiet["figures"]["mb"] > 0
    assert both["figures"]["mb"] >= max(one["figures"]["mb"], 0.008)


@pytest.mark.slow
@pytest.mark.skipif(GO is None, reason=NEEDS_GO)
@pytest.mark.parametrize("load", ["commits", "transactions"])
def test_commits_and_transactions_are_counted_and_drawn(load, tmp_path):
    results, image = tmp_path / "run.json", tmp_path / "run.svg"
    flags = ["--connections", "4", "--seconds", "3", "--memory-mb", "1", "--json", results]
    argv = [sys.executable, "-m", "benchmarks.lasting", load, *flags, "--plot", image]
    # So short a run may or may not settle.
    done = subprocess.run(
        argv, cwd=SRC.parent, env=clean_env(), capture_output=True, timeout=240, check=False
    )
    assert f"{load}_s" in done.stderr.decode()
    *_, whole, last_third = json.loads(results.read_text())["rows"]
    assert whole["figures"]["errors"] == 0
    assert {f"{load}_s", "cores", "writes_and_lists_s", "reads_s"} <= last_third["figures"].keys()
    assert f"{load.title()} a second" in image.read_text()


@pytest.mark.slow
def test_a_paused_consumer_falls_behind_and_its_return_is_timed():
    flags = "--rate 10 --seconds 12 --pause 4 --json -"
    argv = [sys.executable, "-m", "benchmarks.lasting", "pause", *flags.split()]
    done = subprocess.run(
        argv, cwd=SRC.parent, env=clean_env(), stdout=subprocess.PIPE, timeout=240, check=False
    )
    *over_time, whole, last_third = json.loads(done.stdout)["rows"]
    assert whole["figures"]["errors"] == 0
    assert any(row["figures"]["behind_mb"] for row in over_time)
    assert ("returned_s" in whole["figures"]) != ("did not return" in last_third["note"])
