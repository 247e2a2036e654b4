"""``bench read --tables`` at a small size. It fails by itself if the loop builds another table."""

import json
import subprocess
import sys

import pytest
from tests.processes import clean_env


@pytest.mark.slow
def test_it_shows_rates_and_memory(tmp_path):
    words = f"bench read --json - --store {tmp_path} --tables --volume 3000000 --pairs 1"
    argv = [sys.executable, "-m", "woodpecker", *words.split()]
    done = subprocess.run(argv, env=clean_env(), capture_output=True, timeout=200, check=False)
    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout)["rows"]
    assert [[*row["figures"], *row["limit"]] for row in rows] == [
        ["rows_s", "rows_s"],
        ["peak_rss_mb", "peak_rss_mb"],
    ] * 2 + [["rows_s", "rows_s"]]
