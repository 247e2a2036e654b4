"""docs/guides/search.md runs as printed, with its model and on a bucket, and prints what it says."""

import os
import re
import sys
from subprocess import PIPE

import pytest
from tests.docs import pages
from tests.docs.repl import paste
from tests.docs.test_tutorial import PRELUDE
from tests.kafka.conftest import CACHE, pip_installed
from tests.processes import running

PAGE = "docs/guides/search.md"
START, KILL, RESTART, FINISH = pages.blocks(PAGE, "sh")
WRITE, SEARCH, WRITE_AGAIN, SEARCH_AGAIN = pages.blocks(PAGE, "python")
DONE = "-- the commands have ended --"


def test_the_pages_name_the_tested_version_and_commands():
    (pin,) = re.findall(r'"(milvus-lite==.+?)"', (pages.ROOT / "pyproject.toml").read_text("utf-8"))
    for page in (PAGE, "README.md"):
        text = (pages.ROOT / page).read_text(encoding="utf-8")
        assert f"pip install '.[grpc]' {pin} pymilvus" in text
        assert all(line in text for line in START.splitlines() if line.startswith("python "))


@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_the_guide(seaweed, shell):
    # PyTorch takes gigabytes, so it stays out of the environment that CI installs.
    packages = pip_installed("sentence-transformers==6.4.0", timeout_s=1500)["PYTHONPATH"]
    reader = shell.env | {"HF_HOME": str(CACHE / "huggingface")}
    reader["PYTHONPATH"] += os.pathsep + packages
    shell.use_bucket(seaweed)
    shell.move_ports(19530, 3)
    (shell.directory / "examples").symlink_to(pages.ROOT / "examples")

    def enter(commands, *, starts=0):
        bash.stdin.write(f"{shell.text(commands)}\necho {DONE}\n")
        bash.stdin.flush()
        lines = [bash.stdout.readline() for _ in range(starts + 1)]
        assert f"{DONE}\n" in lines
        assert sum(line.startswith("serving on ") for line in lines) == starts

    def steps():
        enter(PRELUDE + START, starts=2)
        yield from (WRITE, SEARCH)
        enter(KILL)
        yield WRITE_AGAIN
        enter(RESTART, starts=2)
        yield SEARCH_AGAIN
        enter(FINISH)

    options = {"env": shell.env, "cwd": shell.directory, "stdin": PIPE, "text": True}
    with running(["bash", "-e"], **options) as bash:
        try:
            printed = paste(map(shell.text, steps()), reader, patience_s=600)
        finally:
            # At the end of its input, the shell kills the nodes that are left.
            bash.communicate(timeout=60)
            sys.stdout.writelines(log.read_text() for log in shell.directory.glob("*.log"))
    expected = "".join(pages.blocks(PAGE, "text")).splitlines()
    assert printed[-len(expected) :] == expected
    assert not list(shell.directory.glob("node-*"))
