"""The server's side of reverting a promotion. ``tests/unit/tools/mirror`` has the command's."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
from tests.unit.streaming.mirror_kit import LEADER_EPOCH, SOURCE, batch
from tests.unit.streaming.test_colon_names import read, send
from tests.unit.streaming.test_mirrors import mirrored, offsets_in

from woodpecker.errors import Conflict, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.streaming.coordinator import mirrors as coordinator
from woodpecker.streaming.coordinator.inheriting import Inheriting
from woodpecker.streaming.core.mirror.source import former_source_of, source_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests.mirror import RevertPartitions
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def promoted():
    """Two partitions in different logs, of which the first has one copied message."""
    async with mirrored(partitions=2, own_log=True) as (client, copier, channel):
        await copier.append(0, 1, batch(0, "x"), complete_ms=5)
        topic = await copier.promote([1, 0])
        assert former_source_of(topic.attributes) == SOURCE
        assert len({one.pchannel for one in await copier.parts()}) == 2
        yield client, copier, channel


async def read_only(copier):
    """Whether the topic's record names a source, and which partitions are mirrors."""
    has_source = source_of((await copier.parts())[0].attributes) is not None
    return has_source, [one.is_mirrored for one in await copier.states()]


def between_the_logs(monkeypatch, action):
    """Run ``action`` once, after the first partition was reverted and before the second is."""
    send_all = coordinator._send

    async def send_in_turn(owners, requests):
        if requests and isinstance(requests[0], RevertPartitions) and not requests[0].dry_run:
            monkeypatch.setattr(coordinator, "_send", send_all)
            await send_all(owners, requests[:1])
            await action()
        await send_all(owners, requests)

    monkeypatch.setattr(coordinator, "_send", send_in_turn)


@on_virtual_time
async def test_copying_resumes_with_what_it_knew_and_can_be_promoted_again():
    async with promoted() as (_, copier, channel):
        await copier.revert(dry_run=True)
        assert await read_only(copier) == (False, [False, False])
        for _ in range(2):
            assert source_of((await copier.revert()).attributes) == SOURCE
        state = (await copier.states())[0]
        assert (state.promoted_at, state.leader_epoch, state.complete_ms) == (-1, LEADER_EPOCH, 5)
        with pytest.raises(InvalidRequest, match="read-only mirror"):
            await send(channel.partition(1))
        await copier.append(1, 2, batch(1, "x"))
        await copier.promote([2, 0])
        await send(channel.partition(0), b"2")
        assert await offsets_in(channel) == [0, 1, 2]
        with pytest.raises(Conflict, match="written to after its promotion"):
            await copier.revert()
        assert await read_only(copier) == (False, [False, False])


@on_virtual_time
async def test_an_open_transaction_prevents_it_until_it_is_aborted():
    async with promoted() as (_, copier, channel), channel.partition(1).producer() as producer:
        with suppress(KeyError):
            async with producer.transaction() as transaction:
                await transaction.send(b"x")
                await producer.flush()
                with pytest.raises(Conflict, match="a transaction is open"):
                    await copier.revert()
                raise KeyError
        await copier.revert()


@pytest.mark.deep
@on_virtual_time
async def test_a_racing_producer_is_either_refused_or_keeps_the_whole_topic_writable():
    outcomes = set()
    for turns in range(0, 300, 60):
        async with promoted() as (_, copier, channel), channel.partition(1).producer() as producer:
            await producer.ready()
            topic = (await copier.parts())[0]
            reverting = asyncio.ensure_future(copier.mirrors.revert(topic, SOURCE))
            await asyncio.sleep(turns / 5000)
            try:
                await producer.send(b"0")
            except InvalidRequest:
                await reverting
                assert await read_only(copier) == (True, [True, True])
            else:
                with pytest.raises(Conflict):
                    await reverting
                assert await read_only(copier) == (False, [False, False])
            outcomes.add(len(await read(channel.partition(1))))
    assert outcomes == {0, 1}


@on_virtual_time
async def test_a_write_between_two_logs_makes_the_first_writable_again(monkeypatch):
    async with promoted() as (_, copier, channel):
        between_the_logs(monkeypatch, lambda: send(channel.partition(1), b"0"))
        with pytest.raises(Conflict):
            await copier.revert()
        await send(channel.partition(0), b"1")
        assert sorted(await offsets_in(channel)) == [0, 0, 1]


@pytest.mark.parametrize("goes_back", [True, False])
@on_virtual_time
async def test_a_half_reverted_topic_is_repaired_in_either_direction(monkeypatch, goes_back):
    async def fail():
        raise Refused(Refusal(kind=ErrorCode.CORRUPT, message="the coordinator gets no further"))

    async with promoted() as (_, copier, _):
        between_the_logs(monkeypatch, fail)
        with pytest.raises(WoodpeckerError, match="no further"):
            await copier.revert()
        assert await read_only(copier) == (False, [True, False])
        await (copier.revert() if goes_back else copier.promote([1, 0]))
        assert await read_only(copier) == (goes_back, [goes_back] * 2)


@on_virtual_time
async def test_added_partitions_follow_their_topic_even_if_the_growth_was_interrupted(monkeypatch):
    async def fail(*_):
        raise Unavailable("the store is down")

    async with promoted() as (client, copier, _):
        outdated = (await copier.parts())[0]
        await client.alter_channel("orders", partitions=3)
        with pytest.raises(Conflict, match="has 3 partitions"):
            await copier.mirrors.revert(outdated, SOURCE)
        with monkeypatch.context() as patched:
            patched.setattr(Inheriting, "prepare", fail)
            with pytest.raises(Unavailable):
                await client.alter_channel("orders", partitions=4)
        await copier.revert()
        await client.alter_channel("orders", partitions=4)
        assert await read_only(copier) == (True, [True] * 4)


@on_virtual_time
async def test_it_cannot_become_the_mirror_of_another_topic():
    async with promoted() as (_, copier, _):
        with pytest.raises(InvalidRequest, match="was not copied from"):
            await copier.mirrors.revert((await copier.parts())[0], replace(SOURCE, topic_id="new"))
