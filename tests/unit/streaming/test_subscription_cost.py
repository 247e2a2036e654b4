"""Subscribers add few requests to the bucket, and none while their channel is idle."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest
from tests.kit.loads.subscribers import SubscribedLoad, subscribed_cost

from woodpecker.bench.distant.members import three_members
from woodpecker.bench.distant.model import ModelBucket, run_model
from woodpecker.streaming.settings import DEFAULTS


@pytest.mark.deep
@pytest.mark.parametrize("channels", [1, 10])
def test_subscribers_add_at_most_a_quarter_to_the_bill(channels: int) -> None:
    load = SubscribedLoad(channels=channels, subscribers=10, seconds=15)
    cost = run_model(partial(subscribed_cost, load=load))
    assert cost <= 1.25 * run_model(partial(subscribed_cost, load=replace(load, subscribers=0)))


@pytest.mark.deep
def test_an_acknowledgement_is_stored_without_other_writes_and_then_the_log_is_idle() -> None:
    async def work(bucket: ModelBucket) -> None:
        async with three_members(bucket, DEFAULTS) as client, bucket.connect() as store:
            channel = await client.create_channel("orders")
            logs = [await store.open_log(name) for name in await store.list_logs()]
            async with channel.producer() as producer:
                await producer.send(b"a")
            async with channel.subscribe("audit") as audit, channel.subscribe("mailer") as mailer:
                for subscription in (audit, mailer):
                    await subscription.ack(await anext(subscription))
                    assert subscription.lag == 0
                await asyncio.sleep(2.5)
                assert (await channel.lag("mailer")).messages == 0
                await asyncio.sleep(40)
                ends = [await log.tail() for log in logs]
                await asyncio.sleep(70)
                assert [await log.tail() for log in logs] == ends

    run_model(work)
