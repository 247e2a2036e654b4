"""The questions that the mirror asks of the source cluster. None of them changes anything there."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.kafka.admin.cluster import error_name
from woodpecker.kafka.admin.routing import Router, metadata_request
from woodpecker.kafka.api.configs import TOPIC
from woodpecker.kafka.topics.topic_ids import FOREIGN, vcid_in
from woodpecker.kafka.wire import groups_api, records_api, topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import READ_COMMITTED
from woodpecker.kafka.wire.tables import NO_UUID
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import (
    HAS_BROADCAST_KEYS,
    IS_FINISHED,
    SAVED_REPLICAS,
    UNFINISHED_SUBSCRIPTIONS,
)
from woodpecker.tools.mirror.core.facts import ReaderFacts
from woodpecker.tools.mirror.core.settings import CopiedSettings, copied_settings

FETCH_WAIT_MS = 200
# Waiting for this much keeps a trickle of messages from causing a write for each of them.
FETCH_MIN_BYTES = 64 << 10
# A Fetch that a quota leaves empty is repeated for this long, with pauses of at most the second time.
THROTTLED_MS, THROTTLE_PAUSE_MS = 120_000, 10_000
DENIED = (
    Error.TOPIC_AUTHORIZATION_FAILED,
    Error.GROUP_AUTHORIZATION_FAILED,
    Error.CLUSTER_AUTHORIZATION_FAILED,
)


class GroupDenied(InvalidRequest):
    """Reports a group that the source lists, but that the user may not describe.

    Kafka lists all groups to a user who may describe the cluster.
    """


class SourcePartition(NamedTuple):
    """A partition under one of its leaders, which is -1 while it has none."""

    topic: str
    number: int
    leader: int
    leader_epoch: int

    def __str__(self) -> str:
        return f"{self.topic}:{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceTopic:
    """A topic of the source. Its ``id`` also names the cluster."""

    name: str
    id: str
    partitions: Sequence[SourcePartition]
    replication_factor: int

    @property
    def is_woodpeckers(self) -> bool:
        """Whether its id shows that the source is a Woodpecker."""
        cluster, _, topic_id = self.id.rpartition("/")
        return vcid_in(cluster, bytes.fromhex(topic_id)) != FOREIGN


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceGroup:
    """A group of the source. Its ``state`` is empty before Kafka 2.6."""

    name: str
    coordinator: int
    state: str
    is_share_group: bool
    subscribes: bool


class Source:
    """Asks each question once.

    Methods raise Unavailable if it is worth asking again after ``topics``, and InvalidRequest if
    a permission is missing. If that permission is for a single group, the error is GroupDenied.

    Attributes:
        user: The name under which the mirror logs in, if it is known.
    """

    def __init__(
        self, servers: str, router: Router, user: str = "", runtime: Runtime | None = None
    ) -> None:
        self.servers = servers
        self.router = router
        self.user = user
        self._runtime = runtime or SystemRuntime()

    # --- topics ---

    async def topics(self) -> dict[str, SourceTopic]:
        """Return the topics that the user may see, without Kafka's internal ones."""
        try:
            answer = await self.router.metadata()
        except Unavailable as error:
            if self.router.brokers or not isinstance(
                error.__cause__, EOFError | ConnectionResetError
            ):
                raise
            # Kafka's protocol has no error for this. The broker just closes the connection.
            raise Unavailable(
                f"{error}; check that this is a Kafka port and, for TLS or a login, check --client-config"
            ) from error
        topics = (_topic_of(answer, topic) for topic in answer.topics if not topic.is_internal)
        return {topic.name: topic for topic in sorted(topics, key=lambda topic: topic.name)}

    async def ids_at(self, leader: int, names: Sequence[str]) -> dict[str, str]:
        """Return the ids that these topics have now, according to one broker."""
        answer = await self.router.ask(leader, metadata_request(names), may_wait=True)
        return {
            topic.name: _id_of(answer, topic) for topic in answer.topics if not topic.error_code
        }

    async def settings(self, name: str) -> CopiedSettings:
        """Return the settings that the copy of a topic should have."""
        asked = topics_api.AskedResource(resource_type=TOPIC, resource_name=name)
        answer = await self.router.ask_any(topics_api.DescribeConfigsRequest(resources=[asked]))
        require(answer.results[0].error_code, f"describe the settings of {name}")
        return copied_settings(answer.results[0].configs)

    async def native_readers(self, name: str) -> ReaderFacts:
        """Return a topic's replicas and subscriptions. Kafka ignores keys that it does not know."""
        keys = [SAVED_REPLICAS, UNFINISHED_SUBSCRIPTIONS, HAS_BROADCAST_KEYS, IS_FINISHED]
        values = await self._values(name, keys)
        replicas = json.loads(values.get(SAVED_REPLICAS) or "[]")
        return ReaderFacts(
            saved_there=[(replica, partition) for replica, partition in replicas],
            unfinished=int(values.get(UNFINISHED_SUBSCRIPTIONS) or 0),
            has_broadcast_keys=values.get(HAS_BROADCAST_KEYS) == "true",
            is_finished=values.get(IS_FINISHED) == "true",
        )

    async def is_finished(self, topic: SourceTopic) -> bool:
        """Return whether a topic takes no more messages, which only a Woodpecker's can."""
        if not topic.is_woodpeckers or len(topic.partitions) != 1:
            return False
        return (await self._values(topic.name, [IS_FINISHED])).get(IS_FINISHED) == "true"

    async def _values(self, name: str, keys: list[str]) -> dict[str, str | None]:
        asked = topics_api.AskedResource(
            resource_type=TOPIC, resource_name=name, configuration_keys=keys
        )
        answer = await self.router.ask_any(topics_api.DescribeConfigsRequest(resources=[asked]))
        require(answer.results[0].error_code, f"describe the readers of {name}")
        return {setting.name: setting.value for setting in answer.results[0].configs}

    # --- partitions that have one leader ---

    async def offsets(
        self, partitions: Sequence[SourcePartition], time: int, *, committed: bool = False
    ) -> list[int]:
        """Return each partition's offset for ListOffsets' ``EARLIEST`` or ``LATEST``."""
        topics = [
            records_api.ListOffsetsTopic(
                name=name,
                partitions=[
                    records_api.ListOffsetsPartition(
                        partition_index=partition.number,
                        current_leader_epoch=partition.leader_epoch,
                        timestamp=time,
                    )
                    for partition in own
                ],
            )
            for name, own in _by_topic(partitions)
        ]
        request = records_api.ListOffsetsRequest(topics=topics, isolation_level=int(committed))
        found = {}
        for topic in (await self.router.ask(_leader_of(partitions), request)).topics:
            for partition in topic.partitions:
                require(
                    partition.error_code,
                    f"list the offsets of {topic.name}:{partition.partition_index}",
                )
                found[topic.name, partition.partition_index] = partition.offset
        return [found[partition.topic, partition.number] for partition in partitions]

    async def epoch_ends(self, epochs: Mapping[SourcePartition, int]) -> list[tuple[int, int]]:
        """Return ``Comparison.epoch_end`` for each of these leader epochs."""
        topics = [
            records_api.LeaderEpochTopic(
                topic=name,
                partitions=[
                    records_api.LeaderEpochPartition(
                        partition=partition.number,
                        current_leader_epoch=partition.leader_epoch,
                        leader_epoch=epochs[partition],
                    )
                    for partition in own
                ],
            )
            for name, own in _by_topic(partition for partition in epochs if epochs[partition] >= 0)
        ]
        request, found = records_api.LeaderEpochRequest(replica_id=-1, topics=topics), {}
        for topic in (await self.router.ask(_leader_of(epochs), request)).topics if topics else ():
            for partition in topic.partitions:
                require(
                    partition.error_code,
                    f"check the history of {topic.topic}:{partition.partition}",
                )
                found[topic.topic, partition.partition] = (
                    partition.leader_epoch,
                    partition.end_offset,
                )
        return [found.get((partition.topic, partition.number), (-1, -1)) for partition in epochs]

    async def fetch(
        self,
        offsets: Mapping[SourcePartition, int],
        max_bytes: int,
        *,
        wait_ms: int = FETCH_WAIT_MS,
    ) -> dict[SourcePartition, records_api.FetchPartitionResponse]:
        """Fetch with ``read_committed``. The first partitions may fill the whole response.

        A response that is empty because of a quota says nothing about the partitions, so this
        waits for the broker's throttle time and asks again.

        Args:
            wait_ms: How long the broker may wait for messages, on top of the request's timeout.
                Kafka 3.6 and 3.7 also give up a read from tiered storage after this time.
        """
        topics = [
            records_api.FetchTopic(
                topic=name,
                partitions=[
                    records_api.FetchPartition(
                        partition=partition.number,
                        current_leader_epoch=partition.leader_epoch,
                        fetch_offset=offsets[partition],
                        partition_max_bytes=max_bytes,
                    )
                    for partition in own
                ],
            )
            for name, own in _by_topic(offsets)
        ]
        request = records_api.FetchRequest(
            max_wait_ms=wait_ms,
            min_bytes=min(FETCH_MIN_BYTES, max_bytes),
            max_bytes=max_bytes,
            isolation_level=READ_COMMITTED,
            topics=topics,
        )
        until_ms = self._runtime.monotonic_ms() + THROTTLED_MS
        while True:
            answer = await self.router.ask(_leader_of(offsets), request, may_wait=True)
            if not _is_throttled(answer) or self._runtime.monotonic_ms() >= until_ms:
                break
            await self._runtime.sleep_ms(min(answer.throttle_time_ms, THROTTLE_PAUSE_MS))
        require(answer.error_code, "fetch")
        asked = {(partition.topic, partition.number): partition for partition in offsets}
        return {
            asked[topic.topic, partition.partition_index]: partition
            for topic in answer.responses
            for partition in topic.partitions
        }

    # --- groups ---

    async def groups(self) -> list[SourceGroup]:
        """Return the groups that the user may see."""

        async def ask(broker: int) -> list[SourceGroup]:
            answer = await self.router.ask(broker, groups_api.ListGroupsRequest())
            require(answer.error_code, "list its groups")
            return [
                SourceGroup(
                    name=group.group_id,
                    coordinator=broker,
                    state=group.group_state,
                    is_share_group=group.protocol_type == "share",
                    subscribes=group.protocol_type == "consumer",
                )
                for group in answer.groups
            ]

        found = {
            group.name: group
            for own in await together(ask, list(self.router.brokers))
            for group in own
        }
        return [found[name] for name in sorted(found)]

    async def committed(self, group: SourceGroup) -> dict[tuple[str, int], Committed]:
        """Return a group's offsets, without their leader epochs, which mean nothing here."""
        # Version 8 moved the group into a list, and each version encodes only its own fields.
        request = groups_api.OffsetFetchRequest(
            group_id=group.name, groups=[groups_api.OffsetFetchGroup(group_id=group.name)]
        )
        answer = await self.router.ask(group.coordinator, request)
        (answer,) = answer.groups or [answer]
        found = {
            (topic.name, partition.partition_index): partition
            for topic in answer.topics
            for partition in topic.partitions
        }
        for part in (answer, *found.values()):
            if part.error_code not in (Error.UNSTABLE_OFFSET_COMMIT, Error.GROUP_ID_NOT_FOUND):
                require(part.error_code, f"return the offsets of group {group.name}")
        return {
            key: Committed(
                offset=partition.committed_offset,
                metadata=partition.metadata or "",
                leader_epoch=-1,
            )
            for key, partition in found.items()
            if partition.committed_offset >= 0
        }

    async def has_members(self, group: SourceGroup) -> bool:
        """Return whether consumers of the group are still connected to the source."""
        if group.state:
            return group.state not in ("Empty", "Dead")
        request = groups_api.DescribeGroupsRequest(groups=[group.name])
        (found,) = (await self.router.ask(group.coordinator, request)).groups
        require(found.error_code, f"describe group {group.name}")
        return bool(found.members)


