"""A server's memory stops growing under short-lived topics, groups and transactional ids.

The test counts the items of every container that the server or a lasting client can reach. Limits
and expiry times are scaled down, so that the plateau comes after minutes instead of a week.
"""

import asyncio
import gc
from array import array
from collections import Counter, deque
from functools import partial
from types import FunctionType, ModuleType
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

import pytest
from tests.unit.kafka.service_kit import a_store, produce_request, service_on
from tests.unit.kafka.txn_kit import txn_batch

from woodpecker.kafka.wire import groups_api, records_api, transactions_api
from woodpecker.log.metadata.memory import MemoryRecords
from woodpecker.log.storage.memory import MemoryBucket
from woodpecker.streaming.core.batch_meta import TableLimits
from woodpecker.testing.virtual import on_virtual_time

MINUTE_US = 60_000_000
SCALED_DOWN = {
    "kafka.api.produce.PERMITTED_MAX_COUNT": 4,
    "kafka.backend.groups.EXPIRE_MS": 60_000,
    "kafka.backend.groups.MISSING_KEPT_MS": 60_000,
    "kafka.backend.lookup.SPARE_KNOWN": 4,
    "kafka.backend.topic_names.SPARE_NAMES": 4,
    "kafka.backend.topics.SPARE_DESCRIPTIONS": 4,
    "kafka.connection.connection_order.KEPT_MAX": 4,
    "kafka.connection.produce_calls.ENVELOPES_MAX_COUNT": 4,
    "kafka.group_coordinator.coordinator.SWEEP_COUNT": 4,
    "log.integrity.staleness.REMEMBERED_LOGS": 4,
    "log.segments.object.tail.KEPT_BYTES": 2_000,
    "streaming.auth.authorizer._KNOWN_DECISIONS": 4,
    "streaming.core.channels.catalog.SPARE_CHANGES": 4,
    "streaming.core.groups.records.KEPT_US": 10 * MINUTE_US,
    "streaming.core.read.marks.LAST_BATCHES": 4,
    "streaming.core.tables.channels.MOST_DELETED": 4,
    "streaming.core.txn.coordinator.KEPT_US": MINUTE_US,
    "streaming.metadata.catalog.SAVE_AFTER_CHANGES": 4,
    "streaming.node.leader.TableLimits": partial(TableLimits, session_forget_us=MINUTE_US),
}
CONTAINERS = (dict, set, frozenset, list, tuple, deque, array)
# The size of these depends on when the garbage collector last ran.
WEAK = (WeakKeyDictionary, WeakSet, WeakValueDictionary)
NOT_COUNTED = (type, ModuleType, FunctionType, *WEAK, MemoryBucket, MemoryRecords)
JOBS = 40


def census(root):
    """Count the items of containers, by the class and attribute that holds them."""
    counts, seen, todo = Counter(), {id(root), id(asyncio.get_running_loop())}, deque([("", root)])
    while todo:
        label, value = todo.popleft()
        if isinstance(value, CONTAINERS):
            counts[label] += len(value)
        kind, fields = type(value), getattr(value, "__dict__", {})
        if kind.__module__.startswith("woodpecker"):
            label = kind.__name__
        named = [(f"{label}.{name}", one) for name, one in fields.items()]
        unnamed = [(label, one) for one in gc.get_referents(value) if one is not fields]
        for name, one in named + unnamed:
            if id(one) not in seen and not isinstance(one, NOT_COUNTED):
                seen.add(id(one))
                todo.append((name, one))
    return counts


async def write_in_a_transaction(wire, name):
    request = records_api.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=9_000)
    found = await wire.ask(request)
    producer, epoch = found.producer_id, found.producer_epoch
    await wire.ask(
        transactions_api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=producer,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=[transactions_api.AddedTopic(name=name, partitions=[0])],
        )
    )
    request = produce_request(name, txn_batch(producer, epoch, 0, b"kafka"))
    request.transactional_id = name
    await wire.ask(request)
    request = transactions_api.EndTxnRequest(
        transactional_id=name, producer_id=producer, producer_epoch=epoch, committed=True
    )
    assert not (await wire.ask(request)).error_code


async def commit(wire, group, topic):
    offsets = [groups_api.CommittedPartition(partition_index=0, committed_offset=1)]
    topics = [groups_api.CommittedTopic(name=topic, partitions=offsets)]
    response = await wire.ask(groups_api.OffsetCommitRequest(group_id=group, topics=topics))
    assert not response.topics[0].partitions[0].error_code


async def consume_as_a_group(wire, name):
    protocols = [groups_api.Protocol(name="range", metadata=b"")]
    request = groups_api.JoinGroupRequest(
        group_id=name,
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        member_id="",
        protocol_type="consumer",
        protocols=protocols,
    )
    await commit(wire, name, name)
    assert not (await wire.ask(request, 2)).error_code
    # The second fetch is at the end of the partition, where the server caches its response.
    for offset in (0, 2):
        asked = records_api.FetchPartition(
            partition=0, fetch_offset=offset, partition_max_bytes=999
        )
        topics = [records_api.FetchTopic(topic=name, partitions=[asked])]
        response = await wire.ask(
            records_api.FetchRequest(max_wait_ms=1, min_bytes=1, topics=topics)
        )
        assert not response.responses[0].partitions[0].error_code


async def run_a_job(service, wire, name):
    await wire.create(name)
    await write_in_a_transaction(wire, name)
    await consume_as_a_group(wire, name)
    await commit(wire, "lasting", name)
    channel = await service.native.open_channel(name)
    async with channel.producer() as producer:
        await producer.send(b"native")
    for options in ({}, {"shared": True}):
        async with channel.subscribe(f"s{len(options)}", start="earliest", **options) as messages:
            assert (await anext(messages)).payload == b"kafka"
    await asyncio.sleep(20)
    await service.native.delete_channel(name)


@pytest.mark.slow
@on_virtual_time
async def test_no_container_grows_with_the_number_of_finished_jobs(monkeypatch):
    for name, value in SCALED_DOWN.items():
        monkeypatch.setattr(f"woodpecker.{name}", value)
    async with a_store() as store, service_on(store) as service:
        wire, counts = service.connect(), []
        await wire.create("lasting")
        await commit(wire, "lasting", "lasting")
        for number in range(3 * JOBS):
            await run_a_job(service, wire, f"job-{number}")
            if number % 5 == 0:
                await store.run_background()
                counts.append(census(service))
        third = len(counts) // 3
        earlier, later = counts[third:-third], counts[-third:]
        # Caches fill and empty again, so the lowest count of each period is compared.
        growth = {
            label: min(one[label] for one in later) - min(one[label] for one in earlier)
            for label in counts[-1]
        }
        growing = [f"{label}: {items}" for label, items in growth.items() if items >= JOBS // 2]
        assert not growing, "\n".join(growing)
        (owner,) = service.node.owners.values()
        offsets = dict(owner.serving.sequencer.fold.groups["lasting"].offsets)
        assert service.catalog.channels["lasting"].vcid in offsets
