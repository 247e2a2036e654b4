"""After a restore, each channel does what its description says [C132], and no job is lost [C133]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.kit import back_up, older_index, read, restored, send, take

from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.changing import Changes
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.requests import AddPchannels
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


async def add_a_log(client):
    await ask_coordinator(client._env, AddPchannels(count=2), "more logs", changes=True)
    await asyncio.sleep(5)


def in_logs(service):
    """By name, the age, compaction and size that each partition has in its log."""
    folds = [owner.serving.sequencer.fold for owner in service.node.owners.values()]
    return {
        one.name: (
            one.retention_age_s,
            fold.policies.of(vcid).compact,
            fold.policies.of(vcid).retention_bytes,
        )
        for fold in folds
        for vcid, one in fold.vchannels.items()
    }


@pytest.mark.deep
@pytest.mark.parametrize(
    ("created", "changed"),
    [
        ({}, {"retention_age_s": 3}),
        ({}, {"compact": True}),
        ({}, {"partitions": 3}),
        ({"retention_age_s": 900, "retention_bytes": 10**9}, {"retention_bytes": 1}),
        ({"compact": True}, {"compact": False}),
    ],
)
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_change_during_the_backup_is_restored_in_every_log(tmp_path, created, changed):
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.native
            await add_a_log(client)
            await client.create_channel("t", partitions=2, **created)
            await back_up(store, tmp_path, lambda: client.alter_channel("t", **changed))
            after = in_logs(service)["t"]
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(10)
            # The logs have the cuts of a growth, which the restored service therefore finishes.
            names = ["t", "t:1", "t:2"][: changed.get("partitions", 2)]
            assert in_logs(service) == dict.fromkeys(names, after)
            channel = await service.native.open_channel("t")
            is_compacted = channel.compaction is not None
            assert (channel.retention_age_s, is_compacted, channel.retention_bytes) == after


@pytest.mark.usefixtures("without_a_cut")
@on_virtual_time
async def test_nothing_expires_before_the_coordinator_has_settled_the_channel(
    tmp_path, monkeypatch
):
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.native
            await send(await client.create_channel("t", retention_age_s=60), [1, 2])
            await back_up(store, tmp_path, lambda: client.alter_channel("t", retention_age_s=0))
        await asyncio.sleep(3600)
        monkeypatch.setattr(Changes, "repair", lambda *_: asyncio.sleep(0))
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            assert await read(await service.native.open_channel("t")) == [1, 2]


@pytest.mark.deep
@pytest.mark.parametrize(("before", "after"), [(1, 1), (3, 1), (3, 4), (3, 0)])
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_channel_that_was_deleted_during_the_backup_can_be_created_again(
    tmp_path, before, after
):
    async def recreate():
        await client.delete_channel("t")
        if after:
            await client.create_channel("t", partitions=after)

    async with a_store() as store:
        async with service_on(store) as service:
            client = service.native
            await add_a_log(client)
            await client.create_channel("t", partitions=before, own_log=before == 1)
            await back_up(store, tmp_path, recreate)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            assert await service.native.list_channels() == []
            await asyncio.sleep(10)
            assert in_logs(service) == {}
            channel = await service.native.create_channel("t", partitions=3, exist_ok=True)
            await send(channel, range(6))
            assert sorted(await read(channel)) == list(range(6))


@pytest.mark.deep
@pytest.mark.parametrize("age_s", [None, 1])
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_job_that_is_rejected_during_the_backup_is_among_the_dead_letters(tmp_path, age_s):
    async def reject(job):
        await queue.reject(job, reason="it is broken")
        await asyncio.sleep(5)
        # This lets the job expire, now that the queue no longer holds it.
        await read(jobs)

    async with a_store() as store:
        async with service_on(store) as service:
            failed = await service.native.create_channel("failed")
            jobs = await service.native.create_channel("jobs", own_log=True, retention_age_s=age_s)
            await send(jobs, [1, 2, 3])
            async with jobs.subscribe("q", shared=True, dead_letters="failed") as queue:
                first, second, third = await take(queue, 3)
                await queue.ack(third)
                await reject(first)
                await back_up(store, tmp_path, lambda: reject(second))
            assert await read(failed) == [1, 2]
            await asyncio.sleep(10)
            assert await read(jobs) == ([] if age_s else [1, 2, 3])
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(10)
            failed = await service.native.open_channel("failed")
            letters = [one async for one in failed.consume(end="tail")]
            assert [one.payload for one in letters] == [b"1", b"2"]
            assert letters[1].properties[dead_letters.REASON] == b"it is broken"
            (found,) = await (await service.native.open_channel("jobs")).subscriptions()
            assert (found.queue.dead, found.queue.waiting, found.queue.rejected) == (2, 0, 0)


@on_virtual_time
async def test_a_channel_that_grew_while_its_records_were_listed_keeps_its_messages(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            await send(await service.native.create_channel("t", partitions=2), range(6))
            await service.native.alter_channel("t", partitions=4)
            await back_up(store, tmp_path)
        with older_index(tmp_path) as index:
            del index["records"][VCHANNELS.key("t:2").path]
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(10)
            assert sorted(in_logs(service)) == ["t", "t:1", "t:2", "t:3"]
            await back_up(copy, tmp_path / "again")
        async with restored(store, tmp_path / "again") as copy, service_on(copy) as service:
            await service.native.alter_channel("t", partitions=5)
            assert sorted(await read(await service.native.open_channel("t"))) == list(range(6))


@pytest.mark.deep
@on_virtual_time
async def test_a_channel_that_is_replaced_after_the_ends_are_chosen_is_restored_whole(tmp_path):
    async def recreate():
        await client.delete_channel("t")
        await send(await client.create_channel("t", partitions=4), [9])
        await asyncio.sleep(120)

    async with a_store() as store:
        async with service_on(store) as service:
            client = service.native
            await add_a_log(client)
            await send(await client.create_channel("t", partitions=3), range(6))
            await back_up(store, tmp_path, recreate)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(10)
            assert sorted(await read(await service.native.open_channel("t"))) == list(range(6))
