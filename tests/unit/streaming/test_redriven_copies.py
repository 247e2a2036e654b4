"""A letter whose original is gone goes back to its queue all the same [C1603]."""

import asyncio

import pytest
from prometheus_client import CollectorRegistry
from tests.unit.kafka.service_kit import Record, a_service, a_store, pack, service_on
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure
from tests.unit.kafka.test_fetch import delete_records
from tests.unit.streaming.test_dead_letters import drain, read, reject, send, two_members, when
from tests.unit.streaming.test_redrive import give_up, keyed, move_log
from tests.unit.streaming.test_redrive_access import team
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.streaming import Redrive
from woodpecker.streaming.core.queues import copies, dead_letters
from woodpecker.testing.virtual import on_virtual_time


def seen(jobs):
    return {j.id: (j.payload, j.key, j.type, j.pairs, j.offset, j.partition) for j in jobs}


def forged(payload, **origin):
    origin = {"channel": "jobs", "partition": "0", "subscription": "resize"} | origin
    properties = {dead_letters.PREFIX + name.encode(): value for name, value in origin.items()}
    return wp.Message(payload, properties=properties)


async def until_only(client, count):
    async with asyncio.timeout(7200):
        while len(await read(client, "jobs")) > count:
            await asyncio.sleep(30)


@on_virtual_time
async def test_expired_jobs_reach_only_their_queue_as_they_were_and_may_fail_again():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        sent = [
            wp.Message(bytes([n]) * n * 40_000, key=f"k{n}", type="t", properties={"n": str(n)})
            for n in range(6)
        ]
        await give_up(jobs, *sent)
        shipped = await drain(jobs, "shipping")
        await service.client.alter_channel("jobs", retention_age_s=60)
        await until_only(service.client, 0)
        jobs = await service.client.alter_channel("jobs", partitions=3)

        for dead in (12, 18):
            assert await jobs.redrive("resize") == Redrive(messages=6, skipped=0)
            assert (await jobs.describe_queue("resize")).waiting == 6
            await move_log(service, jobs)
            await reject(jobs, 6)
            await when(jobs, lambda state, dead=dead: state.dead == dead)
        assert await jobs.redrive("resize") == Redrive(messages=6, skipped=0)

        again = await drain(jobs)
        assert seen(again) == seen(shipped)
        assert [job.delivery_count for job in again] == [1] * 6
        assert await read(service.client, "jobs") == []
        assert (await jobs.describe_queue("shipping")).waiting == 0


@on_virtual_time
async def test_a_copy_is_an_unfinished_job_for_a_growth_and_for_the_end_of_a_channel():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await give_up(jobs, *keyed(b"letter"), ordered="key")
        await jobs.trim("latest")
        await jobs.redrive("resize")
        with pytest.raises(wp.InvalidRequest, match="resize"):
            await service.native.alter_channel("jobs", partitions=2)
        await jobs.finish()
        done = []
        async with jobs.subscribe("resize", shared=True) as worker:
            async for job in worker:
                done.append(job.payload)
                await worker.ack(job)
        assert done == [b"letter"]


@pytest.mark.parametrize("ordered", [None, "key"])
@on_virtual_time
async def test_a_job_that_compaction_has_removed_goes_back_between_originals(ordered):
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs", compact=True)
        await reject(jobs, 0, dead_letters="failed", ordered=ordered)
        async with jobs.producer() as producer:
            keys = {b"1": "a", b"2": "b", b"3": "c", b"4": "b"}
            await producer.send_many([wp.Message(value, key=key) for value, key in keys.items()])
        originals = await read(service.native, "jobs")
        await reject(jobs, 4)
        await when(jobs, lambda state: state.dead == 4)
        await until_only(service.native, 3)

        assert await jobs.redrive("resize") == Redrive(messages=4, skipped=0)
        await reject(jobs, 4)
        await when(jobs, lambda state: state.dead == 8)
        assert await jobs.redrive("resize") == Redrive(messages=4, skipped=0)
        again = await drain(jobs)
        assert seen(again) == seen(originals)
        assert [job.payload for job in again if job.key == b"b"] == [b"2", b"4"]


