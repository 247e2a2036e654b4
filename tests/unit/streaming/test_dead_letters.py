"""Dead letters reach their channel whole and at least once, and can be sent back."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming.test_colon_names import service as service_with_ann

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.observability.base import SILENT
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.queues import redrive
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.member import Roles
from woodpecker.streaming.node.queues import redriving
from woodpecker.streaming.requests import Move
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

DEAD = b"woodpecker.dead."


@asynccontextmanager
async def two_members(observer=SILENT, **settings):
    """A service whose two logs are led by different members."""
    runtime = VirtualRuntime()
    network = MemoryNetwork(runtime)
    chosen = replace(SETTINGS, pchannels=2, expected_nodes=2, **settings)
    async with wp.connect("memory://", runtime=runtime) as store, AsyncExitStack() as stack:
        for name in ("a", "b"):
            roles = Roles(coordinator=name == "a", node=name)
            member = SimulatedMember(store, network, name, chosen, roles, observer=observer)
            await stack.enter_async_context(member)
        client = StreamingClient(network.dialer(), ["a"], runtime=runtime, settings=chosen)
        async with client:
            yield SimpleNamespace(client=client, network=network, access=access_of(store))


async def send(channel, *messages):
    async with channel.producer() as producer:
        for message in messages:
            await producer.send(message)


async def reject(channel, count, name="resize", **options):
    async with channel.subscribe(name, shared=True, **options) as jobs:
        for _ in range(count):
            await jobs.reject(await anext(jobs), reason="broken")


async def drain(channel, name="resize", **options):
    """Finish and return the jobs that a queue has now."""
    found = []
    async with channel.subscribe(name, shared=True, **options) as jobs:
        while batch := await jobs.take(1000, timeout_s=10):
            await jobs.ack(batch)
            found += batch
    return found


async def when(channel, condition, name="resize"):
    """The queue's state, once it meets the condition."""
    async with asyncio.timeout(120):
        while not condition(state := await channel.describe_queue(name)):
            await asyncio.sleep(0.5)
    return state


async def read(client, name):
    return [message async for message in (await client.open_channel(name)).consume(end="tail")]


def origin(letter):
    return {k[len(DEAD) :].decode(): v.decode() for k, v in letter.pairs if k.startswith(DEAD)}


def own(message):
    pairs = tuple(pair for pair in message.pairs if not pair[0].startswith(DEAD))
    return message.payload, message.key, message.type, pairs


@on_virtual_time
async def test_dead_letters_keep_everything_and_say_where_they_are_from():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        failed = await service.client.create_channel("failed", partitions=3)
        assert len({failed.partition(n).pchannel for n in range(3)}) == 2
        sent = [
            wp.Message(b"%d" % n, key=f"k{n}", type="image", properties={"n": str(n)})
            for n in range(8)
        ]
        await send(jobs, *sent)
        await reject(jobs, 8, dead_letters="failed")
        await when(jobs, lambda state: state.dead == 8)

        letters = await read(service.client, "failed")
        assert sorted(map(own, letters)) == list(map(own, sent))
        sources = {message.payload: message for message in await read(service.client, "jobs")}
        for letter in letters:
            source = sources[letter.payload]
            assert letter.partition == partition_of(letter.key, 3)
            assert origin(letter) == {
                "channel": "jobs",
                "partition": str(source.partition),
                "offset": str(source.offset),
                "id": source.id,
                "subscription": "resize",
                "deliveries": "1",
                "reason": "broken",
            }


@on_virtual_time
async def test_a_message_at_every_limit_goes_there_and_back():
    limits = {"message_max_bytes": 1 << 20, "chunk_from_bytes": 1 << 18, "chunk_bytes": 1 << 17}
    async with two_members(**limits) as service:
        jobs = await service.client.create_channel("j" * 200)
        properties = {b"%04d" % n: bytes(12) for n in range(4096)}
        sent = wp.Message(bytes(1 << 20), key=b"k" * 4096, type="t" * 256, properties=properties)
        await send(jobs, sent)
        name = "s" * 190
        async with jobs.subscribe(name, shared=True, dead_letters="failed") as workers:
            await workers.reject(await anext(workers), reason="\N{BOMB}" * 1000)
        await when(jobs, lambda state: state.dead == 1, name)
        assert list(map(own, await read(service.client, "failed"))) == [own(sent)]
        assert (await jobs.redrive(name)).messages == 1
        assert list(map(own, await drain(jobs, name))) == [own(sent)]


