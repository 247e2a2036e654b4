"""The benchmark of conditional writes runs. It checks the results of its loads itself."""

import re
import subprocess
import sys

import pytest
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT

SMALL = "--rounds 1 --seconds 0.3 --processes 3 --increments 10 --messages 500"


def measured(rows):
    argv = [sys.executable, "-m", "benchmarks.conditions", *SMALL.split(), "--rows", *rows.split()]
    done = subprocess.run(
        TIED.command(argv), cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert "Traceback" not in done.stderr, done.stderr
    # The targets depend on the machine, and NATS may not be installed.
    assert done.returncode == ("MISSED" in done.stdout), done.stdout + done.stderr
    return done.stdout


@pytest.mark.integration
def test_the_rows_on_a_disk():
    output = measured("swaps counter")
    assert re.search(r"\d times send", output)
    assert "ok     3 processes increment one key" in output
    assert "ok     false conflicts" in output


@pytest.mark.slow
def test_the_rows_on_the_distant_bucket_and_beside_an_older_commit():
    output = measured("burst transact others")
    assert "ok     9 calls of transact: 9 writes" in output
    assert "times a lone write; target 3" in output
    assert "µs of CPU time" in output
