"""A producer's name fences within its channel, whichever channels share a log."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest
from tests.unit.streaming.client.test_shared import a_town
from tests.unit.streaming.client.test_storms import CLIENT, NAMES
from tests.unit.streaming.test_colon_names import read, service

from woodpecker.errors import Fenced
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.write.session import ProducerSession
from woodpecker.streaming.core import features
from woodpecker.streaming.requests import DescribeTransaction
from woodpecker.testing.virtual import on_virtual_time


async def neighbours(client):
    one, other = await client.create_channel("one"), await client.create_channel("other")
    assert one.pchannel == other.pchannel
    return one, other


async def open_producer(channel, *, is_old=False):
    """Open the producer "billing". An old client does not say for which channel."""
    if not is_old:
        return await channel.producer("billing").open()
    attach = ProducerSession.attach
    with patch.object(ProducerSession, "attach", lambda self: replace(attach(self), vcid=0)):
        return await channel.producer("billing").open()


@pytest.mark.parametrize("is_old", [False, True])
@on_virtual_time
async def test_a_name_does_not_fence_the_producer_of_another_channel(is_old):
    async with service("o*") as (ann, _, _):
        one, other = await neighbours(ann)
        first = await open_producer(one, is_old=is_old)
        async with first.transaction() as transaction:
            await transaction.send(b"a")
            await first.flush()
            await (await open_producer(other)).send(b"b")
        assert (await read(one), await read(other)) == ([b"a"], [b"b"])


@pytest.mark.parametrize("is_first_old", [False, True])
@pytest.mark.parametrize("is_second_old", [False, True])
@on_virtual_time
async def test_old_and_new_clients_fence_each_other_in_one_channel(is_first_old, is_second_old):
    async with service("o*") as (ann, _, _):
        channel = await ann.create_channel("one")
        first = await open_producer(channel, is_old=is_first_old)
        transaction = await first.transaction().__aenter__()
        await transaction.send(b"aborted")
        await first.send(b"a")
        second = await open_producer(channel, is_old=is_second_old)
        request = DescribeTransaction(
            pchannel=channel.pchannel,
            producer=first.session.producer,
            epoch=first.session.epoch,
            txn_number=0,
        )
        assert (await ask_owner(ann.environment, channel.pchannel, request, "")).state == "aborted"
        with pytest.raises(Fenced, match="billing'"):
            await first.send(b"late")
        with pytest.raises(Fenced):
            await transaction.__aexit__(None, None, None)
        await second.send(b"b")
        assert await read(channel) == [b"a", b"b"]


@on_virtual_time
async def test_a_name_keeps_its_old_scope_while_older_members_may_lead(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", 4)
    async with service("o*") as (ann, _, _):
        first, _ = [await open_producer(channel) for channel in await neighbours(ann)]
        with pytest.raises(Fenced):
            await first.send(b"late")


@on_virtual_time
async def test_a_name_fences_across_added_partitions():
    async with service("o*") as (ann, _, _):
        before = await ann.create_channel("one")
        earlier = await open_producer(before)
        after = await ann.alter_channel("one", partitions=2)
        key = b"a"  # of partition 0
        for handle in (after, before):
            later = await open_producer(handle)
            with pytest.raises(Fenced):
                await earlier.send(b"late", key=key)
            await later.send(b"kept", key=key)
            earlier = later
        assert await read(after.partition(0)) == [b"kept"] * 2


@on_virtual_time
async def test_the_longest_name_resumes_and_writes_a_repeated_batch_once():
    async with a_town() as (town, client):
        channel = await client.create_channel("one")
        async with channel.producer("n" * 200) as producer:
            for name in NAMES:
                town.network.hold(name, CLIENT)
            sent = producer.submit(b"a")
            await asyncio.sleep(1)
            assert not sent.done()
            for name in NAMES:
                town.network.snap(CLIENT, name)
                town.network.release(name, CLIENT)
            await sent
        assert await read(channel) == [b"a"]


@on_virtual_time
async def test_a_transaction_is_found_by_the_name_that_the_user_gave():
    async with service("o*") as (ann, _, _):
        one, other = await neighbours(ann)
        epochs = []
        for channel, is_old in ((one, True), (one, False), (other, False), (one, True)):
            producer = await open_producer(channel, is_old=is_old)
            async with producer.transaction() as transaction:
                await transaction.send(b"a")
            epochs.append(producer.session.epoch)
        for epoch in epochs:
            request = DescribeTransaction(
                pchannel=one.pchannel, producer="billing", epoch=epoch, txn_number=0
            )
            assert (await ask_owner(ann._env, one.pchannel, request, "ask")).state == "committed"