@on_virtual_time
async def test_kafka_records_that_no_native_producer_could_send_lose_nothing():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        twice = ((b"trace", b"1"), (b"trace", b"2"))
        records = [Record(0, 5, b"k", b"twice", twice), Record(1, 5, b"k" * 5000, b"large", ())]
        await service.connect().produce("jobs", pack(records, base_offset=0))
        await reject(jobs, 2, dead_letters="failed")
        await when(jobs, lambda state: state.dead == 2)

        first, second = await read(service.native, "failed")
        assert own(first) == (b"twice", b"k", None, (*twice, (b"kafka.timestamp", b"5")))
        assert origin(second)["encoding"] == "msgpack"
        whole = msgspec.msgpack.decode(second.payload)
        assert (whole["key"], whole["payload"]) == (b"k" * 5000, b"large")
        assert await jobs.redrive("resize") == wp.streaming.Redrive(messages=2, skipped=0)
        assert [job.payload for job in await drain(jobs)] == [b"twice", b"large"]


async def deleted(service, is_broken):
    if is_broken:
        await service.client.delete_channel("failed")
    else:
        await service.client.create_channel("failed")


async def full(service, is_broken):
    if is_broken:
        await send(await service.client.open_channel("failed"), bytes(2000))
    quota = Quota(bytes_kept=1000 if is_broken else 1 << 30)
    await service.access.change(lambda rules: users.with_quota(rules, "failed", quota))
    await asyncio.sleep(10)


async def compacted(service, is_broken):
    await service.client.alter_channel("failed", compact=is_broken)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("change", "words"), [(deleted, "no channel"), (full, "quota"), (compacted, "compacted")]
)
@on_virtual_time
async def test_a_target_that_takes_nothing_loses_nothing_and_blocks_nobody(change, words):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        async with jobs.subscribe("resize", shared=True, dead_letters="failed") as workers:
            await change(service, is_broken=True)
            await send(jobs, b"bad", b"good")
            await workers.reject(await anext(workers))
            state = await when(jobs, lambda state: state.trouble)
            assert words in state.trouble
            await workers.ack(await anext(workers))
        await reject(jobs, 2, "other", dead_letters="elsewhere")
        await when(jobs, lambda state: state.dead == 2, "other")
        state = await jobs.describe_queue("resize")
        assert (state.rejected, state.dead, state.waiting, state.running) == (1, 0, 0, 0)

        # The next leader has only the log to tell it what is left to send.
        owner = service.client.environment.routing.owner(jobs.pchannel)
        move = Move(pchannel=jobs.pchannel, node="a" if owner.node == "b" else "b")
        await service.network.dialer().endpoint("a").call(move)
        await asyncio.sleep(5)
        assert service.client.environment.routing.owner(jobs.pchannel).term > owner.term
        await change(service, is_broken=False)
        state = await when(jobs, lambda state: state.dead == 1)
        assert (state.rejected, state.trouble) == (0, "")
        assert [one.payload for one in await read(service.client, "failed") if one.pairs] == [
            b"bad"
        ]


@pytest.mark.parametrize("target", ["second", ""])
@on_virtual_time
async def test_waiting_dead_letters_follow_a_change_of_the_target(target):
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await send(jobs, b"bad")
        await reject(jobs, 0, dead_letters="failed")
        await service.client.delete_channel("failed")
        await reject(jobs, 1)
        await when(jobs, lambda state: state.trouble)
        await jobs.alter_queue("resize", dead_letters=target)
        await when(jobs, lambda state: state.dead == 1)
        if target:
            assert [one.payload for one in await read(service.client, target)] == [b"bad"]


