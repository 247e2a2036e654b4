"""Writes transactional batches and markers straight into a leader's log, without a coordinator."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, patch

from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.streaming.core.batch_meta import TxnRecords
from woodpecker.streaming.core.txn.participant import marker_for


class Transactions:
    """The transactions of any number of producers in one channel."""

    def __init__(self, leader, vcid):
        self.leader, self.vcid = leader, vcid

    async def write(self, producer, *values, time_ms=1_000):
        fold, data = self.leader.sequencer.fold, batch(*values, time_ms=time_ms)
        txn, session = (
            fold.open_txns.of(self.vcid, producer),
            fold.kafka_sessions.of(self.vcid, producer),
        )
        body = TxnRecords(
            count=len(values), size_bytes=len(data), newest_ms=time_ms, producer=producer, epoch=0,
            sequence=session.results[-1].next_sequence if session else 0,
            transactional_id=f"id-{producer}", number=txn.number if txn else fold.last_tick,
        )  # fmt: skip
        meta = self.leader.sequencer.write_entry(body, vcid=self.vcid, payload=data)
        await self.leader.written(meta)
        return meta

    def sequence_marker(self, producer, is_commit):
        fold = self.leader.sequencer.fold
        number = fold.open_txns.of(self.vcid, producer).number
        marker = marker_for(fold, self.vcid, producer, number, is_commit=is_commit)
        return self.leader.sequencer.write_entry(marker, vcid=self.vcid)

    async def commit(self, producer):
        await self.leader.written(self.sequence_marker(producer, True))

    async def abort(self, producer):
        await self.leader.written(self.sequence_marker(producer, False))


async def transactions_in(service, topic="t"):
    channel = await service.native.open_channel(topic)
    return Transactions(service.node.leader_of(channel.pchannel), channel.vcid)


@asynccontextmanager
async def a_topic():
    """Yields a service with the topic "t", a Kafka client, the topic's channel and its transactions."""
    # No coordinator knows these transactions, so the node would abort them as hanging.
    with patch("woodpecker.streaming.node.txn.service.abort_hanging", AsyncMock()):
        async with a_service() as service:
            client = service.connect()
            await client.create("t")
            channel = await service.native.open_channel("t")
            yield service, client, channel, await transactions_in(service)


async def payloads(items):
    async with items:
        return [message.payload async for message in items]


async def is_waiting(task, seconds=3):
    await asyncio.sleep(seconds)
    return not task.done()
