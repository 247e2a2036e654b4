"""A redrive gives a queue its own jobs again, and no other reader sees them twice [C1600]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.streaming.test_dead_letters import drain, read, reject, send, two_members, when
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.streaming import Redrive
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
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
async def test_a_redriven_job_delays_retention_only_if_it_needs_its_original():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"trimmed")
        await jobs.trim("latest")
        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=0)

        await send(jobs, b"done", b"kept")
        async with jobs.subscribe("resize", shared=True) as worker:
            trimmed, done, kept = [await anext(worker) for _ in range(3)]
            await worker.nack(trimmed, delay_s=600)
            await worker.ack(done)
            await worker.reject(kept)
        await when(jobs, lambda state: state.dead == 2)
        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=0)
        assert (await jobs.trim("latest")).held_by == "resize"
        assert [message.payload for message in await read(service.client, "jobs")] == [b"kept"]
        await asyncio.sleep(600)
        assert [job.payload for job in await drain(jobs)] == [b"trimmed", b"kept"]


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
            pchannel=jobs.pchannel, vcid=jobs.vcid, name="resize", offsets=[0], ids=[original.id],
            letters=[1], ticks=[0], contents=[b""],
        )  # fmt: skip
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
        assert await copy.redrive("resize") == Redrive(messages=0, skipped=2)
        assert await copy.redrive("resize", accept_missing=True) == Redrive(messages=0, skipped=2)
        assert await copy.redrive("resize") == Redrive(messages=0, skipped=0)


async def redrive_interrupted(jobs, monkeypatch):
    """Send letters back, but fail before the progress is stored."""

    async def lost(*_):
        raise wp.Unavailable("the connection was lost")

    with monkeypatch.context() as patch:
        patch.setattr(SubscriptionAdmin, "commit", lost)
        with pytest.raises(wp.Unavailable):
            await jobs.redrive("resize")


@pytest.mark.parametrize("is_trimmed", [False, True])
@on_virtual_time
async def test_a_repeat_after_an_interruption_runs_each_letter_once(monkeypatch, is_trimmed):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"fails again", b"succeeds")
        if is_trimmed:
            await jobs.trim("latest")
        await redrive_interrupted(jobs, monkeypatch)
        await reject(jobs, 1)
        assert [job.payload for job in await drain(jobs)] == [b"succeeds"]
        await when(jobs, lambda state: state.dead == 3)
        await move_log(service, jobs)

        assert (await jobs.redrive("resize")).skipped == 0
        assert [job.payload for job in await drain(jobs)] == [b"fails again"]
        # The queue has forgotten the letters, so they can go back again on purpose.
        failed = await service.client.open_channel("failed")
        await failed.reset_subscription("redrive@resize@jobs", "earliest")
        assert await jobs.redrive("resize") == Redrive(messages=2, skipped=0)
        assert len(await drain(jobs)) == 2


@on_virtual_time
async def test_letters_stay_missing_after_an_interruption_and_a_reset(monkeypatch):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"lost")
        await (await service.client.open_channel("failed")).trim("latest")
        await give_up(jobs, b"kept")
        await redrive_interrupted(jobs, monkeypatch)

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=1)
        await jobs.reset_subscription("resize", "latest")
        await move_log(service, jobs)
        assert await jobs.redrive("resize") == Redrive(messages=0, skipped=1)


@on_virtual_time
async def test_letters_that_an_earlier_release_has_sent_back_are_not_missing():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await give_up(jobs, b"sent back")
        failed = await service.client.open_channel("failed")
        own = {dead_letters.CHANNEL: "jobs", dead_letters.SUBSCRIPTION: "resize"}
        async with failed.subscribe(
            "redrive@resize@jobs", where=wp.Where(properties=own)
        ) as progress:
            await progress.ack(await anext(progress))
        await give_up(jobs, b"new")

        assert await jobs.redrive("resize") == Redrive(messages=1, skipped=0)
        assert await jobs.redrive("resize") == Redrive(messages=0, skipped=0)


async def restore_channel(store, service, path, **channels):
    source, members = DirectorySource(path), service.native.environment
    await restore_parts(
        store, members, source, Parts(channels=channels), lambda *_: None, Choices()
    )


@on_virtual_time
async def test_letters_that_went_back_after_the_backup_are_missing_in_the_restored_queue(tmp_path):
    async with a_store() as store, service_on(store) as service:
        jobs = await service.native.create_channel("jobs")
        await give_up(jobs, b"a", b"b")
        await back_up(store, tmp_path)
        await jobs.redrive("resize")
        await service.native.delete_channel("jobs")
        await restore_channel(store, service, tmp_path, jobs="jobs")
        jobs = await service.native.open_channel("jobs")
        for _ in range(2):
            with pytest.raises(wp.NotFound, match="reset the subscription 'redrive@resize@jobs'"):
                await jobs.redrive("resize")

        failed = await service.native.open_channel("failed")
        await failed.reset_subscription("redrive@resize@jobs", "earliest")
        assert await jobs.redrive("resize") == Redrive(messages=2, skipped=0)
        assert [job.payload for job in await drain(jobs)] == [b"a", b"b"]


@on_virtual_time
async def test_a_channel_restored_under_another_name_has_its_own_default_for_letters(
    tmp_path, caplog
):
    async with a_store() as store, service_on(store) as service:
        jobs = await service.native.create_channel("jobs", partitions=2)
        await service.native.create_channel("failed")
        async with jobs.subscribe("resize", shared=True):
            await reject(jobs, 0, "named", dead_letters="failed")
        await back_up(store, tmp_path)
        await restore_channel(store, service, tmp_path, copy="jobs")
        assert "queue 'named' of 'copy' sends its dead letters to 'failed'" in caplog.text
        assert "queue 'resize'" not in caplog.text

        copy = await service.native.open_channel("copy")
        await send(copy, b"a", b"b")
        await reject(copy, 2)
        await when(copy, lambda state: state.dead == 2)
        assert len(await read(service.native, "copy.dead-letters")) == 2
        assert "jobs.dead-letters" not in await service.native.list_channels()
        assert (await copy.describe_queue("named")).dead_letters == "failed"
