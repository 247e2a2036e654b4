"""The benchmark of the replicated Milvus Lite runs. It checks the results of its loads itself."""

import sys

import pytest
from tests.processes import SRC, running


@pytest.mark.slow
def test_it_measures_both_servers_and_new_nodes(tmp_path):
    argv = [sys.executable, "-m", "benchmarks.milvus_lite", "--rows=2500", "--searches=2"]
    with running([*argv, "--dir", tmp_path], cwd=SRC.parent, text=True) as benchmark:
        printed, _ = benchmark.communicate()
    assert benchmark.returncode == ("missed: " in printed)
    assert printed.count(" share ") == 6
    assert printed.count("new node, ") == 2
