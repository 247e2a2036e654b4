"""The commands of a real cluster whose channels have different modes."""

import asyncio
import json

import pytest
from playwright.sync_api import expect
from tests.integration.cluster.test_members import cluster  # noqa: F401  a fixture
from tests.integration.console.browser_kit import chromium, watched


def look_at_the_console(address):
    shown = {
        "": "In channels with mode quorum",
        "channels": "quorum",
        "channels/alerts": "quorum",
        "members": "Pinned to",
    }
    with chromium() as browser, watched(browser) as page:
        for path, text in shown.items():
            page.goto(f"http://{address}/#/{path}")
            expect(page.locator("main")).to_contain_text(text, timeout=30_000)


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_the_commands_respect_and_show_a_mixture(cluster):  # noqa: F811  the fixture
    async def status():
        return json.loads(await cluster.shell("--output", "json", "status"))

    async def modes():
        return {part["pin"]: part["modes"] for part in (await status())["by_mode"]}

    await cluster.start()
    await cluster.shell("channel", "create", "alerts", "--mode", "quorum", "--partitions", "3")
    await cluster.shell("channel", "create", "clicks", "--mode", "object")
    await cluster.shell("produce", "alerts:2", "-m", "fire")
    assert await modes() == {None: ["file"], "object": ["object"], "quorum": ["quorum"]}
    assert "quorum" in await cluster.shell("channel", "list")
    told = await cluster.shell("status")
    assert "Channels created in mode quorum" in told
    assert "on two disks or more" in told
    assert "on the disk of the store" in (await status())["promise"]
    await asyncio.to_thread(look_at_the_console, cluster.members[0].http)

    await cluster.shell("cluster", "mode", "quorum", "--yes")
    assert await modes() == {None: ["quorum"], "object": ["object"], "quorum": ["quorum"]}
    await cluster.shell("cluster", "mode", "object")
    assert await modes() == {None: ["file"], "object": ["object"], "quorum": ["quorum"]}
    assert "share a machine" in await cluster.shell("status")

    await cluster.shell("node", "drain", "member-1", "--wait")
    refusal = await cluster.shell("node", "drain", "member-2", code=3)
    assert "cluster mode object --all" in refusal
    await cluster.shell("cluster", "mode", "object", "--all")
    assert await modes() == {None: ["file"], "object": ["object"], "quorum": ["file"]}
    assert "woodpecker cluster mode pinned" in await cluster.shell("status")
    await cluster.shell("node", "cancel-drain", "member-1")
    await cluster.shell("cluster", "mode", "pinned", "--yes")
    assert await modes() == {None: ["file"], "object": ["object"], "quorum": ["quorum"]}
    assert "fire" in await cluster.shell("consume", "alerts")
