"""Subscriptions, readers and handles cover the partitions that are added to their channel."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import pytest
from tests.seeds import seeds
from tests.unit.streaming.client.test_shared import a_town
from tests.unit.streaming.client.test_storms import CLIENT
from tests.unit.streaming.test_colon_names import service

import woodpecker as wp
from woodpecker.errors import AlreadyExists, Fenced, InvalidRequest
from woodpecker.streaming import Where
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.read.bounds import parse_start
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.inheriting import Inheriting
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import ChangeChannel, OpenCursor
from woodpecker.streaming.work_frames import OpenShared
from woodpecker.testing.virtual import on_virtual_time

ALL = list(range(40))
both_kinds = pytest.mark.parametrize("shared", [False, True], ids=["ordinary", "shared"])
from_one_or_two = pytest.mark.parametrize("partitions", [1, 2])


@asynccontextmanager
async def an_old_handle(partitions=2, **options):
    """Yield an administrator, and a handle of another client whose user sees only this channel."""
    async with service("c") as (ann, admin, _):
        await admin.create_channel("c", partitions=partitions, **options)
        yield admin, await ann.open_channel("c")


async def send(channel, numbers=ALL):
    async with channel.producer() as producer:
        for number in numbers:
            producer.submit(
                b"%d" % number, key=b"%d" % number, type="odd" if number % 2 else "even"
            )


async def grow_and_send(client):
    await send(await client.alter_channel("c", partitions=4))


async def create(channel, name="s", **options):
    async with channel.subscribe(name, **options):
        pass


async def received(reader):
    found = []
    with suppress(TimeoutError):
        async with asyncio.timeout(3):
            async for message in reader:
                found.append(int(message.payload))
                if hasattr(reader, "ack"):
                    await reader.ack(message)
    return sorted(found)


async def places(channel, name="s"):
    return [one.partition for one in await channel.subscriptions() if one.name == name]


@pytest.mark.deep
@both_kinds
@from_one_or_two
@on_virtual_time
async def test_the_start_of_a_subscription_does_not_apply_to_added_partitions(shared, partitions):
    async with an_old_handle(partitions) as (admin, old):
        await send(old, [100, 101])
        await create(old, shared=shared, start="latest", where=Where(type="even"))
        await grow_and_send(admin)
        assert (await old.lag("s")).messages == 20
        async with old.subscribe("s", shared=shared, start="latest") as reader:
            assert await received(reader) == ALL[::2]


@pytest.mark.deep
@both_kinds
@on_virtual_time
async def test_an_absent_subscriber_holds_back_retention_and_trims(shared):
    async with an_old_handle(1, retention_age_s=5) as (admin, old):
        await create(old, shared=shared)
        await grow_and_send(admin)
        trimmed = await old.trim("latest")
        assert (trimmed.messages, trimmed.held_by) == (0, "s")
        await asyncio.sleep(70)
        if shared:
            assert (await old.describe_queue("s")).waiting == len(ALL)
        async with old.subscribe("s", shared=shared) as reader:
            assert await received(reader) == ALL


@from_one_or_two
@on_virtual_time
async def test_running_readers_find_added_partitions(partitions):
    async with (
        an_old_handle(partitions) as (admin, old),
        old.subscribe("s") as subscriber,
        old.subscribe("q", shared=True) as worker,
    ):
        readers = (subscriber, worker, old.consume("latest"), old.partition(0).consume())
        reading = asyncio.gather(*map(received, readers))
        await asyncio.sleep(0.5)
        await grow_and_send(admin)
        *whole, single = await reading
        assert whole == [ALL] * 3
        assert len(single) == (await old.partition(0).count()).messages < len(ALL)
        assert (await old.lag("s")).messages == 0


@on_virtual_time
async def test_a_worker_needs_no_permission_for_the_inherited_dead_letter_channel():
    async with an_old_handle() as (admin, old):
        settings = {"dead_letters": "dead", "max_deliveries": 3, "ack_wait_s": 7, "ordered": "key"}
        await create(await admin.open_channel("c"), shared=True, **settings)
        async with old.subscribe("s", shared=True) as worker:
            await send(await admin.alter_channel("c", partitions=4, force=True))
            assert await received(worker) == ALL
        await create(old, shared=True)
        assert await old.partition(3).describe_queue("s") == await old.partition(0).describe_queue(
            "s"
        )


@from_one_or_two
@on_virtual_time
async def test_every_call_of_an_old_handle_covers_all_partitions(partitions):
    async with an_old_handle(partitions) as (admin, old):
        await create(old, shared=True)
        await grow_and_send(admin)
        assert sum([batch.num_rows async for batch in old.to_arrow()]) == len(ALL)
        assert await received(old.consume(end="tail")) == ALL
        assert ((await old.count()).messages, old.partitions) == (len(ALL), 4)
        assert await received(old.consume("latest")) == []
        await old.alter_queue("s", max_deliveries=9)
        assert [one.queue.max_deliveries for one in await old.subscriptions()] == [9] * 4
        await old.reset_subscription("s", "latest")
        assert (await old.lag("s")).messages == 0
        await old.delete_subscription("s")
        assert await places(old) == []
        assert (await old.trim("latest")).messages == len(ALL)
        with pytest.raises(InvalidRequest, match="single partition"):
            old.consume(0)


@from_one_or_two
@on_virtual_time
async def test_a_running_producer_maps_keys_like_a_new_one(partitions):
    async with an_old_handle(partitions) as (admin, old), old.producer() as producer:
        await grow_and_send(admin)
        await asyncio.sleep(1)
        for number in ALL:
            await producer.send(b"", key=b"%d" % number)
        assert len({(one.key, one.partition) async for one in old.consume(end="tail")}) == len(ALL)


@on_virtual_time
async def test_transactions_continue_in_partition_zero():
    async with an_old_handle(1) as (admin, old), old.producer() as producer:
        await admin.alter_channel("c", partitions=4)
        await asyncio.sleep(1)
        async with producer.transaction() as transaction:
            await transaction.send(b"0")
        await producer.send_many([b"1", b"2"])
        assert await received(old.partition(0).consume(end="tail")) == [0, 1, 2]


@on_virtual_time
async def test_keys_never_move_back_to_partition_zero():
    async with an_old_handle(1) as (admin, old), old.producer() as producer:
        await admin.alter_channel("c", partitions=4)
        await asyncio.sleep(1)
        messages = [wp.Message(b"%d" % number, key=b"%d" % number) for number in ALL]
        for message in messages:
            await producer.send(message)
        with pytest.raises(InvalidRequest, match="out of order"):
            await producer.send_many(messages)
        with pytest.raises(InvalidRequest, match="out of order"):
            async with producer.transaction() as transaction:
                await transaction.send_many(messages)
        # Messages that belong in partition 0, or in none, are still written atomically.
        async with producer.transaction() as transaction:
            await transaction.send(b"no key", key=None)
            await transaction.send(b"stayed", key=b"a")
        await producer.send_many([b"no key", b"no key"])
        for message in messages:
            await producer.send(message)
        keyed = [one async for one in old.consume(end="tail") if one.key]
        assert len(keyed) == 2 * len(ALL) + 1
        assert all(one.partition == partition_of(one.key, 4) for one in keyed)


@on_virtual_time
async def test_a_replaced_consumer_leaves_added_partitions_to_its_successor():
    async with an_old_handle() as (admin, old):
        replaced = await old.subscribe("s").open()
        async with old.subscribe("s") as successor:
            await grow_and_send(admin)
            assert await received(successor) == ALL
            with pytest.raises(Fenced):
                await anext(replaced)
        with suppress(Fenced):
            await replaced.close()


@pytest.mark.deep
@both_kinds
@pytest.mark.parametrize(("partitions", "number"), [(1, 0), (2, 0), (2, 1)])
@on_virtual_time
async def test_a_subscription_of_one_partition_stays_there(shared, partitions, number):
    async with an_old_handle(partitions) as (admin, old):
        await create(await admin.open_channel(f"c:{number}"), shared=shared)
        # Reading one partition of a whole subscription does not confine it.
        await create(old, "whole", shared=shared)
        await create(old.partition(number), "whole", shared=shared)
        for count in (3, 4):
            await admin.alter_channel("c", partitions=count)
        assert await places(old) == [number]
        assert await places(old, "whole") == [0, 1, 2, 3]


@on_virtual_time
async def test_no_channel_can_hide_partition_zero():
    async with an_old_handle() as (admin, old):
        first = await admin.create_channel("c:0", exist_ok=True)
        assert (first.vcid, first.partitions) == (old.vcid, 1)
        with pytest.raises(AlreadyExists, match="partition 0 of channel 'c'"):
            await admin.create_channel("c:0")
        assert (await admin.create_channel("other:0")).name == "other:0"


@both_kinds
@on_virtual_time
async def test_a_repeated_growth_drops_the_copies_that_are_outdated(shared, monkeypatch):
    prepare = Inheriting.prepare

    async def fail_after(*arguments):
        await prepare(*arguments)
        raise Refused(Refusal(kind=ErrorCode.INVALID, message="interrupted"))

    async with an_old_handle() as (admin, old):
        for name in ("s", "gone"):
            await create(old, name, shared=shared, where=Where(type="odd"))
        with monkeypatch.context() as patch:
            patch.setattr(Inheriting, "prepare", fail_after)
            with pytest.raises(InvalidRequest, match="interrupted"):
                await admin.alter_channel("c", partitions=4)
        for name in ("s", "gone"):
            await old.delete_subscription(name)
        await create(old, shared=shared)
        await grow_and_send(admin)
        assert await places(old, "gone") == []
        assert (await old.lag("s")).messages == len(ALL)


@pytest.mark.deep
@pytest.mark.parametrize("is_opened", [False, True])
@on_virtual_time
async def test_a_new_coordinator_completes_channels_that_an_earlier_version_has_grown(
    monkeypatch, is_opened
):
    async def copy_nothing(*_):
        return None

    async def record_nothing(self, topic):
        return (await self._catalog.change(topic.name, lambda one: replace(one, covered=0))).record

    async with a_town() as (town, client):
        channel = await client.create_channel("c", partitions=2)
        await create(channel)
        await create(channel, "q", shared=True)
        await create(channel.partition(0), "single")
        with monkeypatch.context() as patch:
            patch.setattr(Inheriting, "prepare", copy_nothing)
            patch.setattr(Inheriting, "cover", record_nothing)
            await grow_and_send(client)
            assert await places(channel) == [0, 1]
            await town.stop("c")
        await town.start("c")
        await (client.open_channel("c") if is_opened else asyncio.sleep(10))
        assert [(await channel.lag(name)).messages for name in "sq"] == [len(ALL)] * 2
        assert await places(channel, "single") == [0]


@pytest.mark.deep
@both_kinds
@pytest.mark.parametrize("after_a_deletion", [False, True])
@on_virtual_time
async def test_the_service_completes_what_an_earlier_client_creates_with_an_old_handle(
    shared, after_a_deletion
):
    async with an_old_handle() as (admin, old):
        if after_a_deletion:
            await create(old, "deleted")
            await old.delete_subscription("deleted")
            # The report of that subscription must be over, or it would complete the next one too.
            await asyncio.sleep(30)
        grown = await admin.alter_channel("c", partitions=4)
        for part in map(old.partition, (1, 0)):
            fields = {"pchannel": part.pchannel, "vcid": part.vcid, "start": parse_start("latest")}
            request = OpenShared(name="s", **fields) if shared else OpenCursor(cursor="s", **fields)
            await ask_owner(admin.environment, part.pchannel, request, "subscribe")
        await send(grown)
        await asyncio.sleep(15)
        assert (await grown.lag("s")).messages == len(ALL)


@pytest.mark.parametrize("seed", seeds(3, fast=1, slow=5))
@on_virtual_time
async def test_a_growth_races_with_creations_deletions_and_a_restart(seed):
    async with a_town(seed) as (town, client):
        channel = await client.create_channel("c", partitions=1 + seed % 2)

        async def later(work):
            await asyncio.sleep(town.rng.uniform(0, 0.15))
            await work

        async def restart():
            await town.stop("c")
            await town.start("c")

        for number in range(4):
            await create(channel, f"gone{number}", shared=number > 1)
        await create(channel, "altered", shared=True)
        work = [
            client.alter_channel("c", partitions=4),
            channel.alter_queue("altered", max_deliveries=9),
            *(channel.delete_subscription(f"gone{n}") for n in range(4)),
            *(create(channel, f"new{n}", shared=n > 1, start="latest") for n in range(4)),
            *([restart()] if seed % 3 == 0 else []),
        ]
        await asyncio.gather(*map(later, work))
        found = await channel.subscriptions()
        assert [one.name for one in found] == sorted(
            ["altered", "new0", "new1", "new2", "new3"] * 4
        )
        assert [one.queue.max_deliveries for one in found[:4]] == [9] * 4


@on_virtual_time
async def test_a_reader_that_missed_the_announcement_finds_the_partitions():
    async with a_town() as (town, client):
        channel = await client.create_channel("c")
        async with channel.subscribe("s") as reader:
            town.network.hold(CLIENT, "c")
            await (
                town.network.dialer("admin")
                .endpoint("c")
                .call(ChangeChannel(name="c", partitions=4))
            )
            town.network.snap(CLIENT, "c")
            town.network.release(CLIENT, "c")
            await send(await client.open_channel("c"))
            assert await received(reader) == ALL


@on_virtual_time
async def test_an_open_handle_works_while_the_coordinator_is_down():
    async with a_town() as (town, client):
        channel = await client.create_channel("c", partitions=2)
        await asyncio.sleep(1)
        await town.stop("c")
        await send(channel)
        assert (await channel.count()).messages == len(ALL)
        async with channel.subscribe("s") as reader:
            assert await received(reader) == ALL


@on_virtual_time
async def test_more_readers_cause_no_more_reads_of_channel_records(monkeypatch):
    load, paths = StreamRecords.load, []

    async def counting(self, key, *seen):
        paths.append(key.path)
        return await load(self, key, *seen)

    async def reads_with(readers):
        async with an_old_handle() as (admin, _), AsyncExitStack() as stack:
            handles = [await admin.open_channel("c") for _ in range(readers)]
            for handle in handles:
                await stack.enter_async_context(handle.subscribe("q", shared=True))
            paths.clear()
            await admin.alter_channel("c", partitions=4)
            await asyncio.sleep(35)
            for handle in handles:
                await handle.count()
            return sum(path.startswith(VCHANNELS.prefix) for path in paths)

    monkeypatch.setattr(StreamRecords, "load", counting)
    assert await reads_with(12) == await reads_with(1)


def test_blocking_readers_and_handles_find_added_partitions():
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as server,
        server.connect() as client,
        server.connect() as admin,
    ):
        old = client.create_channel("c")
        with old.subscribe("s") as reader:
            with admin.alter_channel("c", partitions=2).partition(1).producer() as producer:
                producer.send(b"x")
            assert (old.count().messages, old.partitions) == (1, 2)
            assert next(reader).partition == 1
