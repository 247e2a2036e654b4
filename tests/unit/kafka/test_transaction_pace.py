"""Which blocks a transaction's requests reach on a busy log in a distant bucket, on virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.test_transaction_writes import commit, in_one_log
from tests.unit.kafka.txn_kit import a_cluster, a_producer, state_of

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.log.rules.block_delay import BlockDelay
from woodpecker.log.write.writer import pacer_of
from woodpecker.testing.virtual import on_virtual_time

PUT_MS = 60


async def keep_busy(wire, topic="d"):
    while True:
        wire.send(produce_request(topic, batch(b"x")))
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(("get_ms", "blocks"), [(25, 4), (55, 5)])
@on_virtual_time
async def test_the_proof_of_a_claim_costs_a_block_only_if_it_is_slow(get_ms, blocks):
    async with a_cluster() as cluster:
        producer, broker = await in_one_log(cluster), cluster.brokers["n3"]
        pacer, site = pacer_of(broker.leader("p3").writer), broker.site
        site.on_objects.delay_ms, site.on_metadata.delay_ms = PUT_MS, get_ms
        neighbour = asyncio.create_task(keep_busy(broker.connect()))
        # The smoothed time of a PUT has to rise first.
        await asyncio.sleep(3)
        counts = []
        for offset in range(5):
            before = pacer.blocks
            await commit(producer, "c", b"1", offset)
            counts.append(pacer.blocks - before)
        await cancel_and_wait(neighbour)
        site.on_objects.delay_ms = site.on_metadata.delay_ms = 0
        assert counts[2:] == [blocks] * 3


@asynccontextmanager
async def busy_logs(cluster):
    """Keep all logs busy in a distant bucket, and yield their leaders."""
    leaders, neighbours = [], []
    for number, broker in enumerate(cluster.brokers.values()):
        await cluster.create(f"busy{number}", f"p{number}")
        leaders.append(broker.leader(f"p{number}"))
    for number, broker in enumerate(cluster.brokers.values()):
        # Equal times would keep the logs in step, and every write would meet the same phase.
        broker.site.on_objects.delay_ms = PUT_MS + number
        neighbours.append(asyncio.create_task(keep_busy(broker.connect(), f"busy{number}")))
    await asyncio.sleep(1)
    yield leaders
    await cancel_and_wait(*neighbours)
    for broker in cluster.brokers.values():
        broker.site.on_objects.delay_ms = 0


@pytest.fixture
def hurried(monkeypatch):
    """The times at which logs have hurried a block."""
    times, note = [], BlockDelay.hurried
    monkeypatch.setattr(BlockDelay, "hurried", lambda hold, ms: (times.append(ms), note(hold, ms)))
    return times


@pytest.mark.deep
@on_virtual_time
async def test_each_write_of_a_transaction_across_busy_logs_waits_for_one_put(hurried):
    async with a_cluster() as cluster:
        producer, now_ms = await a_producer(cluster), cluster.runtime.monotonic_ms
        await commit(producer, "a", b"0", 0)
        async with busy_logs(cluster):
            for offset in range(1, 5):
                begun_ms = now_ms()
                await commit(producer, "a", b"%d" % offset, offset)
                # They are the opening, the batch, the offsets, the decision and the markers.
                assert (now_ms() - begun_ms) // PUT_MS == 5
        assert hurried
        assert await state_of(cluster) == ([b"%d" % number for number in range(5)], [], 4)


@pytest.mark.deep
@pytest.mark.parametrize("reason", ["one log", "spacing"])
@on_virtual_time
async def test_nothing_is_hurried_within_one_log_or_while_puts_are_saved(reason, hurried):
    async with a_cluster() as cluster:
        is_spaced = reason == "spacing"
        producer = await (a_producer if is_spaced else in_one_log)(cluster)
        async with busy_logs(cluster) as leaders:
            for leader in leaders if is_spaced else ():
                pacer_of(leader.writer).space(100)
            for offset in range(2):
                await commit(producer, "a" if is_spaced else "c", b"1", offset)
        assert not hurried


def test_a_log_hurries_eight_blocks_a_second_and_only_those_that_would_wait_long():
    slow, fast, count = BlockDelay(), BlockDelay(), 0
    slow.acknowledged(0, batches=1, took_ms=PUT_MS, in_flight=0)
    fast.acknowledged(0, batches=1, took_ms=5, in_flight=0)
    assert not fast.may_hurry(1, in_flight=1)
    assert slow.may_hurry(1, in_flight=0)
    assert [slow.may_hurry(50, in_flight=n) for n in range(3)] == [False, True, False]
    for now_ms in range(60_000, 70_000):
        if slow.may_hurry(now_ms, in_flight=1):
            slow.hurried(now_ms)
            count += 1
    assert count == 10 * 8 + 4