@on_virtual_time
async def test_many_rejections_take_one_session_of_the_target():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await send(jobs, *[b"x"] * 20)
        (owner,) = service.node.owners.values()
        before = len(owner.serving.sequencer.fold.sessions)
        async with jobs.subscribe("resize", shared=True, dead_letters="failed") as workers:
            for number in range(1, 21):
                await workers.reject(await anext(workers))
                await when(jobs, lambda state, number=number: state.dead == number)
        assert len(owner.serving.sequencer.fold.sessions) == before + 1


@on_virtual_time
async def test_only_this_queues_letters_go_back_and_only_once_although_they_fail_again():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        mails = await service.client.create_channel("mails")
        await service.client.create_channel("failed", partitions=2)
        sent = [wp.Message(b"%d" % n, key=f"k{n}", properties={"a": "b"}) for n in range(6)]
        for channel, name in ((jobs, "resize"), (mails, "resize"), (jobs, "other")):
            if name == "resize":
                await send(channel, *sent)
            await reject(channel, 6, name, dead_letters="failed")
            await when(channel, lambda state: state.dead == 6, name)

        failing = asyncio.create_task(reject(jobs, 6))
        assert (await jobs.redrive("resize")).messages == 6
        await failing
        await when(jobs, lambda state: state.dead == 12)
        assert (await jobs.redrive("resize")).messages == 6
        assert (await jobs.redrive("resize")).messages == 0

        found = await drain(jobs)
        assert sorted(map(own, found)) == sorted(map(own, sent))
        assert all(one.partition == partition_of(one.key, 2) for one in found)
        assert await drain(jobs, "other") == await drain(mails) == []


@on_virtual_time
async def test_a_redrive_that_fails_halfway_continues_where_it_was(monkeypatch):
    monkeypatch.setattr(redrive, "STEP_BYTES", 1)
    monkeypatch.setattr(redriving, "REDRIVEN_MAX", 2)
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        for number in range(3):
            await send(jobs, b"%d" % number + bytes(1000))
            await reject(jobs, 1, dead_letters="failed")
            await when(jobs, lambda state, number=number: state.dead > number)
        with pytest.raises(wp.InvalidRequest, match="let its workers finish them"):
            await jobs.redrive("resize")
        assert bytes(job.payload[0] for job in await drain(jobs)) == b"01"
        assert (await jobs.redrive("resize")).messages == 1
        assert bytes(job.payload[0] for job in await drain(jobs)) == b"2"


@on_virtual_time
async def test_a_redrive_passes_over_letters_that_were_trimmed():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await reject(jobs, 0, dead_letters="failed")
        await jobs.redrive("resize")
        for number, payload in enumerate((b"trimmed", b"kept"), 1):
            await send(jobs, payload)
            await reject(jobs, 1)
            await when(jobs, lambda state, number=number: state.dead == number)
        _, kept = await read(service.native, "failed")
        await (await service.native.open_channel("failed")).trim(kept.position, force=True)
        assert (await jobs.redrive("resize")).messages == 1
        assert [job.payload for job in await drain(jobs)] == [b"kept"]


@on_virtual_time
async def test_a_redrive_that_would_do_harm_or_nothing_is_refused():
    async with service_with_ann("db*") as (ann, admin, _):
        jobs = await admin.open_channel("db")
        await reject(jobs, 0, dead_letters="")
        with pytest.raises(wp.InvalidRequest, match="no dead-letter channel"):
            await jobs.redrive("resize")
        await jobs.alter_queue("resize", dead_letters="hidden")
        with pytest.raises(wp.NotFound, match="hidden"):
            await (await ann.open_channel("db")).redrive("resize")
        for name in ("db:0", "db:1"):
            with pytest.raises(wp.InvalidRequest, match="whole channel"):
                await (await admin.open_channel(name)).redrive("resize")


@on_virtual_time
async def test_a_missing_target_keeps_no_worker_of_a_partitioned_channel_from_starting():
    async with service_with_ann("db") as (ann, admin, _):
        await reject(await admin.open_channel("db"), 0, dead_letters="failed")
        await admin.delete_channel("failed")
        channel = await ann.open_channel("db")
        await send(channel.partition(1), b"job")
        await reject(channel, 1)
        state = await when(channel, lambda state: state.rejected)
        assert state.dead_letters == "failed"


