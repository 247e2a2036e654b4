"""The benchmark of three replicas measures both of its loads, on members and on Kafka."""

import shutil
import subprocess
import sys

import pytest
from benchmarks.lasting import replicated
from benchmarks.lasting.bucket import GO, NEEDS_GO
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT

WITH_GO = pytest.mark.skipif(GO is None, reason=NEEDS_GO)
WITH_JAVA = pytest.mark.skipif(not shutil.which("java"), reason="Kafka needs java")


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "system", [pytest.param("new", marks=WITH_GO), pytest.param("synced", marks=WITH_JAVA)]
)
def test_both_loads_are_acknowledged_and_the_flood_is_followed(system):
    pytest.importorskip("confluent_kafka")
    short = "--warm-up 1 --small-seconds 2 --seconds 6 --kafka-warm-up 0 --memory-mb 500"
    argv = TIED.command([sys.executable, "-m", replicated.__name__, system, *short.split()])
    done = subprocess.run(
        argv, cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    figures = dict(line.split()[:2] for line in done.stdout.splitlines()[1:])
    for name in (*replicated.SMALL, "mb_s", "followed_mb_s", "cpu_s_per_gb"):
        assert float(figures[name]) > 0
