"""A slice of a gigabyte and a log of 100 TB can be read and copied in bounded memory."""

import subprocess
import sys

import pytest
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize("case", ["life", "recipe"])
def test_it_stays_within_its_limits(case, tmp_path):
    argv = [sys.executable, "-m", "benchmarks.large_slice", case, f"--directory={tmp_path}"]
    done = subprocess.run(
        TIED.command(argv), cwd=ROOT, capture_output=True, text=True,
        env=clean_env(XDG_STATE_HOME=str(tmp_path)), check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
