"""A member without CPU time misses the deadlines of probes, which must get nobody judged sick."""

import asyncio

import pytest
from tests.unit.server.test_troubles import a_cluster

from woodpecker.streaming.node.checkups import CHECK_MS
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


async def sick(cluster):
    return [one.node for one in (await cluster.backend.cluster()).nodes if one.sick]


@pytest.mark.parametrize("starved", ["a", "b", "ab"])
@on_virtual_time
async def test_missed_probes_count_only_while_both_ends_have_cpu_time(starved, monkeypatch):
    async def sleep_late(duration_ms):
        await asyncio.sleep((duration_ms + 300 * (duration_ms >= CHECK_MS)) / 1000)

    async with a_cluster() as cluster:
        with monkeypatch.context() as busy:
            for name in starved:
                busy.setattr(cluster.sites[name].client.environment.runtime, "sleep_ms", sleep_late)
            links = cluster.members["b"].node.checkups._links
            monkeypatch.setattr(links, "run", lambda _: asyncio.sleep(0))
            links.unreached = {"a": cluster.runtime.monotonic_ms()}
            await asyncio.sleep(60)
            assert await sick(cluster) == []
        await asyncio.sleep(40)
        assert await sick(cluster) == ["b"]
        monkeypatch.undo()
        await asyncio.sleep(100)
