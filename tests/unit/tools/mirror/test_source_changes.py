"""A mirror whose source removes tombstones, loses messages or changes its leaders."""

import asyncio
from contextlib import AsyncExitStack, nullcontext

import pytest
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on
from tests.unit.kafka.txn_kit import a_cluster
from tests.unit.tools.backup.kit import back_up, restored
from tests.unit.tools.mirror.kit import (
    Pair,
    a_pair,
    fill_again,
    messages_of,
    without_ids_and_epochs,
)

from woodpecker.errors import Conflict, Unavailable
from woodpecker.kafka.wire.records_api import FetchRequest
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror import copier, pipeline


def compacted(kept_s):
    return {
        "cleanup.policy": "compact",
        "delete.retention.ms": str(kept_s * 1000),
        "max.compaction.lag.ms": "1000",
    }


async def until_removed(pair, offset):
    for _ in range(180):
        if offset not in await messages_of(pair.source, "t"):
            return
        await asyncio.sleep(5)
    raise AssertionError("the source did not compact the topic")


def other_key(value, key=b"other"):
    return pack([Record(0, 1_000, key, value)], base_offset=0)


@pytest.mark.deep
@on_virtual_time
async def test_a_restart_while_lagging_does_not_hide_a_lost_tombstone(monkeypatch):
    async def only_the_next_batch(request):
        if isinstance(request, FetchRequest) and request.topics[0].partitions[0].fetch_offset > 1:
            raise Unavailable("the source is slow")

    monkeypatch.setattr(pipeline, "FETCH_BYTES", 1_000)
    async with a_pair(compacted(20)) as pair:
        await pair.there.produce("t", batch(b"value"))
        await pair.copy()
        await pair.there.produce("t", other_key(bytes(1_000)))
        await pair.there.produce("t", batch(None, None))
        await pair.there.produce("t", other_key(b"last", key=b"third"))
        await until_removed(pair, 3)
        pair.before_request = only_the_next_batch
        async with pair.running():
            assert list(await pair.messages("t")) == [0, 1]
        del pair.before_request
        for attempt in (pair.copy, pair.promote):
            with pytest.raises(Conflict, match="tombstones"):
                await attempt()


@pytest.mark.deep
@on_virtual_time
async def test_a_tombstone_that_was_fetched_but_never_written_counts_as_lost(monkeypatch):
    async def refuse(_):
        raise Unavailable("the bucket is down")

    monkeypatch.setattr(copier, "RETRY_MS", 4_000)
    async with a_pair(compacted(20)) as pair:
        await pair.there.produce("t", batch(b"value"))
        async with pair.running() as running:
            pair.mirrors.append = refuse
            await pair.there.produce("t", batch(None))
            await pair.there.produce("t", other_key(b"last"))
            await until_removed(pair, 1)
            del pair.mirrors.append
            with pytest.raises(Conflict, match="tombstones"):
                await asyncio.wait_for(running.task, 40)


@pytest.mark.deep
@pytest.mark.parametrize("once", first_in_ci(1, [False, True]))
@on_virtual_time
async def test_an_idle_topic_costs_few_writes_and_no_alarm_after_a_restart(monkeypatch, once):
    monkeypatch.setattr(pipeline, "EMPTY_PAUSE_MS", 5_000)
    async with a_pair(compacted(300)) as pair:
        await pair.there.produce("t", batch(b"0"))
        await pair.copy()
        append, calls = pair.mirrors.append, []
        pair.mirrors.append = lambda ranges: calls.append(ranges) or append(ranges)
        async with nullcontext() if once else pair.running():
            await asyncio.sleep(310)
        if once:
            await pair.copy()
        assert len(calls) <= 6
        await pair.there.produce("t", batch(b"1", b"2"))
        await until_removed(pair, 1)
        await pair.copy()
        assert [one.ends for one in await pair.promote()] == [[3]]


@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_a_restored_source_stops_the_copy_even_after_it_has_grown_again(tmp_path):
    async with a_store() as store, a_service() as target, AsyncExitStack() as stack:
        async with service_on(store) as source:
            pair, there = Pair({"localhost": source}, target), source.connect()
            for name in ("grown", "short", "whole"):
                await there.create(name)
                await there.produce(name, batch(b"kept"))
            await back_up(store, tmp_path)
            for name in ("grown", "short"):
                await there.produce(name, batch(b"lost"))
            await pair.copy()
            running = await stack.enter_async_context(pair.running())
            pair.brokers.clear()
        async with restored(store, tmp_path) as copy, service_on(copy) as source, stack:
            for name in ("grown", "whole"):
                await source.connect().produce(name, batch(b"new", b"new"))
            pair.brokers["localhost"] = source
            await asyncio.sleep(8)
            assert sorted(running.progress.stopped) == ["grown", "short"]
            for attempt in (pair.copy, pair.promote):
                with pytest.raises(Conflict, match=r"grown: .*truncated"):
                    await attempt()
        assert await pair.messages("grown") == {0: b"kept", 1: b"lost"}
        assert await pair.messages("whole") == {0: b"kept", 1: b"new", 2: b"new"}


@on_virtual_time
async def test_a_leader_that_moves_between_brokers_is_followed_and_is_no_truncation():
    async with a_cluster() as source, a_service() as target:
        pair, sent = Pair(source.brokers, target), {}
        async with pair.running():
            for offset, name in enumerate(("n1", "n2", "n0", "n1")):
                await source.move("p1", name)
                sent[offset] = name.encode()
                await source.brokers[name].connect().produce("a", batch(sent[offset]))
                await asyncio.sleep(2)
                assert await pair.messages("a") == sent
        await source.move("p1", "n3")
        assert [one.ends for one in await pair.promote()] == [[4], [0]]
        assert not any("stopped" in one for one in pair.warnings)


@on_virtual_time
async def test_an_old_source_that_was_filled_again_is_not_appended_to_the_copy(monkeypatch):
    without_ids_and_epochs(monkeypatch)
    async with a_pair() as pair:
        await pair.there.create("t")
        await pair.there.produce("t", batch(b"a", b"b"))
        await pair.copy()
        await pair.there.produce("t", batch(b"c"))
        await pair.copy()
        await fill_again(pair, b"x", b"y", b"z")
        await pair.there.produce("t", batch(b"more"))
        with pytest.raises(Conflict, match="has lost messages below offset 3"):
            await pair.copy()
