"""docs/cli.md: its first commands run as printed."""

from __future__ import annotations

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration


def test_the_first_commands(shell: Shell) -> None:
    endless = "woodpecker read orders --from latest --follow\n"
    commands = blocks("docs/cli.md", "")[0].replace(endless, "")
    lines = shell.run(commands).splitlines()
    assert lines[1:] == ["3 entries appended to orders: seq 0 .. 2", "packed", "shipped"]
