"""Administers consumer groups over Kafka's protocol, so it works with any Kafka broker."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Conflict, Corrupt, InvalidRequest, NotFound, OutOfRange, Unavailable
from woodpecker.kafka.admin.cluster import Address, Admin, error_name
from woodpecker.kafka.groups.share import SHARE
from woodpecker.kafka.groups.subscriptions import CONSUMER, partitions_in, topics_in
from woodpecker.kafka.topics.topic_ids import FOREIGN, vcid_in
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire.consumer_groups_api import ConsumerDescribeRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import (
    CommittedPartition,
    CommittedTopic,
    DeleteGroupsRequest,
    DescribedGroup,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    ListGroupsRequest,
    OffsetCommitRequest,
    OffsetFetchRequest,
)
from woodpecker.kafka.wire.records_api import (
    READ_COMMITTED,
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.codec.kafka_records import CONTROL, OpenBatch, read_head

EARLIEST, LATEST = -2, -1
LOOK_BYTES = 1  # a broker returns one whole batch, however large it is
MOST_LOOKS = 8  # fetches that return only markers, before a lag is reported as it stands
LOOKS_AT_ONCE = 100  # partitions in one fetch
# A broker may leave a partition for the next fetch, so one empty response proves nothing.
MOST_EMPTY_FETCHES = 2
DEAD = "Dead"
NO_COMMIT = -1
OFFSET_FETCH, CONSUMER_GROUP_DESCRIBE, SHARE_GROUP_DESCRIBE = 9, 69, 77  # API keys
TOPIC_IDS_FROM = 10  # a version of Metadata
REQUIRE_STABLE_FROM = 7  # a version of OffsetFetch
NO_TOPIC = (
    Error.UNKNOWN_TOPIC_OR_PARTITION,
    Error.INVALID_TOPIC_EXCEPTION,
    Error.TOPIC_AUTHORIZATION_FAILED,
)
# An id that is not valid for a share group may still be that of a consumer group.
NO_SHARE_GROUP = (Error.GROUP_ID_NOT_FOUND, Error.INVALID_REQUEST, Error.UNSUPPORTED_VERSION)
CENTURY_MS = range(978_307_200_000, 4_102_444_800_000)  # 2001 to 2100

TopicPartition = tuple[str, int]  # topic, partition
Leaders = dict[TopicPartition, Address | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionLag:
    """Describes a group's committed offset and lag in one partition.

    Attributes:
        offset: The committed offset, or -1 if there is none. A share group has its first unfinished
            offset here.
        messages: The number of offsets from the first unread message to the end. It is 0 if only
            markers and aborted messages are left. Without a commit, all messages are unread.
        seconds: The age of that message, or None if there is none or it cannot be read.
    """

    topic: str
    partition: int
    offset: int
    end: int
    messages: int
    seconds: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupFacts:
    """Describes one group. ``state`` is Kafka's name; ``clients`` has "id at host" per member.

    ``assigned`` has the partitions of each member, in the order of ``clients``.
    """

    group: str
    state: str
    type: str
    clients: Sequence[str]
    partitions: Sequence[PartitionLag]
    assigned: Sequence[Sequence[TopicPartition]] = ()

    @property
    def messages(self) -> int:
        """The lag in messages, summed over all partitions."""
        return sum(partition.messages for partition in self.partitions)

    @property
    def seconds(self) -> float | None:
        """The lag in seconds of the partition that is furthest behind."""
        return max(
            (partition.seconds for partition in self.partitions if partition.seconds is not None),
            default=None,
        )


@dataclass(slots=True)
class _Backlog:
    """The unread offsets of one partition. ``seconds`` is the age of its first message."""

    first: int
    end: int
    seconds: float | None = None
    looks_left: int = MOST_LOOKS

    @property
    def needs_look(self) -> bool:
        return self.first < self.end and self.looks_left > 0

    async def look_at(self, data: bytes, now_s: float, budget: WorkBudget) -> None:
        """Learn from the first batch at or after ``first``."""
        head = read_head(data)
        if head.attributes & CONTROL:
            self.first, self.looks_left = head.base_offset + 1, self.looks_left - 1
            return
        self.looks_left = 0
        with suppress(Corrupt):
            for part in OpenBatch(data).scan():
                await budget.spend(part.work)
                for index, time_ms in zip(part.indexes, part.times_ms, strict=True):
                    if (offset := head.base_offset + index) >= self.first:
                        self.first, self.seconds = offset, max(now_s - time_ms / 1000, 0.0)
                        return


class GroupAdmin(Admin):
    """Lists, describes, resets and deletes consumer and share groups. Use it in ``async with``.

    Every method can raise Unavailable.
    """

    async def all(self) -> Sequence[GroupFacts]:
        """Describe all groups, ordered by name."""
        names: set[str] = set()
        for listed in (await self._list(self._brokers, ListGroupsRequest())).values():
            _check(listed.error_code, "all groups")
            names |= {group.group_id for group in listed.groups}
        by_home: dict[Address, list[str]] = defaultdict(list)
        for name in sorted(names):
            by_home[await self._home(name)].append(name)
        described = []
        for home, groups in by_home.items():
            for found in (await self._ask(home, DescribeGroupsRequest(groups=groups))).groups:
                _check(found.error_code, found.group_id)
                # A group may have been deleted since it was listed.
                if found.group_state != DEAD:
                    described.append(await self._facts(home, found))
                elif shared := await self._share_group(home, found.group_id):
                    described.append(await self._share_facts(home, shared))
        return sorted(described, key=lambda facts: facts.group)

    async def exists(self, group: str) -> bool:
        """Return whether the group has members or committed offsets, or is a share group."""
        home = await self._home(group)
        is_dead = (await self._look_at(home, group)).group_state == DEAD
        return not is_dead or await self._share_group(home, group) is not None

    async def describe(self, group: str) -> GroupFacts:
        """Describe one group. Raises: NotFound."""
        home = await self._home(group)
        found = await self._look_at(home, group)
        if found.group_state != DEAD:
            return await self._facts(home, found)
        if shared := await self._share_group(home, group):
            return await self._share_facts(home, shared)
        raise _missing(group)

    async def protocol_of(self, group: str) -> str:
        """Return "classic" or "consumer", as in the clients' setting ``group.protocol``, or "share"."""
        home = await self._home(group)
        if await self._share_group(home, group):
            return SHARE
        if not await self._offers(home, CONSUMER_GROUP_DESCRIBE, 0):
            return "classic"
        (found,) = (await self._ask(home, ConsumerDescribeRequest(group_ids=[group]), 0)).groups
        if found.error_code == Error.GROUP_ID_NOT_FOUND:
            return "classic"
        _check(found.error_code, group)
        return "consumer"

    async def pending(self, group: str) -> set[TopicPartition]:
        """Return the partitions in which an open transaction has offsets for the group."""
        home = await self._home(group)
        if not await self._offers(home, OFFSET_FETCH, REQUIRE_STABLE_FROM):
            return set()
        request = OffsetFetchRequest(group_id=group, topics=None, require_stable=True)
        return {
            (topic.name, partition.partition_index)
            for topic in (await self._ask(home, request, REQUIRE_STABLE_FROM)).topics
            for partition in topic.partitions
            if partition.error_code == Error.UNSTABLE_OFFSET_COMMIT
        }

    async def reset(
        self, group: str, topic: str, time: int | None, offset: int | None, partition: int | None
    ) -> dict[TopicPartition, int]:
        """Move a group to an offset or a time, and return the new offsets by topic and partition.

        ``time`` is in milliseconds, or EARLIEST or LATEST.

        Raises:
            Conflict: The group has members.
            NotFound, OutOfRange: As in ``places``.
        """
        wanted = await self.offsets_at(topic, time, offset, partition)
        if await self._share_group(await self._home(group), group):
            await self._restart(group, topic, wanted)
        else:
            await self._commit(group, topic, wanted)
        return wanted

    async def offsets_at(
        self, topic: str, time: int | None, offset: int | None, partition: int | None = None
    ) -> dict[TopicPartition, int]:
        """Return the offsets that ``reset`` would commit.

        A partition that ends before ``offset`` gets its end.

        Raises:
            NotFound: The topic or partition does not exist.
            OutOfRange: The offset lies beyond the end of every partition.
        """
        leaders = await self._leaders([topic])
        partitions = [
            topic_partition
            for topic_partition in leaders
            if partition in (None, topic_partition[1])
        ]
        if not partitions:
            what = "topic" if partition is None else f"partition {partition} of topic"
            raise NotFound(f"there is no {what} {topic!r}: see `woodpecker channel list`")
        ends = await self._offsets(partitions, LATEST, leaders)
        if offset is None:
            assert time is not None
            found = await self._offsets(partitions, time, leaders)
        elif offset > (end := max(ends.values(), default=0)):
            text = f"offset {offset} is beyond the end of {topic!r}, which is {end}"
            raise OutOfRange(f"{text}: {_instead_of(offset)}", tail=end)
        else:
            begins = await self._offsets(partitions, EARLIEST, leaders)
            found = {
                topic_partition: min(max(offset, begins[topic_partition]), ends[topic_partition])
                for topic_partition in partitions
            }
        return {
            topic_partition: ends[topic_partition] if at < 0 else at
            for topic_partition, at in found.items()
        }

    async def number_of(self, topic: str) -> int:
        """Return the number of a topic's channel. Raises: NotFound."""
        request = MetadataRequest(
            topics=[MetadataTopic(name=topic)], allow_auto_topic_creation=False
        )
        answer = await self._ask(self._brokers[0], request, TOPIC_IDS_FROM)
        (found,) = answer.topics
        if found.error_code not in NO_TOPIC:
            _check(found.error_code, topic)
        if (number := vcid_in(answer.cluster_id or "", found.topic_id)) == FOREIGN:
            raise NotFound(f"there is no channel {topic!r}: see `woodpecker channel list`")
        return number

    async def bounds(self, topic: str) -> dict[int, tuple[int, int]]:
        """Return the first offset and the end offset of each partition of a topic."""
        leaders = await self._leaders([topic])
        firsts = await self._offsets(list(leaders), EARLIEST, leaders)
        ends = await self._offsets(list(leaders), LATEST, leaders)
        return {
            topic_partition[1]: (firsts[topic_partition], ends[topic_partition])
            for topic_partition in leaders
        }

    async def delete(self, group: str) -> None:
        """Delete a group with its offsets. Raises: NotFound, or Conflict if it has members."""
        home = await self._home(group)
        (result,) = (await self._ask(home, DeleteGroupsRequest(groups_names=[group]))).results
        _check(result.error_code, group)

    # --- internals ---

    async def _offers(self, broker: Address, key: int, version: int) -> bool:
        ranges = (await self._ask(broker, ApiVersionsRequest(), 0)).api_keys
        return any(
            offer.api_key == key and offer.min_version <= version <= offer.max_version
            for offer in ranges
        )

    async def _facts(self, home: Address, found: DescribedGroup) -> GroupFacts:
        committed = await self._committed(home, found.group_id)
        topics = {topic for topic, _ in committed}
        # A group that subscribes reads whole topics, also partitions in which it has no commit yet.
        # Other programs choose their partitions, which only their commits reveal.
        subscribes = found.protocol_type == CONSUMER
        for member in found.members if subscribes else ():
            topics.update(topics_in(member.member_metadata) or ())
        leaders = await self._leaders(topics)
        offsets = dict.fromkeys(leaders if subscribes else (), NO_COMMIT) | committed
        return GroupFacts(
            group=found.group_id,
            state=found.group_state,
            type=found.protocol_type,
            clients=[
                f"{consumer.client_id} at {consumer.client_host.lstrip('/')}"
                for consumer in found.members
            ],
            partitions=await self._progress(offsets, leaders),
            assigned=[
                partitions_in(consumer.member_assignment) if subscribes else []
                for consumer in found.members
            ],
        )

    async def _share_group(self, home: Address, group: str) -> shares.DescribedShareGroup | None:
        if not await self._offers(home, SHARE_GROUP_DESCRIBE, 1):
            return None
        answer = await self._ask(home, shares.ShareDescribeRequest(group_ids=[group]))
        found: shares.DescribedShareGroup = answer.groups[0]
        if found.error_code in NO_SHARE_GROUP:
            return None
        _check(found.error_code, group)
        return found

    async def _share_facts(self, home: Address, found: shares.DescribedShareGroup) -> GroupFacts:
        asked = [shares.AskedShareGroup(group_id=found.group_id)]
        (answer,) = (await self._ask(home, shares.DescribeShareOffsetsRequest(groups=asked))).groups
        _check(answer.error_code, found.group_id)
        queues = {(t.topic_name, p.partition_index): p for t in answer.topics for p in t.partitions}
        leaders = await self._leaders({topic for topic, _ in queues})
        starts = {topic_partition: share.start_offset for topic_partition, share in queues.items()}
        return GroupFacts(
            group=found.group_id,
            state=found.group_state,
            type=SHARE,
            clients=[
                f"{member.client_id} at {member.client_host.lstrip('/')}"
                for member in found.members
            ],
            # Messages are finished in any order, so the lag can be less than the distance.
            partitions=[
                replace(
                    partition,
                    messages=min(
                        partition.messages, queues[partition.topic, partition.partition].lag
                    ),
                )
                for partition in await self._progress(starts, leaders)
            ],
            assigned=[
                [
                    (t.topic_name, at)
                    for t in member.assignment.topic_partitions
                    for at in t.partitions
                ]
                for member in found.members
            ],
        )

    async def _restart(self, group: str, topic: str, wanted: dict[TopicPartition, int]) -> None:
        starts = [
            shares.NewShareStart(partition_index=index, start_offset=offset)
            for (_, index), offset in wanted.items()
        ]
        topics = [shares.NewShareStarts(topic_name=topic, partitions=starts)]
        request = shares.AlterShareOffsetsRequest(group_id=group, topics=topics)
        answer = await self._ask(await self._home(group), request)
        _check(answer.error_code, group)
        for partition in answer.responses[0].partitions:
            _check(partition.error_code, topic)

    async def _look_at(self, home: Address, group: str) -> DescribedGroup:
        answer = await self._ask(home, DescribeGroupsRequest(groups=[group]))
        found: DescribedGroup = answer.groups[0]
        _check(found.error_code, group)
        return found

    async def _home(self, group: str) -> Address:
        answer = await self._ask(self._brokers[0], FindCoordinatorRequest(key=group))
        _check(answer.error_code, group)
        return answer.host, answer.port

    async def _committed(self, home: Address, group: str) -> dict[TopicPartition, int]:
        answer = await self._ask(home, OffsetFetchRequest(group_id=group, topics=None))
        _check(answer.error_code, group)
        return {
            (topic.name, partition.partition_index): partition.committed_offset
            for topic in answer.topics
            for partition in topic.partitions
            if partition.committed_offset >= 0
        }

    async def _commit(self, group: str, topic: str, wanted: dict[TopicPartition, int]) -> None:
        partitions = [
            CommittedPartition(partition_index=index, committed_offset=offset)
            for (_, index), offset in wanted.items()
        ]
        request = OffsetCommitRequest(
            group_id=group, topics=[CommittedTopic(name=topic, partitions=partitions)]
        )
        answer = await self._ask(await self._home(group), request)
        for partition in answer.topics[0].partitions:
            is_of_topic = partition.error_code == Error.TOPIC_AUTHORIZATION_FAILED
            _check(partition.error_code, topic if is_of_topic else group)

    async def _progress(
        self, committed: dict[TopicPartition, int], leaders: Leaders
    ) -> list[PartitionLag]:
        ends = await self._offsets(committed, LATEST, leaders)
        unread = [
            topic_partition
            for topic_partition, offset in committed.items()
            if offset < ends.get(topic_partition, 0)
        ]
        begins = await self._offsets(unread, EARLIEST, leaders)
        backlogs = {
            topic_partition: _Backlog(
                max(begins.get(topic_partition, 0), offset, 0),
                max(ends.get(topic_partition, offset), 0),
            )
            for topic_partition, offset in sorted(committed.items())
        }
        for leader in dict.fromkeys(filter(None, leaders.values())):
            led = [
                p
                for p, candidate in backlogs.items()
                if candidate.needs_look and leaders.get(p) == leader
            ]
            for at in range(0, len(led), LOOKS_AT_ONCE):
                some = {
                    topic_partition: backlogs[topic_partition]
                    for topic_partition in led[at : at + LOOKS_AT_ONCE]
                }
                await self._find_first_unread(leader, some)
        progress = []
        for topic_partition, backlog in backlogs.items():
            topic, partition = topic_partition
            progress.append(
                PartitionLag(
                    topic=topic,
                    partition=partition,
                    offset=committed[topic_partition],
                    end=backlog.end,
                    messages=max(backlog.end - backlog.first, 0),
                    seconds=backlog.seconds,
                )
            )
        return progress

    async def _leaders(self, topics: Sequence[str] | set[str]) -> Leaders:
        """Return the leader's address for each partition that exists, or None while it has none."""
        names = [MetadataTopic(name=topic) for topic in sorted(topics)]
        request = MetadataRequest(topics=names, allow_auto_topic_creation=False)
        answer = await self._ask(self._brokers[0], request)
        for topic in answer.topics:
            if topic.error_code not in NO_TOPIC:
                _check(topic.error_code, topic.name)
        brokers = {broker.node_id: (broker.host, broker.port) for broker in answer.brokers}
        return {
            (topic.name, partition.partition_index): brokers.get(partition.leader_id)
            for topic in answer.topics
            for partition in sorted(
                topic.partitions, key=lambda listed: int(listed.partition_index)
            )
        }

    async def _offsets(
        self,
        partitions: Sequence[TopicPartition] | dict[TopicPartition, int],
        time: int,
        leaders: Leaders,
    ) -> dict[TopicPartition, int]:
        """Return each partition's first offset at or after ``time``, or -1 if there is none."""
        asked: dict[Address, dict[str, list[ListOffsetsPartition]]] = defaultdict(
            lambda: defaultdict(list)
        )
        for topic_partition in partitions:
            # A group may still have offsets in a topic that was deleted.
            if topic_partition not in leaders:
                continue
            name, index = topic_partition
            if (leader := leaders[topic_partition]) is None:
                raise Unavailable(f"partition {index} of {name!r} has no leader now; try again")
            asked[leader][name].append(ListOffsetsPartition(partition_index=index, timestamp=time))
        found = {}
        for leader, topics in asked.items():
            tables = [ListOffsetsTopic(name=name, partitions=of) for name, of in topics.items()]
            for topic in (await self._ask(leader, ListOffsetsRequest(topics=tables))).topics:
                for partition in topic.partitions:
                    _check(partition.error_code, topic.name)
                    found[topic.name, partition.partition_index] = partition.offset
        return found

    async def _find_first_unread(
        self, leader: Address, backlogs: dict[TopicPartition, _Backlog]
    ) -> None:
        """Move each backlog past its gaps, and find the age of its first message."""
        empty_fetches, budget = 0, WorkBudget()
        while empty_fetches < MOST_EMPTY_FETCHES and (
            offsets := {
                topic_partition: backlog.first
                for topic_partition, backlog in backlogs.items()
                if backlog.needs_look
            }
        ):
            batches = await self._batches_at(leader, offsets)
            empty_fetches = 0 if batches else empty_fetches + 1
            for topic_partition, data in batches.items():
                await backlogs[topic_partition].look_at(data, self._runtime.now_us() / 1e6, budget)

    async def _batches_at(
        self, leader: Address, offsets: dict[TopicPartition, int]
    ) -> dict[TopicPartition, bytes]:
        """Return the first committed batch from each offset on, where the broker has one ready."""
        asked: dict[str, list[FetchPartition]] = defaultdict(list)
        for (topic, index), offset in offsets.items():
            asked[topic].append(
                FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=LOOK_BYTES)
            )
        request = FetchRequest(
            max_wait_ms=1000,
            min_bytes=0,
            isolation_level=READ_COMMITTED,
            topics=[FetchTopic(topic=topic, partitions=of) for topic, of in asked.items()],
        )
        return {
            (topic.topic, partition.partition_index): data
            for topic in (await self._ask(leader, request)).responses
            for partition in topic.partitions
            if (data := b"".join(partition.records))
        }


