"""Finds partitions by topic name and index."""

from collections.abc import Callable
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.kafka.backend.appender import BatchAppender
from woodpecker.kafka.backend.backfill import count_older
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core import records, refusals
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs, epochs_of
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.requests import Channel

SPARE_KNOWN = 1_000
# After a move, a client still has many requests on their way to the old leader. A lookup
# for each of them would hold up the other requests of its connection.
MOVED_FRESH_MS = 500.0


class _Led:
    """Holds the appender and the open partitions of one leader, and closes them when it ends."""

    def __init__(self, leader: PchannelLeader, on_end: Callable[[_Led], None]) -> None:
        self.leader = leader
        self.producing = BatchAppender(leader)
        self.log = LogState(leader)
        self.partitions: dict[int, LedPartition] = {}
        leader.starts.watchers.append(self._follow_start)
        self._scope = Scope(leader.runtime)
        self._scope.loop(partial(self._watch, on_end), f"Kafka's readers of {leader.name}")
        self._older = self._scope.loop(
            partial(count_older, leader), f"older offsets of {leader.name}"
        )
        self._older.add_done_callback(lambda _: self.log.note_change())

    def _follow_start(self, vcid: int) -> None:
        if (partition := self.partitions.get(vcid)) is not None:
            partition.follow_start()

    async def _watch(self, on_end: Callable[[_Led], None]) -> None:
        await self.leader.ended.wait()
        self._older.cancel()
        self.leader.starts.watchers.remove(self._follow_start)
        for partition in self.partitions.values():
            partition.close()
        on_end(self)


@dataclass(frozen=True, slots=True)
class _Known:
    vcid: int
    pchannel: str  # the holder at the time of the lookup
    epochs: LeaderEpochs
    read_ms: float


