"""docs/reference/channels.md: programs and commands run as printed."""

import asyncio
import sys
from pathlib import Path

import pytest
from tests.docs import pages
from tests.docs.conftest import Shell

import woodpecker as wp
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.integration

PAGE = "docs/reference/channels.md"
FIRST, *SNIPPETS = pages.blocks(PAGE, "python")


def test_the_first_program(shell: Shell) -> None:
    for _ in range(2):  # a second run finds its own channel
        assert shell.run(FIRST, (sys.executable,)) == "b'7' b'paid'\n"


def test_the_snippets_in_their_order(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def run_all() -> None:
        async with (
            wp.connect("memory://") as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            channel = await client.create_channel("orders")
            names = {"asyncio": asyncio, "wp": wp, "client": client, "channel": channel}
            await pages.run(SNIPPETS, names, tmp_path)

    asyncio.run(run_all())
    out = capsys.readouterr().out.splitlines()
    assert out[0] == "audit ['audit']"
    assert "True" in out
    assert "b'delivered'" in out
    assert out[-2:] == ["['orders']", "2 (0,)"]


@pytest.mark.slow
def test_the_commands(shell: Shell) -> None:
    (manage,) = pages.blocks(PAGE, "sh")
    shell.env["WOODPECKER_STORE"] = str(shell.directory / "store")
    shell.serve("woodpecker up --port 0 --kafka off", bool)
    setup = "woodpecker channel create orders; woodpecker produce orders -m paid -m packed"
    subscribe = "woodpecker subscribe orders mailer --max 2"
    lines = shell.run(f"{setup}\n{subscribe}\n{manage}\n{subscribe}").splitlines()
    assert [line for line in lines if line in ("paid", "packed")] == ["paid", "packed"] * 2
