"""docs/reference/channel-replicas.md: its program and its commands run as printed."""

from __future__ import annotations

import asyncio
import shlex
import textwrap

import pytest
from tests.docs import pages
from tests.unit.cli.kit import Cli
from tests.unit.streaming.replicas.kit import Rows, send

import woodpecker as wp
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.deep

PAGE = "docs/reference/channel-replicas.md"
(PROGRAM,) = pages.blocks(PAGE, "python")


def test_the_program_and_the_commands(tmp_path):
    async def run(state, afterwards=None):
        async with (
            wp.connect(url) as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            names = {"client": client, "store": store}
            names |= {"apply": state.apply, "save": state.save, "load": state.load}
            exec(f"async def main():\n{textwrap.indent(PROGRAM, '    ')}", names)
            await names["main"]()
            if afterwards is not None:
                await afterwards(await client.open_channel("rows"))
        return state

    async def trim_all(rows):
        (name,) = {one.name for one in await rows.subscriptions()}
        assert f"woodpecker subscription delete rows {name}\n" in commands
        await rows.delete_subscription(name)
        await send(rows, "lost")
        await rows.trim("latest", force=True)

    url, (commands,) = tmp_path.as_uri(), pages.blocks(PAGE, "")
    cli = Cli(url)
    asyncio.run(run(Rows()))
    state = asyncio.run(run(Rows()))
    assert (state.seen, state.loads) == (["row", "schema"] * 2, 1)
    verify = "log", "verify", "rows-state"
    assert b"verified snapshot 2 of replica 'state' of channel 'rows'" in cli.ok(*verify)
    assert cli.ok(*verify).startswith(b"log rows-state is intact: no entries, 2 snapshots\n")
    assert cli.json(*verify)["snapshots"][0] == {"replica": "state", "seq": 2, "channel": "rows"}
    asyncio.run(run(Rows(), trim_all))
    assert "cannot start" in cli.fails(14, "log", "verify", "rows-state")
    cli.ok(*shlex.split(commands.splitlines()[-1])[1:])
    assert b"is intact" in cli.ok("log", "verify", "rows-state")
