"""docs/reference/channel-replicas.md: its program and its commands run as printed."""

import asyncio
import textwrap

import pytest
from tests.docs import pages
from tests.unit.streaming.replicas.kit import Rows

import woodpecker as wp

pytestmark = pytest.mark.integration

PAGE = "docs/reference/channel-replicas.md"
PROGRAM, RESULT, *_ = pages.blocks(PAGE, "python")


def test_the_program_and_the_command(shell):
    async def run(state, program=PROGRAM):
        async with wp.streaming.connect(shell.text("127.0.0.1:7300")) as client:
            names = {"client": client, "apply": state.apply, "save": state.save, "load": state.load}
            exec(f"async def main():\n{textwrap.indent(program, '    ')}", names)
            await names["main"]()
        return state

    shell.env |= {"WOODPECKER_STORE": str(shell.directory / "store")}
    shell.env["WOODPECKER_STREAMING_KAFKA"] = "off"
    shell.move_ports(7300, 3)
    shell.serve("woodpecker up --port 7300", lambda line: line.startswith("ready: "))
    asyncio.run(run(Rows()))
    state = asyncio.run(run(Rows()))
    assert (state.seen, state.loads) == (["row", "schema"] * 2, 1)
    asyncio.run(run(Rows(), RESULT))
    (command,) = pages.blocks(PAGE, "")
    assert "force the deletion" in shell.run(f"! {command.strip()} --yes 2>&1")
    shell.run(f"{command.strip()} --yes --force 2>&1")
    with pytest.raises(wp.OutOfRange, match="no snapshot has the name 'state'"):
        asyncio.run(run(Rows()))
