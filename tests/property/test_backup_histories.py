"""Whatever happens to one object, good backups restore exactly, and the last one is never pruned."""

import subprocess
import sys

import pytest
from tests.integration.released_kit import ROOT, released_env
from tests.property import backup_histories as histories
from tests.seeds import seeds


@pytest.mark.parametrize("seed", seeds(4, slow=26))
def test_a_history_breaks_no_rule(seed):
    histories.run(seed)


@pytest.mark.slow
def test_the_histories_find_the_faults_of_an_earlier_release(tmp_path):
    done = subprocess.run(
        [sys.executable, "-m", histories.__name__, "0", "20"],
        cwd=ROOT,
        env=released_env("e1653240"),
        capture_output=True,
        text=True,
        check=True,
    )
    for rule in (histories.LOST_MESSAGES, histories.LOST_ENTRIES, histories.LOST_TO_COPY):
        assert rule in done.stdout
