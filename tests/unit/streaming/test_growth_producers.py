"""A producer keeps each key's order while partitions are added, or else says so [C961, C962]."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest
from tests.seeds import seeds
from tests.unit.streaming.replicas.kit import Rows, served
from tests.unit.streaming.replicas.test_key_order import KEYS, by_key, moving
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_growth_order import texts_of
from tests.unit.tools.backup.kit import Address

import woodpecker as wp
from woodpecker.errors import InvalidRequest, Overloaded
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@asynccontextmanager
async def deaf_handle(partitions):
    """Yield a service, and a handle to its channel that hears of no growth."""
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        served(store, address := Address(store), partitions=partitions) as db,
        address.connect() as other,
    ):
        other.environment.routing.on_growth = lambda _: None
        yield db, await other.open_channel("rows")


async def stored(db):
    return [one async for one in db.rows.consume(end="tail")]


@pytest.mark.parametrize("counts", [(1, 4), (2, 3)], ids=str)
@pytest.mark.parametrize("queue_max_bytes", [None, 500])
@on_virtual_time
async def test_a_producer_that_missed_the_growth_sends_its_keys_again(counts, queue_max_bytes):
    async with (
        deaf_handle(counts[0]) as (db, deaf),
        deaf.producer(queue_max_bytes=queue_max_bytes) as producer,
    ):
        await db.client.alter_channel("rows", partitions=counts[1])
        calls = [(b"%s=%d" % (key, value), key) for value in range(5) for key in KEYS]
        places = await asyncio.gather(*(producer.send(text, key=key) for text, key in calls))
        messages = await stored(db)
        assert by_key(one.payload.decode() for one in messages) == {
            key.decode(): [*range(5)] for key in KEYS
        }
        assert all(one.partition == partition_of(one.key, counts[1]) for one in messages)
        found = {one.payload: (one.partition, one.position) for one in messages}
        assert [found[text] for text, _ in calls] == [(one.partition, one) for one in places]


@on_virtual_time
async def test_a_flush_waits_for_the_messages_that_move():
    async with deaf_handle(2) as (db, deaf), deaf.producer() as producer:
        await db.client.alter_channel("rows", partitions=5)
        futures = [producer.submit(b"x", key=key) for key in KEYS]
        await producer.flush()
        assert all(future.done() for future in futures)
        assert len(await stored(db)) == len(KEYS)


@on_virtual_time
async def test_a_batch_whose_keys_part_fails_alone():
    moved, stayed = moving((4,), (2,)), moving((4,), (0,))
    async with deaf_handle(1) as (db, deaf), deaf.producer() as producer:
        await db.client.alter_channel("rows", partitions=4)
        torn, whole, plain = await asyncio.gather(
            producer.send_many([wp.Message(b"torn", key=key) for key in (moved, stayed)]),
            producer.send_many([wp.Message(b"whole", key=moved)] * 2),
            producer.send(b"plain"),
            return_exceptions=True,
        )
        assert isinstance(torn, InvalidRequest) and "grown to 4" in str(torn)
        assert ([one.partition for one in whole], plain.partition) == ([2, 2], 0)
        assert sorted(one.payload for one in await stored(db)) == [b"plain", b"whole", b"whole"]


@on_virtual_time
async def test_a_named_producer_refuses_keys_until_it_is_opened_again():
    async with deaf_handle(2) as (db, deaf), deaf.producer("only") as producer:
        await db.client.alter_channel("rows", partitions=3)
        with pytest.raises(InvalidRequest, match=r"grown to 3 .* open a named producer again"):
            await producer.send(b"refused", key=b"7")
        await producer.send(b"no key")
        async with db.rows.producer("only") as reopened:
            await reopened.send(b"key", key=b"7")
        assert sorted(one.payload for one in await stored(db)) == [b"key", b"no key"]


@pytest.mark.parametrize("key", [b"7", None])
@on_virtual_time
async def test_a_transaction_with_keys_cannot_commit_beyond_a_cut(key):
    async def across_a_growth():
        async with producer.transaction() as transaction:
            await transaction.send(b"x", key=key)
            await db.client.alter_channel("rows", partitions=2)
            await asyncio.sleep(1)

    async with deaf_handle(1) as (db, _), db.rows.producer() as producer:
        if key is None:
            await across_a_growth()
        else:
            with pytest.raises(InvalidRequest, match="grown to 2"):
                await across_a_growth()
        await producer.send(b"later", key=b"7")
        assert len(await stored(db)) == (2 if key is None else 1)


@on_virtual_time
async def test_a_large_message_is_not_written_to_the_old_partition():
    key = moving((2, 3), (1, 2))
    async with deaf_handle(2) as (db, deaf), deaf.producer() as producer:
        await db.client.alter_channel("rows", partitions=3)
        with pytest.raises(InvalidRequest, match="grown to 3"):
            await producer.send(bytes(5 << 20), key=key)
        # The leader refuses its abort too, which is no failure of a message.
        await producer.flush()
        assert await stored(db) == []


@on_virtual_time
async def test_the_leader_refuses_a_key_that_partition_of_divided_by_an_old_number():
    key = moving((2, 3), (1, 2))
    async with (
        deaf_handle(2) as (db, deaf),
        deaf.partition(deaf.partition_of(key)).producer() as producer,
    ):
        await db.client.alter_channel("rows", partitions=3)
        with pytest.raises(InvalidRequest, match="grown to 3"):
            await producer.send(b"x", key=key)
        assert await stored(db) == []


async def _write(producer, keys, is_over, rng):
    """Send or submit rising values of these keys until the end, and return how many of each."""
    value, submits = 0, rng.random() < 0.5
    while not is_over.is_set():
        for key in keys:
            text = b"%s=%d" % (key, value)
            if not submits:
                await producer.send(text, key=key)
                continue
            try:
                producer.submit(text, key=key)
            except Overloaded:
                await producer.ready()
                producer.submit(text, key=key)
        value += 1
        await asyncio.sleep(rng.choice([0.001, 0.01, 0.3]))
    return {key.decode(): [*range(value)] for key in keys}


@pytest.mark.parametrize("seed", seeds(2, slow=2))
def test_all_readers_find_each_keys_order_through_growths_and_kills(seed):
    rng = random.Random(seed)

    async def grow_and_kill(cluster, count):
        growing = asyncio.create_task(cluster.client.alter_channel("rows", partitions=count))
        await asyncio.sleep(rng.uniform(0, 0.05))
        cluster.kill(rng.choice(sorted(cluster.machines)))
        await asyncio.sleep(rng.uniform(0, 2))
        await cluster.grow()
        await growing

    async def scenario(cluster):
        await cluster.grow()
        rows = await cluster.client.create_channel("rows", partitions=rng.choice([1, 2]))
        theirs, is_over = await (await cluster.connect()).open_channel("rows"), asyncio.Event()
        async with (
            rows.replica((state := Rows()).apply) as replica,
            rows.subscribe("s") as subscription,
            theirs.producer(queue_max_bytes=rng.choice([None, 2_000])) as producer,
        ):
            writers = [
                asyncio.create_task(_write(producer, KEYS[at::4], is_over, rng)) for at in range(4)
            ]
            for count in (3, 5):
                await asyncio.sleep(0.5)
                await grow_and_kill(cluster, count)
            is_over.set()
            expected = {
                key: one for done in await asyncio.gather(*writers) for key, one in done.items()
            }
            await producer.flush()
            await replica.catch_up()
            assert by_key(state.seen) == expected
            assert by_key(await texts_of(subscription, subscription.ack)) == expected
            assert by_key(await texts_of(rows.consume())) == expected

    run_cluster(scenario, seed=seed)
