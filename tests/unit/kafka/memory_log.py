"""The broker's ports in memory: one node, nothing durable. For tests of the protocol alone."""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import dataclass, field
from typing import Any

from woodpecker.kafka.context import BrokerAddress
from woodpecker.kafka.outcomes import BatchOutcome
from woodpecker.kafka.ports import (
    BatchRules,
    Fetched,
    KafkaRefusal,
    PartitionInfo,
    StoredBatch,
    TimedOffset,
    Topic,
)
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.kafka_records import read_head, unpack
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs
from woodpecker.streaming.core.groups.records import Group, committed, forgotten, rebalanced
from woodpecker.streaming.core.tables.consumer_groups import ConsumerGroupTable
from woodpecker.streaming.core.tables.groups import GroupTable

NODE = "node-1"


@dataclass(eq=False)
class MemoryPartition:
    vcid: int
    leader_epoch: int = 1
    epochs: LeaderEpochs = field(default_factory=LeaderEpochs)
    batches: list[StoredBatch] = field(default_factory=list)
    start: int = 0
    restored_end: int = 0
    rules: BatchRules = field(default_factory=BatchRules)
    bells: list[Any] = field(default_factory=list)
    results: dict[Any, int] = field(default_factory=dict)
    is_stalled: bool = False
    accounts: tuple[Any, ...] = ()

    @property
    def log(self):
        return self

    def check_ownership(self):
        pass

    def revision(self):
        return self.start, self.leader_epoch

    @property
    def end(self):
        last = self.batches[-1] if self.batches else None
        return 0 if last is None else last.base_offset + last.count

    def produce(self, batch, connection):
        key = (batch.producer_id, batch.producer_epoch, batch.sequence)
        if batch.producer_id < 0 or key not in self.results:
            self.results[key] = self.end
            self.batches.append(
                StoredBatch(
                    base_offset=self.end,
                    leader_epoch=self.leader_epoch,
                    count=batch.count,
                    data=batch.data,
                )
            )
        asyncio.get_running_loop().call_soon(connection.notify)
        for bell in list(self.bells):
            bell()
        return BatchOutcome(connection, is_done=True, offset=self.results[key])

    def check_order(self, head, connection):
        pass

    def read_rates(self):
        return ()

    def is_over_quota(self):
        return False

    def fetch_newest(self, offset, committed):
        return None

    async def fetch(self, offset, max_bytes, wait_ms, pace=None, committed=False):
        if not self.start <= offset <= self.end:
            raise KafkaRefusal(Error.OFFSET_OUT_OF_RANGE, f"offset {offset}")
        found: list[StoredBatch] = []
        size = 0
        for batch in self.batches:
            if batch.base_offset + batch.count <= offset:
                continue
            if found and size + len(batch.data) > max_bytes:
                break
            found.append(batch)
            size += len(batch.data)
        return Fetched(batches=found, start=self.start, end=self.end)

    def count_delivered(self, messages, size_bytes):
        pass

    def watch(self, on_more):
        self.bells.append(on_more)
        return lambda: self.bells.remove(on_more)

    async def start_offset(self):
        return self.start

    def end_of_epoch(self, leader_epoch):
        return None

    async def end_offset(self, committed=False):
        return self.end

    async def find_time(self, time_ms, committed=False):
        for batch in self.batches:
            if read_head(batch.data).newest_ms < time_ms:
                continue
            for record in unpack(batch.data):
                if record.time_ms >= time_ms:
                    return TimedOffset(
                        offset=batch.base_offset + record.offset_delta,
                        time_ms=record.time_ms,
                        leader_epoch=1,
                    )
        return None

    async def delete_records(self, before):
        if before > self.end:
            raise KafkaRefusal(Error.OFFSET_OUT_OF_RANGE, "beyond the end")
        self.start = self.end if before < 0 else max(before, self.start)
        return self.start


class MemoryLog:
    """Topics, Partitions, Groups, GroupLog and Brokers in one."""

    cluster_id = "memory"
    borrowed_bytes = 0
    writes_objects = True

    def __init__(self):
        self.by_name = {}
        self.settings = {}
        self.current = {}
        self.slowed = ()
        self.groups = GroupTable()
        self.consumer_groups = ConsumerGroupTable()
        self.share_groups = {}
        self.vcids = itertools.count(1)
        self.address = ("", 0)
        self.tick = 0

    # --- Brokers ---

    is_alive = True

    async def answers(self, node):
        return self.is_alive

    async def all(self, listener):
        host, port = self.address
        return [BrokerAddress(number=1, node=NODE, host=host, port=port)]

    # --- Topics ---

    def _topic(self, name):
        infos = tuple(
            PartitionInfo(index=index, vcid=one.vcid, leader=NODE, leader_epoch=1)
            for index, one in enumerate(self.by_name[name])
        )
        return Topic(name=name, partitions=infos, settings=self.settings[name])

    async def list(self, *, confirm=False):
        return [self._topic(name) for name in sorted(self.by_name)]

    async def find(self, names, *, for_offsets=False):
        return [self._topic(name) for name in names if name in self.by_name]

    async def create(self, name, partitions, settings, replication_factor=1):
        if name in self.by_name:
            raise KafkaRefusal(Error.TOPIC_ALREADY_EXISTS, f"topic {name} exists")
        self.by_name[name] = [MemoryPartition(next(self.vcids)) for _ in range(partitions)]
        self.settings[name] = dict(settings)
        return self._topic(name)

    async def delete(self, name, vcid=0):
        self.current.clear()
        if self.by_name.pop(name, None) is None:
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"no topic {name}")

    async def partition_counts(self, prefix):
        return {name: len(known) for name, known in self.by_name.items() if name.startswith(prefix)}

    async def grow(self, name, partitions):
        known = self.by_name[name]
        known += [MemoryPartition(next(self.vcids)) for _ in range(partitions - len(known))]
        return self._topic(name)

    async def configure(self, name, settings):
        known = self.settings[name] | settings
        self.settings[name] = {key: value for key, value in known.items() if value is not None}
        return self._topic(name)

    # --- Partitions ---

    async def open(self, topic, index):
        if topic not in self.by_name or index >= len(self.by_name[topic]):
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"no partition {index} of {topic}")
        self.current[topic, index] = self.by_name[topic][index]
        return self.by_name[topic][index]

    # --- Groups, and their one log ---

    async def coordinator(self, group):
        return NODE

    async def committed(self, group):
        return dict(self.groups[group].offsets) if group in self.groups else {}

    async def stable(self, group):
        return await self.committed(group)

    async def wait_for_coordinators(self):
        pass

    def log_of(self, group):
        return self

    def watch(self, on_led):
        on_led(self)
        return lambda: None

    async def prove(self):
        pass

    def _now(self):
        self.tick += 1
        return self.tick

    async def allow_commits(self):
        pass

    async def commit(self, group, offsets):
        before = self.groups.get(group, Group())
        self.groups[group] = committed(before, offsets.items(), self._now())

    async def record(self, group, generation):
        self.groups[group] = rebalanced(self.groups.get(group, Group()), generation, self._now())

    async def record_members(self, records):
        for record in records:
            self.consumer_groups.apply(record, self.groups, self._now())

    async def forget(self, group, vcids=None):
        after = forgotten(self.groups[group], tuple(vcids or ()))
        if after is None:
            del self.groups[group]
        else:
            self.groups[group] = after

    async def ended(self):
        await asyncio.Event().wait()