@on_virtual_time
async def test_a_waiting_dead_letter_does_not_hold_up_its_key():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await send(jobs, *[wp.streaming.Message(one, key=b"k") for one in (b"first", b"second")])
        await reject(jobs, 0, dead_letters="failed", ordered="key")
        await service.client.delete_channel("failed")
        async with asyncio.timeout(60):
            await reject(jobs, 2)
        assert (await jobs.describe_queue("resize")).rejected == 2


@on_virtual_time
async def test_by_default_dead_letters_go_to_a_channel_that_is_created_for_the_first():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        await reject(jobs, 0, max_deliveries=1)
        await service.client.alter_channel("jobs", partitions=3)
        assert (await jobs.redrive("resize")).messages == 0
        assert await service.client.list_channels() == ["jobs"]
        jobs = await service.client.open_channel("jobs")
        await send(jobs.partition(2), b"rejected", b"failed")
        async with jobs.subscribe("resize", shared=True) as workers:
            await workers.reject(await anext(workers))
            await workers.nack(await anext(workers))
        assert (await when(jobs, lambda state: state.dead == 2)).dead_letters == "jobs.dead-letters"
        letters = await read(service.client, "jobs.dead-letters")
        assert [one.payload for one in letters] == [b"rejected", b"failed"]
        assert (await jobs.redrive("resize")).messages == 2


@on_virtual_time
async def test_dead_letters_are_dropped_on_request():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await send(jobs, b"a")
        await reject(jobs, 1, dead_letters="")
        assert (await when(jobs, lambda state: state.dead == 1)).dead_letters is None
        assert await service.client.list_channels() == ["jobs"]


@on_virtual_time
async def test_letters_wait_if_the_queues_creator_may_not_write_to_the_default_channel():
    async with service_with_ann("db:5432") as (ann, admin, _):
        await admin.create_channel("db:5432.dead-letters")
        jobs = await admin.open_channel("db:5432")
        await send(jobs, b"a")
        await reject(await ann.open_channel("db:5432"), 1)
        state = await when(jobs, lambda state: state.trouble)
        assert (state.rejected, state.dead) == (1, 0) and "--dead-letters" in state.trouble
        assert await read(admin, "db:5432.dead-letters") == []
        await jobs.alter_queue("resize", dead_letters="failed")
        await when(jobs, lambda state: state.dead == 1)
        assert len(await read(admin, "failed")) == 1


@on_virtual_time
async def test_the_default_channel_is_not_created_beyond_a_quota():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs")
        await service.access.change(lambda old: users.with_quota(old, "jobs*", Quota(channels=1)))
        await asyncio.sleep(10)
        await send(jobs, b"a")
        await reject(jobs, 1)
        assert "quota" in (await when(jobs, lambda state: state.trouble)).trouble
        await service.access.change(lambda old: users.with_quota(old, "jobs*", Quota(channels=2)))
        await when(jobs, lambda state: state.dead == 1)


@pytest.mark.parametrize("way", ["message", "many", "large", "broadcast"])
@on_virtual_time
async def test_a_letter_needs_the_permission_to_write_to_the_channel_that_it_names(way):
    async def forge(channel):
        claim = {"woodpecker.dead.channel": channel, "woodpecker.dead.subscription": "resize"}
        if way == "broadcast":
            await ann.broadcast(["db:5432"], b"x", properties=claim)
            return
        letter = wp.Message(b"x" * (5 << 20 if way == "large" else 1), properties=claim)
        others = [wp.Message(b"y", properties={"a": "b"})] * (500 if way == "many" else 0)
        async with (await ann.open_channel("db:5432")).producer() as producer:
            await producer.send_many([*others, letter])

    async with service_with_ann("db:5432") as (ann, admin, _):
        jobs = await admin.open_channel("db")
        await send(jobs, b"genuine")
        await reject(jobs, 1, dead_letters="db:5432")
        await when(jobs, lambda state: state.dead == 1)
        with pytest.raises(wp.InvalidRequest, match="may not write to 'db'"):
            await forge("db")
        await forge("db:5432")
        assert (await jobs.redrive("resize")).messages == 1
        assert [job.payload for job in await drain(jobs)] == [b"genuine"]