def error_of(code: int, action: str) -> WoodpeckerError:
    """Turn an error code of the source into InvalidRequest, GroupDenied or Unavailable."""
    text = f"the source did not {action}: {error_name(code)}"
    if code in DENIED:
        kind = GroupDenied if code == Error.GROUP_AUTHORIZATION_FAILED else InvalidRequest
        return kind(
            f"{text}; `woodpecker docs mirror-sources` lists the permissions that its user needs"
        )
    return Unavailable(text)


def require(code: int, action: str) -> None:
    """Raise the error for this code, unless it means success."""
    if code:
        raise error_of(code, action)


def grouped[T](
    partitions: Iterable[SourcePartition], key: Callable[[SourcePartition], T]
) -> dict[T, list[SourcePartition]]:
    """Group partitions by a key, and keep their order."""
    found = defaultdict[T, list[SourcePartition]](list)
    for partition in partitions:
        found[key(partition)].append(partition)
    return found


def _by_topic(partitions: Iterable[SourcePartition]) -> Iterable[tuple[str, list[SourcePartition]]]:
    return grouped(partitions, lambda partition: partition.topic).items()


def _is_throttled(answer: records_api.FetchResponse) -> bool:
    partitions = (partition for topic in answer.responses for partition in topic.partitions)
    return (
        answer.throttle_time_ms > 0
        and not answer.error_code
        and not any(partition.error_code or any(partition.records) for partition in partitions)
    )


def _leader_of(partitions: Iterable[SourcePartition]) -> int:
    first = next(iter(partitions))
    if first.leader < 0:
        raise Unavailable(f"{first} has no leader in the source")
    return first.leader


def _id_of(answer: topics_api.MetadataResponse, topic: topics_api.MetadataTopicResponse) -> str:
    return f"{answer.cluster_id}/{'' if topic.topic_id == NO_UUID else topic.topic_id.hex()}"


def _topic_of(
    answer: topics_api.MetadataResponse, topic: topics_api.MetadataTopicResponse
) -> SourceTopic:
    name = topic.name or ""
    return SourceTopic(
        name=name,
        id=_id_of(answer, topic),
        partitions=sorted(
            SourcePartition(
                name, partition.partition_index, partition.leader_id, partition.leader_epoch
            )
            for partition in topic.partitions
        ),
        replication_factor=max(
            [1, *(len(partition.replica_nodes) for partition in topic.partitions)]
        ),
    )
