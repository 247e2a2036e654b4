"""docs/reference/channel-replicas.md: its program and its commands run as printed."""

from __future__ import annotations

import asyncio
import shlex
import textwrap

import pytest
from tests.docs import pages
from tests.unit.cli.kit import Cli
from tests.unit.streaming.replicas.kit import Rows

import woodpecker as wp
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.deep

PAGE = "docs/reference/channel-replicas.md"
PROGRAM, _ = pages.blocks(PAGE, "python")


def test_the_program_and_the_commands(tmp_path):
    async def run(state):
        async with (
            wp.connect(url) as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            names = {"client": client}
            names |= {"apply": state.apply, "save": state.save, "load": state.load}
            exec(f"async def main():\n{textwrap.indent(PROGRAM, '    ')}", names)
            await names["main"]()
        return state

    url, (command,) = tmp_path.as_uri(), pages.blocks(PAGE, "")
    asyncio.run(run(Rows()))
    state = asyncio.run(run(Rows()))
    assert (state.seen, state.loads) == (["row", "schema"] * 2, 1)
    cli, deleting = Cli(url), [*shlex.split(command)[1:], "--yes"]
    assert "--force" in cli.fails(2, *deleting)
    cli.ok(*deleting, "--force")
    with pytest.raises(wp.OutOfRange, match="no snapshot has the name 'state'"):
        asyncio.run(run(Rows()))
