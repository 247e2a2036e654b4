"""The workers of uvicorn and gunicorn share a store, and lose nothing when they fail."""

import pytest
from tests.faults.kit import play
from tests.faults.web.scenario import FAULTS, FIRST, SERVERS
from tests.seeds import first_seed


@pytest.mark.parametrize("server", ["uvicorn --no-commands", "gunicorn"], ids=SERVERS)
def test_a_kill_a_stop_and_a_reload(server, tmp_path):
    counts = play(f"web-workers --server {server} --seconds 0 --stop-s 1", tmp_path).counts
    assert all(counts[one] for one in (*FIRST, "conflicts"))


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "options", ["--server uvicorn", "--server gunicorn", "--store object --seconds 30"]
)
def test_random_faults(options, tmp_path):
    counts = play(f"web-workers {options}", tmp_path, seed=first_seed()).counts
    assert all(counts[one] for one in (*FAULTS, "conflicts"))
