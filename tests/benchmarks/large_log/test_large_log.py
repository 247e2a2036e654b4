"""A log with 100 TB opens within its memory, takes writes and is split. Times are not judged."""

import sys
from argparse import Namespace

import pytest
from benchmarks.large_log.__main__ import measure
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.skipif(GO is None, reason=NEEDS_GO)
def test_a_log_with_100_terabytes(monkeypatch, tmp_path):
    for name, value in KEYS.items():
        monkeypatch.setenv(name, value)
    options = Namespace(rate=5, seconds=7, unmerged=False, log=tmp_path / "server.log")
    figures = {name: value for name, value, *_ in measure(100, 32, options)}
    assert figures["slices afterwards"] > 100_000
    assert figures["memory after opening, MB"] <= 400
    assert figures["checkpoint, MB"] <= 30
