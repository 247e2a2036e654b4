"""The benchmark of catching up measures every reader."""

import subprocess
import sys

import pytest
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT


@pytest.mark.integration
@pytest.mark.timeout(300)
def test_every_reader_gets_all_rows():
    pytest.importorskip("confluent_kafka")
    small = ["--disk", "--mb", "10"]
    argv = TIED.command([sys.executable, "-m", "benchmarks.lasting.catch_up", *small])
    done = subprocess.run(
        argv, cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    for reader in ("consume_batches", "replica", "librdkafka"):
        assert f"{reader}: share of bare" in done.stdout
