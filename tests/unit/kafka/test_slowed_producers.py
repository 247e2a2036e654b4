"""A whole service whose archive is slower than its producers, with sizes at a thousandth."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.txn_kit import txn_batch

from woodpecker.errors import Unavailable
from woodpecker.kafka.wire import transactions_api as txn_api
from woodpecker.kafka.wire.records_api import InitProducerIdRequest
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming import standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.archive import slowing
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

VALUE, COPIED_A_SECOND = bytes(8_000), 5


class Load:
    """The topics ``busy`` and ``quiet``, and a link to the archive for five values a second."""

    def __init__(self, service, monkeypatch):
        self.service, self.sent, self.throttled = service, Counter(), set()
        self.is_unreachable = False
        (owner,) = service.node.owners.values()
        self.figures = owner.serving.archive.figures
        link, write = asyncio.Lock(), ArchiveStore.write

        async def write_slowly(store, new, pace):
            if self.is_unreachable:
                raise Unavailable("the bucket is unreachable")
            async with link:
                await asyncio.sleep(new.size_bytes / len(VALUE) / COPIED_A_SECOND)
            await write(store, new, pace)

        monkeypatch.setattr(ArchiveStore, "write", write_slowly)

    async def kafka(self, topic, value, partitions):
        """Ignore ``throttle_time_ms``, and even connect again for each request."""
        wire, index = self.service.connect(), self.sent[topic] % partitions
        answer = await wire.ask(produce_request(topic, batch(value), index=index))
        assert not answer.responses[0].partition_responses[0].error_code
        if answer.throttle_time_ms:
            self.throttled.add(topic)
        wire.close()

    async def run(self, seconds, rate, send=None):
        """Offer values at a rate, and return the rate at which they were accepted."""
        now, before = asyncio.get_running_loop().time, self.sent["busy"]
        until = now() + seconds

        async def offer(topic, rate, send):
            while now() < until:
                await asyncio.gather(send(), asyncio.sleep(1 / rate))
                self.sent[topic] += 1

        await asyncio.gather(
            offer("busy", rate, send or (lambda: self.kafka("busy", VALUE, 2))),
            offer("quiet", 1, lambda: self.kafka("quiet", b"small", 1)),
        )
        assert "quiet" not in self.throttled
        return (self.sent["busy"] - before) / seconds

    async def notices(self):
        state = await ask_coordinator(self.service.native.environment, DescribeCluster(), "ask")
        return " ".join(need.text for need in needs_of(state, []))


@asynccontextmanager
async def a_load(monkeypatch):
    sizes = {"archive_object_bytes": 32 << 10, "archive_slice_bytes": 16 << 10}
    settings = replace(standalone.SETTINGS, pchannels=1, tail_bytes=512 << 10, **sizes)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    monkeypatch.setattr(standalone, "PCHANNELS", 1)
    monkeypatch.setattr(slowing, "LEAST_LOG_BYTES_S", 1 << 10)
    monkeypatch.setattr(slowing, "QUIET_BYTES_S", 32)
    async with a_service() as service:
        await service.connect().create("busy", partitions=2)
        await service.connect().create("quiet")
        yield Load(service, monkeypatch)


@pytest.mark.parametrize("client", first_in_ci(1, ["kafka", "kafka with a quota", "native"]))
@on_virtual_time
async def test_a_flood_settles_at_what_is_archived_and_loses_nothing(monkeypatch, client):
    async with a_load(monkeypatch) as load:
        service = load.service
        if "quota" in client:
            await service.set_quota("busy", bytes_s=1 << 20)
        async with (await service.native.open_channel("busy")).producer() as producer:
            send = (lambda: producer.send(VALUE)) if client == "native" else None
            assert await load.run(60, 10, send) > 9.9
            await load.run(40, 10, send)
            debt_bytes = load.figures.copying.size_bytes
            assert 0.7 * COPIED_A_SECOND < await load.run(60, 10, send) < COPIED_A_SECOND
        assert load.figures.copying.size_bytes < debt_bytes
        assert "Producers of 'busy' are slowed" in await load.notices()
        await asyncio.sleep(120)
        assert "slowed" not in await load.notices()
        assert not service.node.quotas.slowed
        found = [value for index in range(2) for value in await service.values("busy", index)]
        assert found == [VALUE] * load.sent["busy"]


@on_virtual_time
async def test_an_unreachable_archive_slows_nobody_and_catches_up_under_load(monkeypatch):
    async with a_load(monkeypatch) as load:
        load.is_unreachable = True
        await load.run(120, 3)
        assert load.figures.copying.size_bytes > 2_000_000
        load.is_unreachable = False
        await load.run(240, 3)
        assert load.figures.copying.size_bytes < 100_000
        assert not load.throttled


@on_virtual_time
async def test_an_open_transaction_slows_nobody(monkeypatch):
    async with a_load(monkeypatch) as load:
        wire = load.service.connect()
        init = InitProducerIdRequest(transactional_id="t", transaction_timeout_ms=600_000)
        who = await wire.ask(init)
        await wire.ask(
            txn_api.AddPartitionsToTxnRequest(
                v3_and_below_transactional_id="t", v3_and_below_producer_id=who.producer_id,
                v3_and_below_producer_epoch=who.producer_epoch,
                v3_and_below_topics=[txn_api.AddedTopic(name="busy", partitions=[0, 1])],
            )
        )  # fmt: skip
        for index in range(2):
            data = txn_batch(who.producer_id, who.producer_epoch, 0, b"open")
            request = produce_request("busy", data, index=index)
            await wire.ask(replace(request, transactional_id="t"))
        await load.run(120, 10)
        assert load.figures.backlog_bytes > 9_000_000
        assert not load.throttled


@on_virtual_time
async def test_slices_that_cannot_be_merged_slow_nobody(monkeypatch):
    async def find_nothing(*_):
        return {}

    monkeypatch.setattr(ArchiveStore, "read_many", find_nothing)
    async with a_load(monkeypatch) as load:
        await load.run(180, 4)
        assert load.figures.damaged_slices
        assert not load.throttled
