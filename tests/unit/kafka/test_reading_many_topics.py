"""Consumers and tools need far fewer round trips to a distant bucket than there are topics."""

import asyncio
from contextlib import contextmanager

import pytest
from tests.unit.kafka.service_kit import batch, service_on
from tests.unit.kafka.test_group_admin import admin_of, join_as_consumer

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.kafka.wire import records_api as api
from woodpecker.streaming.codec.kafka_records import unpack
from woodpecker.streaming.node.read import slices

TRIP_MS = 25
NAMES = [f"t{number:03}" for number in range(120)]


def value_of(name):
    return name.encode() * int(name[1:])


def on_archived_topics(work):
    """Run ``work(bucket, service)`` once each topic has one message in the archive."""

    async def whole(bucket):
        async with bucket.connect(background=False) as store, service_on(store) as service:
            await service.native.create_channels(NAMES)
            await asyncio.gather(*(service.connect().produce(n, batch(value_of(n))) for n in NAMES))
            await asyncio.sleep(200)
            folds = [one.serving.sequencer.fold for one in service.node.owners.values()]
            assert sum(len(fold.archives) for fold in folds) == len(NAMES)
            await work(bucket, service)

    run_model(whole, Distance(put_ms=TRIP_MS, get_ms=TRIP_MS))


@contextmanager
def in_few_trips(service):
    began_ms = service.runtime.monotonic_ms()
    yield
    assert (service.runtime.monotonic_ms() - began_ms) / TRIP_MS < len(NAMES) / 3


@pytest.mark.deep
def test_a_consumer_checks_its_positions_in_all_topics_together():
    async def work(_, service):
        epoch = (await service.context.partitions.open(NAMES[0], 0)).leader_epoch
        asked = [api.LeaderEpochPartition(partition=0, leader_epoch=epoch)]
        topics = [api.LeaderEpochTopic(topic=n, partitions=asked) for n in ["missing", *NAMES]]
        with in_few_trips(service):
            answer = await service.connect().ask(api.LeaderEpochRequest(topics=topics))
        ends = [(one.topic, one.partitions[0].end_offset) for one in answer.topics]
        assert ends == [("missing", -1)] + [(name, 1) for name in NAMES]

    on_archived_topics(work)


@pytest.mark.deep
def test_records_of_all_topics_are_deleted_together():
    async def work(_, service):
        asked = [api.DeleteRecordsPartition(partition_index=0, offset=1)]
        topics = [api.DeleteRecordsTopic(name=name, partitions=asked) for name in NAMES]
        request = api.DeleteRecordsRequest(topics=topics, timeout_ms=30_000)
        with in_few_trips(service):
            answer = await service.connect().ask(request)
        assert [one.partitions[0].low_watermark for one in answer.topics] == [1] * len(NAMES)

    on_archived_topics(work)


@pytest.mark.deep
def test_the_lag_of_a_group_is_found_in_all_topics_together():
    async def work(_, service):
        await join_as_consumer(service.connect(), "g", NAMES)
        with in_few_trips(service):
            found = (await admin_of(service).describe("g")).partitions
        assert [(one.topic, one.messages) for one in found] == [(name, 1) for name in NAMES]
        assert all(one.seconds for one in found)

    on_archived_topics(work)


@pytest.mark.deep
def test_tiny_slices_of_many_topics_share_their_requests(monkeypatch):
    monkeypatch.setattr(slices, "MANY_CHANNELS", 4)
    monkeypatch.setattr(slices, "PAGE_BYTES", 4 << 10)

    async def work(bucket, service):
        client, before, values = service.connect(), bucket.traffic(), {}
        asked = [api.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)]
        while unread := [name for name in NAMES if name not in values]:
            topics = [api.FetchTopic(topic=name, partitions=asked) for name in unread]
            request = api.FetchRequest(max_wait_ms=500, min_bytes=1, topics=topics)
            for topic in (await client.ask(request)).responses:
                assert not topic.partitions[0].error_code
                if data := b"".join(topic.partitions[0].records):
                    (values[topic.topic],) = [record.value for record in unpack(data)]
        assert values == {name: value_of(name) for name in NAMES}
        assert (bucket.traffic() - before).requests["get"] < len(NAMES) / 3

    on_archived_topics(work)
