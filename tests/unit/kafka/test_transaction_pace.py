"""Which blocks a transaction's requests reach on a busy log in a distant bucket, on virtual time."""

from __future__ import annotations

import asyncio

import pytest
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.test_transaction_writes import commit, in_one_log
from tests.unit.kafka.txn_kit import a_cluster

from woodpecker.client.writer import pacer_of
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.testing.virtual import on_virtual_time

PUT_MS = 60


async def keep_busy(wire):
    while True:
        wire.send(produce_request("d", batch(b"x")))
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
