"""A redrive gives a queue its own jobs again, and no other reader sees them twice [C1600]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.streaming.test_dead_letters import drain, read, reject, send, two_members, when
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.streaming import Redrive
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.core import features
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.node.queues import redriving
from woodpecker.streaming.requests import Move
from woodpecker.streaming.requests.queues import RedriveJobs
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource


async def give_up(jobs, *messages, **options):
    """Send messages, and wait until the queue has made dead letters of them."""
    await reject(jobs, 0, dead_letters="failed", **options)
    dead = (await jobs.describe_queue("resize")).dead
    await send(jobs, *messages)
    await reject(jobs, len(messages))
    await when(jobs, lambda state: state.dead == dead + len(messages))


async def move_log(service, channel):
    owner = service.client.environment.routing.owner(channel.pchannel)
    move = Move(pchannel=channel.pchannel, node="a" if owner.node == "b" else "b")
    await service.network.dialer().endpoint("a").call(move)
    await asyncio.sleep(5)
    assert service.client.environment.routing.owner(channel.pchannel).term > owner.term


def keyed(*payloads):
    return [wp.Message(payload, key=b"k") for payload in payloads]


@on_virtual_time
async def test_only_its_queue_gets_a_letter_and_with_its_id_after_a_move_and_a_growth():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        await give_up(jobs, *(wp.Message(b"%d" % n, key=f"k{n}") for n in range(6)))
        shipped = await drain(jobs, "shipping")
        jobs = await service.client.alter_channel("jobs", partitions=3)

        assert await jobs.redrive("resize") == Redrive(messages=6, skipped=0)
        assert (await jobs.describe_queue("resize")).waiting == 6
        await move_log(service, jobs)

        again = await drain(jobs)
        assert {job.id: job.payload for job in again} == {job.id: job.payload for job in shipped}
        assert [job.delivery_count for job in again] == [1] * 6
        assert await drain(jobs, "shipping") == await drain(jobs) == []
        assert len(await read(service.client, "jobs")) == 6


@pytest.mark.parametrize("moves", [False, True])
@on_virtual_time
async def test_a_letter_waits_for_the_jobs_of_its_key_and_later_ones_wait_for_it(moves):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, *keyed(b"letter"), ordered="key")
        await send(jobs, *keyed(b"running", b"waiting"))
        async with jobs.subscribe("resize", shared=True, ack_wait_s=600, prefetch=9) as worker:
            batch = await worker.take(9)
            await jobs.redrive("resize")
            await send(jobs, *keyed(b"later"))
            for expected in (b"running", b"waiting", b"letter", b"later"):
                assert [job.payload for job in batch] == [expected]
                if moves:
                    await move_log(service, jobs)
                assert await worker.take(9, timeout_s=5) == []
                await worker.ack(batch)
                batch = await worker.take(9, timeout_s=5)
            assert batch == []


@on_virtual_time
async def test_a_redriven_job_delays_retention_and_one_whose_original_is_gone_is_skipped(caplog):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"trimmed")
        await jobs.trim("latest")
        await give_up(jobs, b"kept")

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=1)
        assert "originals of 1 dead letter of" in caplog.text
        assert (await jobs.trim("latest")).held_by == "resize"
        assert [job.payload for job in await drain(jobs)] == [b"kept"]


@on_virtual_time
async def test_a_letter_never_reopens_another_message_at_its_offset():
    async with two_members() as service:
        await give_up(await service.client.create_channel("jobs"), b"old", b"old")
        await service.client.delete_channel("jobs")
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"new")
        await send(jobs, b"old")
        assert len(await drain(jobs)) == 1

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=2)
        assert [job.payload for job in await drain(jobs)] == [b"new"]


@on_virtual_time
async def test_a_letter_from_before_ids_is_recognized_by_its_content():
    def letter(payload, offset):
        origin = {"channel": "jobs", "partition": "0", "offset": offset, "subscription": "resize"}
        properties = {dead_letters.PREFIX + name.encode(): value for name, value in origin.items()}
        return wp.Message(payload, key=b"k", properties=properties)

    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await send(jobs, *keyed(b"a", b"b"))
        await drain(jobs, dead_letters="failed")
        letters = letter(b"a", "0"), letter(b"a", "1"), letter(b"a", "9"), letter(b"a", "x")
        await send(await service.client.open_channel("failed"), *letters)

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=3)
        assert [job.payload for job in await drain(jobs)] == [b"a"]


@on_virtual_time
async def test_many_letters_go_back_in_several_requests(monkeypatch):
    monkeypatch.setattr(redriving, "READING_MS", -1)
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        async with jobs.producer() as producer:
            await producer.send_many([b"%d" % n for n in range(2400)])
        async with jobs.subscribe("resize", shared=True) as worker:
            while batch := await worker.take(500, timeout_s=5):
                await worker.reject([job for job in batch if job.offset % 2])
                await worker.ack([job for job in batch if not job.offset % 2])
        await when(jobs, lambda state: state.dead == 1200)

        assert await jobs.redrive("resize") == Redrive(messages=1200, skipped=0)
        assert sorted(job.offset for job in await drain(jobs)) == list(range(1, 2400, 2))


@on_virtual_time
async def test_a_job_is_not_reopened_while_its_letter_is_on_the_way():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await reject(jobs, 0, dead_letters="failed")
        await service.client.delete_channel("failed")
        await send(jobs, b"a")
        await reject(jobs, 1)
        (original,) = await read(service.client, "jobs")
        request = RedriveJobs(
            pchannel=jobs.pchannel, vcid=jobs.vcid, name="resize", offsets=[0], ids=[original.id]
        )
        asking = asyncio.create_task(
            ask_owner(service.client.environment, jobs.pchannel, request, "redrive")
        )
        await asyncio.sleep(3)
        assert not asking.done()
        await service.client.create_channel("failed")
        assert (await asking).missing == 0
        assert [job.id for job in await drain(jobs)] == [original.id]


@on_virtual_time
async def test_it_is_refused_while_older_members_may_run(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", features.OLDEST_SERVED)
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"a")
        with pytest.raises(wp.InvalidRequest, match="cluster upgrade"):
            await jobs.redrive("resize")
        assert len(await read(service.client, "jobs")) == 1


@on_virtual_time
async def test_a_restore_keeps_redriven_jobs_and_the_letters_that_are_still_to_go_back(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            jobs = await service.native.create_channel("jobs")
            await give_up(jobs, *keyed(b"before", b"after"), ordered="key")
            await jobs.redrive("resize")
            async with jobs.subscribe("resize", shared=True) as worker:
                await worker.reject(await anext(worker))
            await when(jobs, lambda state: state.dead == 3)
            ids = [message.id for message in await read(service.native, "jobs")]
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            jobs = await service.native.open_channel("jobs")
            assert await jobs.redrive("resize") == Redrive(messages=1, skipped=0)
            assert [job.id for job in await drain(jobs)] == ids[::-1]


@on_virtual_time
async def test_a_channel_restored_under_another_name_says_why_it_finds_no_letters(tmp_path, caplog):
    async with a_store() as store, service_on(store) as service:
        await give_up(await service.native.create_channel("jobs"), b"a", b"b")
        await back_up(store, tmp_path)
        source, parts = DirectorySource(tmp_path), Parts(channels={"copy": "jobs"})
        members = service.native.environment
        await restore_parts(store, members, source, parts, lambda *_: None, Choices())
        copy = await service.native.open_channel("copy")
        for _ in range(2):
            with pytest.raises(wp.NotFound, match="restored under another name"):
                await copy.redrive("resize")

        await give_up(copy, b"c")
        assert await copy.redrive("resize") == Redrive(messages=1, skipped=2)
        assert "given up 3 jobs" in caplog.text
        assert await copy.redrive("resize") == Redrive(messages=0, skipped=0)