class LedPartitions:
    """Opens and caches the partitions that this node leads, on one event loop.

    Attributes:
        current: The open partitions, by topic and index. It is always the same mapping. A partition
            leaves it as soon as it moves or is deleted, or its settings or quotas change, and
            ``open`` puts it back.
        slowed: The logs that throttle some partitions without a quota. It is always the same
            collection.
    """

    def __init__(self, node: StreamingNode, settings: BrokerSettings = DEFAULTS) -> None:
        self._max_bytes = settings.batch_max_bytes
        self._node = node
        self._catalog = node.catalog
        self._known: dict[tuple[str, int], _Known] = {}
        self._most_known = SPARE_KNOWN
        self._led: dict[str, _Led] = {}
        # It is emptied whenever a partition may have ceased to be current.
        self.current: dict[tuple[str, int], LedPartition] = {}
        self.slowed = node.quotas.slowed
        node.authorizer.watch(self._forget_open)

    @property
    def borrowed_bytes(self) -> int:
        """How many more bytes than usual the logs keep in flight, to fill the link to a bucket.

        The process's memory budget has granted them, so connections may hold as much more.
        """
        return sum(led.leader.borrowed_bytes for led in self._led.values())

    @property
    def writes_objects(self) -> bool:
        """Whether any of the logs is in mode ``object``, which needs many bytes in flight."""
        return any(led.leader.writes_objects for led in self._led.values())

    async def open(self, topic: str, index: int) -> LedPartition:
        """Return the partition if this member leads it. A known one is returned without waiting.

        Raises:
            KafkaRefusal: NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE, or UNKNOWN_TOPIC_OR_PARTITION if
                the stored metadata has no such partition.
        """
        if (partition := self.current.get((topic, index))) is not None:
            return partition
        try:
            partition = await self._reopen(topic, index)
        except refusals.Refused as error:
            raise refused(error.refusal) from error
        except WoodpeckerError as error:
            raise refused_by(error) from error
        partition.find_quotas()
        if partition.is_current:
            self.current[topic, index] = partition
        return partition

    def _forget_open(self) -> None:
        self.current.clear()

    def _forget_ended(self, led: _Led) -> None:
        if self._led.get(led.leader.name) is led:
            del self._led[led.leader.name]

    async def _reopen(self, topic: str, index: int) -> LedPartition:
        known = self._known.get((topic, index))
        if known is not None and (found := self._find(known)) is not None and found.is_configured:
            return found
        if known is None or self._may_be_outdated(known):
            known = await self._look_up(topic, index)
        partition = self._find(known) or await self._open_partition(known)
        await self._configure(partition, topic, index, self._led[known.pchannel].leader)
        # A repair may have made the record again, with another epoch than the one that is known here.
        newest = self._catalog.copy.channels.get(records.partition_name(topic, index))
        if newest is not None and newest.vcid == known.vcid:
            partition.set_epochs(epochs_of(newest))
        return partition

    def leader_of(self, topic: str, index: int) -> PchannelLeader:
        """Return the leader of a partition that was just opened. Raises: refusals.Refused: MOVED."""
        known = self._known.get((topic, index))
        return self._node.leader_of("" if known is None else known.pchannel)

    async def _look_up(self, topic: str, index: int) -> _Known:
        found = await self.channel(topic, index, self._is_served)
        self._forget_deleted()
        known = _Known(
            found.vcid, self._holder(found), epochs_of(found), self._node.runtime.monotonic_ms()
        )
        self._known[topic, index] = known
        return known

    def _forget_deleted(self) -> None:
        """Drop the partitions that are gone, whenever the number of known ones has doubled."""
        if len(self._known) >= self._most_known:
            self._known = {
                key: known for key, known in self._known.items() if self._is_served(known)
            }
            self._most_known = 2 * len(self._known) + SPARE_KNOWN
            for led in self._led.values():
                is_there = led.leader.sequenced.has_partition
                for vcid in [index for index in led.partitions if not is_there(index)]:
                    led.partitions.pop(vcid).close()

    def _holder(self, channel: Channel | _Known) -> str:
        """Return the partition's log. That is exact whenever this node leads the partition."""
        return self._node.holders.of(channel.pchannel, channel.vcid)

    def _is_served(self, channel: Channel | _Known) -> bool:
        try:
            return self._node.leader_of(self._holder(channel)).sequenced.has_partition(channel.vcid)
        except refusals.Refused:
            return False

    def _may_be_outdated(self, known: _Known) -> bool:
        """Return whether to look the partition up again, because it was split off or may be deleted.

        A vcid is never reused, so a channel that exists here is still the same.
        """
        if self._holder(known) != known.pchannel:
            return True
        try:
            return not self._node.leader_of(known.pchannel).sequenced.has_partition(known.vcid)
        except refusals.Refused:
            return self._node.runtime.monotonic_ms() - known.read_ms >= MOVED_FRESH_MS

    async def _configure(
        self, partition: LedPartition, topic: str, index: int, leader: PchannelLeader
    ) -> None:
        """Give a partition the settings of its topic.

        Raises: KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION. Unavailable.
        """
        settings = leader.topic_settings
        # Counting first means that a change during the lookup leads to another one.
        announced = settings.announced.get(partition.vcid, 0)
        found = await settings.of(partition.vcid, records.partition_name(topic, index), topic)
        if found is None or found.state != records.Life.ACTIVE:
            raise _unknown(topic, index)
        partition.configure(found, announced)

    def _find(self, known: _Known) -> LedPartition | None:
        """Return the partition if it is open and still served here, without waiting."""
        led = self._led.get(known.pchannel)
        if led is None or led.leader.refusal is not None:
            return None
        if not led.leader.sequenced.has_partition(known.vcid):
            deleted = led.partitions.pop(known.vcid, None)
            if deleted is not None:
                deleted.close()
            return None
        return led.partitions.get(known.vcid)

    async def channel(
        self, topic: str, index: int, is_current: Callable[[Channel], bool]
    ) -> Channel:
        """Return the channel of a partition, as ``NodeCatalog.find`` does.

        Raises:
            KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION or INVALID_TOPIC_EXCEPTION.
        """
        name = records.partition_name(topic, index)
        try:
            check_name(name, "channel")
        except InvalidRequest as error:
            raise KafkaRefusal(Error.INVALID_TOPIC_EXCEPTION, str(error)) from error
        found = await self._catalog.find(name, is_current)
        # An unrelated channel may be named like a partition. It must not be served, because
        # permissions were checked for the topic.
        if found is None or (index != 0 and found.topic != topic):
            raise _unknown(topic, index)
        return found

    async def _open_partition(self, known: _Known) -> LedPartition:
        """Open the partition under the current leader of its pchannel.

        Raises:
            refusals.Refused: MOVED, or LATER if the log does not know the channel.
        """
        leader = self._node.leader_of(known.pchannel)
        if not leader.sequenced.has_partition(known.vcid):
            await leader.prove()
            text = f"channel {known.vcid} is not served here now: try again"
            raise refusals.Refused(Refusal(kind=refusals.ErrorCode.LATER, message=text))
        led = self._led.get(known.pchannel)
        if led is None or led.leader is not leader:
            led = self._led[known.pchannel] = _Led(leader, self._forget_ended)
            leader.on_change.append(self._forget_open)
        if known.vcid not in led.partitions:
            led.partitions[known.vcid] = LedPartition(
                leader, known.vcid, led.producing, led.log, known.epochs, self._max_bytes
            )
        return led.partitions[known.vcid]


def _unknown(topic: str, index: int) -> KafkaRefusal:
    text = f"there is no partition {index} of topic {topic!r}"
    return KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, text)
