"""Backups of stores whose logs were split, and of their restored copies."""

import pytest
from tests.unit.streaming.test_shared_space import (
    NEVER_ARCHIVED,
    assert_whole,
    free_space,
    restored,
    run,
    send,
    split,
)
from tests.unit.tools.backup.kit import back_up

from woodpecker.streaming.core.refusals import Refused


async def copy_of(cluster, directory):
    async with cluster.store() as store:
        await back_up(store, directory)
    return await restored(directory, cluster.town.plan.settings)


def test_a_users_log_is_backed_up_although_a_split_has_tried_its_name(tmp_path):
    async def scenario(cluster):
        await send(cluster, 0)
        async with cluster.store() as store:
            log = await store.create_log("stream.p5000")
            async with log.open_writer() as writer:
                await writer.append(b"mine")
        with pytest.raises(Refused, match="exists"):
            await split(cluster, "p0", "child")
        await cluster.settle()
        async with (await copy_of(cluster, tmp_path)).store() as store:
            log = await store.open_log("stream.p5000")
            assert [entry.payload async for entry in log.read()] == [b"mine"]

    run(scenario)


@pytest.mark.deep
@pytest.mark.parametrize("settings", [{}, NEVER_ARCHIVED], ids=["archive", "log"])
def test_a_restored_child_can_be_split_and_restored_again(settings, tmp_path):
    async def scenario(cluster):
        await send(cluster, 0)
        await free_space(cluster, seconds=5)
        await split(cluster, "p0", "child", "grandchild")
        second = await copy_of(cluster, tmp_path / "first")
        cluster.kill("n0")
        await second.grow()
        await send(second, 1)
        await split(second, "p5000", "grandchild")
        never_served = await copy_of(second, tmp_path / "second")
        second.kill("n0")
        last = await copy_of(never_served, tmp_path / "third")
        await last.grow()
        await send(last, 2)
        await free_space(last)
        await assert_whole(last)

    run(scenario, **settings)
