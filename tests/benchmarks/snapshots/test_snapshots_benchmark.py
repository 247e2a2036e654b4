"""The benchmark of snapshots runs with small states, and later snapshots upload little."""

import re
import subprocess
import sys

import pytest
from benchmarks.lasting.bucket import GO, NEEDS_GO
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT

BUCKET = pytest.param("bucket", marks=pytest.mark.skipif(not GO, reason=NEEDS_GO))


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["disk", BUCKET])
def test_every_row_is_measured(store, tmp_path):
    pytest.importorskip("rocksdict")
    small = ["--state-mb", "10", "--tenants", "3", "--idle-s", "0", "--dir", str(tmp_path)]
    argv = TIED.command([sys.executable, "-m", "benchmarks.snapshots", store, *small])
    done = subprocess.run(
        argv, cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    shares = re.findall(r"1% of new rows.*, ([\d.]+)% \|", done.stdout)
    assert len(shares) == 2 and all(0 < float(share) <= 10 for share in shares), done.stdout
    assert "| four nodes, for five snapshots | 5.0 saves |" in done.stdout
    assert "3 tenants load their snapshots" in done.stdout