def _instead_of(offset: int) -> str:
    """Suggest what to type instead. A number far beyond the end was often meant as a time."""
    for time_ms in (offset, offset * 1000):
        if time_ms in CENTURY_MS:
            moment = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
            return f"if that is a time, write it as {moment.replace('+00:00', 'Z')}"
    return "use `latest` to skip everything, or write a date as 2026-01-31"


def _missing(group: str) -> NotFound:
    return NotFound(f"there is no consumer group {group!r}: see `woodpecker group list`")


def _check(code: int, what: str) -> None:
    """Raise NotFound, Conflict, InvalidRequest or Unavailable for a Kafka error code."""
    if code == Error.NONE:
        return
    if code == Error.GROUP_ID_NOT_FOUND:
        raise _missing(what)
    if code in (Error.NON_EMPTY_GROUP, Error.UNKNOWN_MEMBER_ID):
        raise Conflict(f"group {what!r} has members: stop its consumers first")
    if code == Error.INVALID_GROUP_ID:
        raise InvalidRequest(f"{what!r} is not a valid group name")
    if code == Error.TOPIC_AUTHORIZATION_FAILED:
        raise InvalidRequest(f"this user may not read topic {what!r}: see `woodpecker user grant`")
    if code == Error.GROUP_AUTHORIZATION_FAILED:
        raise InvalidRequest(
            f"this user may not do that to group {what!r}: that needs permission to read the group's topics, and a "
            "grant on the group's name if another user has one; see `woodpecker user grant`"
        )
    raise Unavailable(f"{what!r}: the broker answered {error_name(code)}; try again")