@pytest.mark.parametrize("is_trimmed", [False, True])
@on_virtual_time
async def test_a_share_group_gets_a_job_that_its_record_batch_no_longer_has(is_trimmed):
    async with a_service() as service:
        jobs, client = await service.native.create_channel("t", compact=True), service.connect()
        await configure(client, EARLIEST)
        await Sharer(client).heartbeat()
        keys = {b"1": b"a", b"2": b"b", b"3": b"c", b"4": b"b"}
        records = [Record(at, 1_000, keys[value], value) for at, value in enumerate(keys)]
        await client.produce("t", pack(records, base_offset=0))
        await reject(jobs, 0, "g")
        await jobs.alter_queue("g", dead_letters="failed")
        await reject(jobs, 4, "g")
        await when(jobs, lambda state: state.dead == 4, "g")
        if is_trimmed:
            await delete_records(client, 0, 2)
        async with asyncio.timeout(7200):
            while len(await read(service.native, "t")) > 3:
                await asyncio.sleep(30)

        assert await jobs.redrive("g") == Redrive(messages=4, skipped=0)
        member, taken = await Sharer(client).heartbeat(), []
        for _ in range(4):
            taken += await member.take(max_wait_ms=1_000)
        assert sorted(taken) == [(value, 1) for value in (b"1", b"2", b"3", b"4")]


@on_virtual_time
async def test_a_copy_follows_the_waiting_jobs_of_its_key():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, *keyed(b"letter"), ordered="key")
        await jobs.trim("latest")
        await send(jobs, *keyed(b"earlier"))
        await jobs.redrive("resize")
        await send(jobs, *keyed(b"later"))
        await move_log(service, jobs)
        assert [job.payload for job in await drain(jobs)] == [b"earlier", b"letter", b"later"]


@on_virtual_time
async def test_a_restore_keeps_a_copy_whose_job_fails_again_during_the_backup(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            jobs = await service.native.create_channel("jobs")
            await give_up(jobs, b"fails again", bytes(3 << 20))
            originals = await read(service.native, "jobs")
            await jobs.trim("latest")
            await jobs.redrive("resize")

            async def meanwhile():
                await reject(jobs, 1)
                assert "backup" in (await when(jobs, lambda state: state.trouble)).trouble

            await back_up(store, tmp_path, meanwhile)
            await when(jobs, lambda state: state.dead == 3)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            jobs = await service.native.open_channel("jobs")
            await when(jobs, lambda state: not state.rejected)
            assert (await jobs.redrive("resize")).skipped == 0
            assert seen(await drain(jobs)) == seen(originals)


@on_virtual_time
async def test_only_those_who_may_write_to_the_channel_can_supply_a_job():
    async with team("jobs") as clients:
        jobs = await clients["owner"].open_channel("jobs")
        await give_up(jobs, b"job")
        await (await clients["operator"].open_channel("jobs")).trim("latest")
        with pytest.raises(wp.InvalidRequest, match="letters whose originals are gone"):
            await (await clients["mate"].open_channel("jobs")).redrive("resize")
        assert await drain(jobs) == []

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=0)
        assert [job.payload for job in await drain(jobs)] == [b"job"]


@on_virtual_time
async def test_a_letter_without_an_id_goes_back_unless_it_is_damaged_or_from_another_channel():
    async with two_members() as service:
        failed = await service.client.create_channel("failed")
        await send(failed, forged(b"from an earlier channel", offset="0"))
        await asyncio.sleep(5)
        jobs = await service.client.create_channel("jobs")
        await send(jobs, b"0", b"1", b"2", b"3")
        await drain(jobs, dead_letters="failed")
        await jobs.trim("latest")
        await send(
            failed,
            forged(b"without an id", offset="1"),
            forged(b"from another channel", offset="2", id="5-0-6-7-0"),
            forged(b"no MessagePack", offset="3", encoding="msgpack"),
            forged(b"beyond the end", offset="4"),
        )
        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=4)
        assert [job.payload for job in await drain(jobs)] == [b"without an id"]


@on_virtual_time
async def test_copies_are_bounded_and_none_is_lost_at_the_bound():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        sizes = [3 << 20] * 3 + [copies.COPY_MAX_BYTES]
        await give_up(jobs, *map(bytes, sizes))
        await jobs.trim("latest")
        with pytest.raises(wp.InvalidRequest, match="let the workers finish them"):
            await jobs.redrive("resize")
        assert len(await drain(jobs)) == 2
        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=1)
        assert [job.offset for job in await drain(jobs)] == [2]


@on_virtual_time
async def test_a_metric_has_the_bytes_of_the_copies_until_their_jobs_are_finished():
    registry = CollectorRegistry()
    async with two_members(PrometheusObserver(registry)) as service:
        jobs = await service.client.create_channel("jobs")

        async def measured():
            await asyncio.sleep(6)
            name = "woodpecker_stream_queue_copies_bytes"
            return registry.get_sample_value(name, {"pchannel": jobs.pchannel})

        await give_up(jobs, wp.Message(bytes(10_000)))
        await jobs.trim("latest")
        assert await measured() == 0
        await jobs.redrive("resize")
        assert 10_000 + copies.COPY_OVERHEAD_BYTES < await measured() < 12_000
        await drain(jobs)
        assert await measured() == 0
