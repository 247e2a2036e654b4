"""A member survives each load under a real limit on its memory."""

import subprocess
import sys

import pytest
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT

TOGETHER = pytest.param("together", marks=pytest.mark.alone)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize("mib", [512, 2048])
@pytest.mark.parametrize(
    "case", ["catch-up", "large", "stalled", "producers", "large-producers", TOGETHER]
)
def test_the_member_survives_and_its_readers_finish(case, mib, tmp_path):
    argv = [sys.executable, "-m", "benchmarks.memory", case, f"--mib={mib}"]
    done = subprocess.run(
        TIED.command([*argv, f"--directory={tmp_path}"]), cwd=ROOT, capture_output=True, text=True,
        env=clean_env(XDG_STATE_HOME=str(tmp_path)), check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
