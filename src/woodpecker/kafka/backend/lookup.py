"""Finds partitions by topic name and index. Implements ``kafka.ports.Partitions``."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.kafka.backend.appender import BatchAppender
from woodpecker.kafka.backend.backfill import count_older
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.ports import KafkaRefusal
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core import records, refusals
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.service import StreamingNode

MOST_KNOWN = 100_000
LOOKED_UP_AT_ONCE = 32
# After a move, a client still has many requests on their way to the old leader. Reading the store
# for each of them would hold up the other requests of its connection.
MOVED_FRESH_MS = 500.0


class _Led:
    """Holds the appender and the open partitions of one leader, and closes them when it ends."""

    def __init__(self, leader: PchannelLeader) -> None:
        self.leader = leader
        self.producing = BatchAppender(leader)
        self.log = LogState(leader)
        self.partitions: dict[int, LedPartition] = {}
        # Each topic's record is kept with the tail seq at which it was read.
        self.topics: dict[str, tuple[VchannelRecord, int]] = {}
        leader.runtime.spawn(self._watch(), f"Kafka's readers of {leader.name}")
        self._older = leader.runtime.spawn(count_older(leader), f"older offsets of {leader.name}")
        self._older.add_done_callback(lambda _: self.log.note_change())

    async def _watch(self) -> None:
        await self.leader.ended.wait()
        self._older.cancel()
        for partition in self.partitions.values():
            partition.close()


@dataclass(frozen=True, slots=True)
class _Known:
    vcid: int
    pchannel: str
    epoch: int
    read_ms: float


class LedPartitions:
    """Opens and caches the partitions that this node leads, on one event loop."""

    def __init__(self, node: StreamingNode, store: StreamRecords) -> None:
        self._node = node
        self._records = store
        self._known: dict[tuple[str, int], _Known] = {}
        self._led: dict[str, _Led] = {}

    @property
    def borrowed_bytes(self) -> int:
        """The memory that the logs of the open partitions have borrowed for their windows."""
        return sum(led.leader.borrowed_bytes for led in self._led.values())

    async def open(self, topic: str, index: int) -> LedPartition:
        """Return the partition if this node leads it. Raises: KafkaRefusal."""
        known = self._known.get((topic, index))
        if known is not None:
            found = self._find(known)
            if found is not None and found.is_configured:
                return found
        try:
            if known is None or self._may_be_outdated(known):
                is_new = known is None
                known = await self._look_up(topic, index)
                if is_new:
                    await self._look_up_others(topic, known.pchannel)
            partition = self._find(known) or await self._open_partition(known)
            await self._configure(partition, topic, self._led[known.pchannel])
            return partition
        except refusals.Refused as error:
            raise refused(error.refusal) from error
        except WoodpeckerError as error:
            raise refused_by(error) from error

    def leader_of(self, topic: str, index: int) -> PchannelLeader:
        """Return the leader of a partition that was just opened. Raises: refusals.Refused: MOVED."""
        known = self._known.get((topic, index))
        return self._node.leader_of("" if known is None else known.pchannel)

    async def _look_up(self, topic: str, index: int) -> _Known:
        record = await self.record(topic, index)
        if len(self._known) >= MOST_KNOWN:
            self._known.clear()
        known = _Known(
            record.vcid, record.pchannel, record.epoch, self._node.runtime.monotonic_ms()
        )
        self._known[topic, index] = known
        return known

    async def _look_up_others(self, topic: str, pchannel: str) -> None:
        """Look up more partitions of a topic at once, if another one is already open.

        A client opens its partitions one after the other, and each read of a bucket takes long.
        """

        async def attempt(index: int) -> None:
            # The request for that partition will meet the error again, and report it.
            with suppress(KafkaRefusal, WoodpeckerError):
                await self._look_up(topic, index)

        led = self._led.get(pchannel)
        if led is not None and topic in led.topics:
            indexes = range(led.topics[topic][0].partitions)
            unknown = (index for index in indexes if (topic, index) not in self._known)
            await asyncio.gather(*map(attempt, islice(unknown, LOOKED_UP_AT_ONCE)))

    def _may_be_outdated(self, known: _Known) -> bool:
        """Return whether to read the partition's record again, because it may have been deleted.

        A vcid is never reused, so a channel that exists here is still the same.
        """
        try:
            return not _is_there(self._node.leader_of(known.pchannel), known.vcid)
        except refusals.Refused:
            return self._node.runtime.monotonic_ms() - known.read_ms >= MOVED_FRESH_MS

    async def _configure(self, partition: LedPartition, topic: str, led: _Led) -> None:
        """Give a partition the settings of its topic.

        Raises: KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION. Unavailable.
        """
        fold = led.leader.sequencer.fold
        # Counting first means that a change during the read leads to another read.
        announced = led.leader.reconfigured.get(partition.vcid, 0)
        record, read_at = led.topics.get(topic, (None, 0))
        # Partitions share one read, unless it may be older than the partition or its last change.
        if record is None or announced or read_at <= fold.vchannels[partition.vcid].seq:
            read_at = fold.next_seq
            record = await self.record(topic, 0)
            if len(led.topics) >= MOST_KNOWN:
                led.topics.clear()
            led.topics[topic] = record, read_at
        partition.configure(record, announced)

    def _find(self, known: _Known) -> LedPartition | None:
        """Return the partition if it is open and still served here, without waiting."""
        led = self._led.get(known.pchannel)
        if led is None or led.leader.refusal is not None:
            return None
        if not _is_there(led.leader, known.vcid):
            deleted = led.partitions.pop(known.vcid, None)
            if deleted is not None:
                deleted.close()
            return None
        return led.partitions.get(known.vcid)

    async def record(self, topic: str, index: int) -> VchannelRecord:
        """Load the partition's channel record from the store, bypassing all caches.

        Raises:
            KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION or INVALID_TOPIC_EXCEPTION.
        """
        name = records.partition_name(topic, index)
        try:
            key = VCHANNELS.key(name)
        except InvalidRequest as error:
            raise KafkaRefusal(Error.INVALID_TOPIC_EXCEPTION, str(error)) from error
        record = (await self._records.load(key)).record
        # An unrelated channel may be named like a partition. It must not be served, because
        # permissions were checked for the topic.
        is_other = record is not None and index != 0 and record.topic != topic
        if record is None or record.state is not records.Life.ACTIVE or is_other:
            text = f"there is no partition {index} of topic {topic!r}"
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, text)
        return record

    async def _open_partition(self, known: _Known) -> LedPartition:
        """Open the partition under the current leader of its pchannel.

        Raises:
            refusals.Refused: MOVED, or LATER if the log does not know the channel or does not count
                offsets yet.
        """
        leader = self._node.leader_of(known.pchannel)
        if leader.sequencer.fold.counted_from < 0:
            await leader.follow_level()
        if not _is_there(leader, known.vcid):
            await leader.prove()
            text = f"channel {known.vcid} is not served here now: try again"
            raise refusals.Refused(Refusal(kind=refusals.ErrorCode.LATER, message=text))
        led = self._led.get(known.pchannel)
        if led is None or led.leader is not leader:
            led = self._led[known.pchannel] = _Led(leader)
        if known.vcid not in led.partitions:
            led.partitions[known.vcid] = LedPartition(
                leader, known.vcid, led.producing, led.log, known.epoch
            )
        return led.partitions[known.vcid]


def _is_there(leader: PchannelLeader, vcid: int) -> bool:
    fold = leader.sequencer.fold
    return vcid in fold.vchannels and vcid in fold.offsets
