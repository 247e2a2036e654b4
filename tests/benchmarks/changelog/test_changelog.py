"""Compaction keeps up with a busy changelog."""

import subprocess
import sys

import pytest
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(900)
def test_a_changelog_levels_off_and_keeps_its_newest_values():
    argv = TIED.command([sys.executable, "-m", "benchmarks.changelog"])
    done = subprocess.run(
        argv, cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
