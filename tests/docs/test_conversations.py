"""docs/guides/conversations.md runs as printed, in one shell, and prints what it says."""

import sys

import pytest
from tests.docs import pages
from tests.docs.test_tutorial import PRELUDE
from tests.integration.programs.examples_kit import copy_example

pytestmark = pytest.mark.integration

PAGE = "docs/guides/conversations.md"


def test_the_guide(shell):
    shell.move_ports(8000, 1)
    shell.env["no_proxy"] = "*"
    copy_example("conversations.py", shell.directory)
    start, ask, finish, erase = pages.blocks(PAGE, "sh")
    script = [PRELUDE, start, ask]
    script += ["await 'grep -q \"event: done\" events.txt'", finish, "wait $!", erase]
    script += ["echo; echo $id; curl -s 127.0.0.1:8000/chats"]
    try:
        output = shell.run("\n".join(script), ("bash", "-e"), timeout_s=230)
    finally:
        sys.stdout.writelines(log.read_text() for log in shell.directory.glob("*.log"))
    *_, chat_id, _ = output.splitlines()
    assert output == f'{pages.blocks(PAGE, "text")[0]}["{chat_id}"]\n{chat_id}\n[]'


def test_the_example_is_short():
    assert len((pages.ROOT / "examples/conversations.py").read_text().splitlines()) < 120
