"""The requests to a bucket do not grow with the number of topics."""

import asyncio
from functools import partial

import pytest
from tests.kit.loads.topics import partition_costs, requests_against_one_topic

from woodpecker.bench.distant.kafka import service_on
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.topics import topic_names
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import scheduler
from woodpecker.streaming.node.upkeep.checkpoints import load_checkpoint


@pytest.mark.deep
def test_a_new_producer_on_many_topics_costs_about_as_much_as_on_one():
    assert run_model(partial(requests_against_one_topic, topics=200)) > 0.5


def test_creating_many_topics_leaves_a_successor_few_blocks_to_read(monkeypatch):
    monkeypatch.setattr(scheduler, "UNSAVED_CHANNELS", 8)

    async def unsaved_channels(bucket):
        async with service_on(bucket) as service, bucket.connect(background=False) as store:
            await service.native.create_channels(topic_names(40))
            await asyncio.sleep(5)
            records = StreamRecords(store.environment.catalog.store, bucket.runtime)
            fold = await load_checkpoint(records, await store.open_log("stream.p0"), bucket.runtime)
            return set(topic_names(40)) - {one.name for one in fold.vchannels.values()}

    assert len(run_model(unsaved_channels)) < 8


@pytest.mark.slow
def test_idle_members_ask_no_more_with_ten_times_the_partitions():
    few, many = (run_model(partial(partition_costs, topics=topics)) for topics in (1, 10))
    assert 0 < many.idle_requests_s < 1.1 * few.idle_requests_s
