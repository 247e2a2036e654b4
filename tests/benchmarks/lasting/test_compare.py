"""How ``benchmarks/lasting/compare.py`` resumes, and what it makes of its runs."""

import json
import subprocess
import sys

import pytest
from benchmarks.lasting import compare
from benchmarks.lasting.cases import CASES
from tests.processes import SRC, clean_env

from woodpecker.bench.report import Row


def run(system, mb_s, *errors, seconds=15):
    key = {"case": "own-disk", "seconds": seconds, "keep_bytes": None, "system": system}
    return key | {"figures": {"mb_s": mb_s}, "errors": list(errors), "notes": []}


def test_the_table_has_medians_and_ratios_and_tells_of_failed_runs():
    runs = [run("old", 100), run("new", 900), run("new", 200), run("new", 300), run("new", 1, "x")]
    head, rates, remark = compare.table(["mb_s", "unknown"], runs)
    assert head.split() == ["old", "new", "new/old"]
    assert " ".join(rates.split()) == "mb_s 100 300 (200 to 900) 3.00"
    assert remark == "new: failed: x"


@pytest.mark.parametrize(
    ("flags", "missing"),
    [("", ["new", "old", "new"]), ("--again old", ["old", "new", "old", "new"])],
)
def test_only_the_missing_runs_are_made(flags, missing, tmp_path, monkeypatch):
    file = tmp_path / "runs.json"
    file.write_text(json.dumps([run("old", 1), run("new", 1, seconds=2)]))
    argv = [file, "own-disk", "--rounds", 2, "--release", SRC.parent, *flags.split()]
    monkeypatch.setattr(sys, "argv", ["compare", *map(str, argv)])
    assert compare.Comparison(compare.parse()).missing("own-disk") == missing


@pytest.mark.parametrize(
    ("name", "fits"), [("flood-disk", True), ("shards-disk", False), ("ordinary", False)]
)
def test_a_kafka_that_syncs_takes_only_records(name, fits):
    assert compare.systems_of(CASES[name], ["synced"]) == ["synced"] * fits


def test_errors_of_clients_fail_a_run_and_a_topic_that_was_not_full_is_noted():
    rows = [Row(name="until", figures={"second": 40 * n, "mb_s": 100}) for n in (1, 2, 3)]
    rows += [Row(name="whole run", figures={"errors": 2}, note="timed out")]
    rows += [Row(name="last third", figures={"mb_s": 100}, note="failed: the debt still grew")]
    found = compare.summary(CASES["keep-4"], rows, [])
    assert found["figures"] == {"whole_errors": 2, "mb_s": 100}
    assert found["errors"] == ["timed out"]
    assert [note[:16] for note in found["notes"]] == ["the debt still g", "the topic was no"]


@pytest.mark.slow
def test_rows_run_on_two_trees_and_on_a_plain_log(tmp_path):
    flags = "own-disk --release . --systems old new anchor --rounds 1 --seconds 3"
    argv = [sys.executable, "-m", compare.__name__, tmp_path / "runs.json", *flags.split()]
    subprocess.run(argv, cwd=SRC.parent, env=clean_env(), timeout=240, check=True)
    old, new, anchor = (one["figures"] for one in json.loads(argv[3].read_text()))
    assert min(old["followed_mb_s"], new["followed_mb_s"], anchor["mb_s"]) > 0
    assert {"cpu_s_per_gb", "written_per_byte", "log_read_per_byte"} <= new.keys()
