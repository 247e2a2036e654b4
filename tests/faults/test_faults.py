"""Short runs with real faults: each must hold every invariant, and must have done what it says.

``make kill-short`` runs these, and ``make kill`` the long ones.
"""

from pathlib import Path

import pytest
from tests.kit.faults.clean_exit import clean_exit
from tests.kit.faults.fight import fight
from tests.kit.faults.kill import kill_loop
from tests.kit.faults.outage import outages
from tests.kit.faults.paused import paused
from tests.kit.rig.report import Report
from tests.tiers import in_ci, size

AGAIN = "make kill-short"
STORES = ("file", "directory", "object")


def assert_good(report: Report) -> None:
    assert report.is_good, str(report)


async def test_smoke_a_few_kills(tmp_path: Path) -> None:
    report = await kill_loop(tmp_path, kind="file", kills=8, seed=5, command=AGAIN)
    assert_good(report)
    assert report.counts["kills of writers"] >= 8
    assert report.counts["entries acknowledged"] > 0
    assert report.counts["note segment_recovered"] > 0


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", in_ci(["object"], STORES))
async def test_kills(tmp_path: Path, kind: str) -> None:
    kills = size(40, full=100)
    report = await kill_loop(tmp_path, kind=kind, kills=kills, seed=1, command=AGAIN)
    assert_good(report)
    counts = report.counts
    assert counts["kills of writers"] >= kills
    assert counts["take-overs"] > kills / 2
    assert counts["entries acknowledged"] > 2 * kills
    assert counts["entries unknown"] > 0
    for what in ("trims", "kills of followers", "sleepers woken", "note segment_sealed"):
        assert counts[what] > 0, what


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("kind", "least"), [("file", 20), pytest.param("object", 5, marks=pytest.mark.slow)]
)  # losers wait at SeaweedFS
async def test_fight(tmp_path: Path, kind: str, least: int) -> None:
    report = await fight(
        tmp_path, kind=kind, seconds=10, takeovers=least + 1, seed=2, command=AGAIN
    )
    assert_good(report)
    assert report.counts["take-overs"] > least


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", in_ci(["file", "directory"], STORES))
async def test_sleeping_writers(tmp_path: Path, kind: str) -> None:
    report = await paused(tmp_path, kind=kind, times=4, seed=3, command=AGAIN)
    assert_good(report)
    assert report.counts["take-overs"] >= 7


@pytest.mark.timeout(300)
async def test_outages_of_the_object_store(tmp_path: Path) -> None:
    report = await outages(tmp_path, metadata="", times=11, seed=4, command=AGAIN)
    assert_good(report)
    assert report.counts["outage: killed"] and report.counts["outage: stopped"]
    assert report.counts["injected: COMMIT_CUT"] > 0


@pytest.mark.timeout(300)
async def test_outages_of_etcd(tmp_path: Path) -> None:
    report = await outages(tmp_path, metadata="etcd", times=4, seed=4, command=AGAIN)
    assert_good(report)
    assert report.counts["outage: etcd killed"] == 2


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", ["file", pytest.param("object", marks=pytest.mark.slow)])
async def test_clean_exits(tmp_path: Path, kind: str) -> None:
    report = await clean_exit(tmp_path, kind=kind, times=10, seed=0, command=AGAIN)
    assert_good(report)
    assert report.counts["entries found"] == 10
