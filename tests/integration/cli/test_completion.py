"""Tab behind a command offers the names that there are, and says nothing where there are none."""

import subprocess
import sys
from pathlib import Path

import pytest

import woodpecker as wp


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    directory = tmp_path_factory.mktemp("completion") / "store"
    with wp.blocking.connect(directory) as client:
        for name in ("events", "errors", "orders"):
            client.create_log(name)
    return str(directory)


@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (["--store", "STORE", "log", "describe", "e"], "errors events"),
        (["read", "--store", "STORE", ""], "errors events orders"),
        (["--store", "STORE", "read", "x"], ""),
        (["--store", "STORE", "consume", "o"], ""),  # no service runs
        (["--store", "/nowhere", "read", ""], ""),
    ],
)
def test_names_are_offered(store, words, offered) -> None:
    typed = ["woodpecker", *(word.replace("STORE", store) for word in words)]
    asked = {
        "_WOODPECKER_COMPLETE": "complete_bash",
        "COMP_WORDS": " ".join(typed),
        "COMP_CWORD": str(len(typed) - 1),
    }
    done = subprocess.run(
        [Path(sys.executable).with_name("woodpecker")],
        env=asked, capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip
    assert (done.stdout.split(), done.stderr) == (offered.split(), "")
