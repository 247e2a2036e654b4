"""Programs that speak the protocol themselves: what no client library lets one send. Each gives what it was told."""

import asyncio
import struct

import crc32c

from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.groups_api import (
    CommittedPartition,
    CommittedTopic,
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    LeavingMember,
    OffsetCommitRequest,
    OffsetFetchRequest,
    OffsetFetchTopic,
    Protocol,
    SyncedAssignment,
    SyncGroupRequest,
)
from woodpecker.kafka.wire.records_api import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    FetchPartition,
    FetchRequest,
    FetchTopic,
    InitProducerIdRequest,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
    ProducePartition,
    ProduceRequest,
    ProduceTopic,
)
from woodpecker.kafka.wire.topics_api import (
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    GrownTopic,
    MetadataRequest,
    MetadataTopic,
    NewTopic,
    TopicSetting,
)
from woodpecker.streaming.codec.kafka_records import Record, pack

NOW_MS = 1_750_000_000_000


def batch(count=1, *, producer=-1, epoch=-1, sequence=-1, time_ms=NOW_MS):
    """Some records, with what an idempotent producer writes into their head."""
    records = [Record(n, time_ms + n, b"k%d" % n, b"v%d" % n) for n in range(count)]
    return with_producer(pack(records, base_offset=0), producer, epoch, sequence)


def with_producer(data, producer, epoch, sequence):
    changed = bytearray(data)
    struct.pack_into(">qhi", changed, 43, producer, epoch, sequence)
    struct.pack_into(">I", changed, 17, crc32c.crc32c(changed[21:]))
    return bytes(changed)


class Told:
    """Asks one broker, and remembers what it said."""

    def __init__(self, broker, topic):
        self.broker = broker
        self.topic = topic
        self.all = []

    async def create(self, name=None, partitions=1, **settings):
        configs = [TopicSetting(name=key.replace("_", "."), value=v) for key, v in settings.items()]
        topic = NewTopic(
            name=name or self.topic,
            num_partitions=partitions,
            replication_factor=1,
            configs=configs,
        )
        answer = await self.broker.ask(CreateTopicsRequest(topics=[topic]))
        self.all.append(("create", answer.topics[0].error_code))
        if answer.topics[0].error_code == 0:
            await self.served(topic.name, max(partitions, 1) - 1)

    async def served(self, topic, index):
        """Kafka's controller answers before its broker has heard of a new partition."""
        while True:
            await self.offset("served", -1, topic=topic, index=index)
            if self.all.pop()[1] == 0:
                return
            await asyncio.sleep(0.05)

    async def produce(self, what, data, *, topic=None, index=0, acks=-1):
        request = ProduceRequest(
            acks=acks,
            timeout_ms=10_000,
            topic_data=[
                ProduceTopic(
                    name=topic or self.topic,
                    partition_data=[ProducePartition(index=index, records=data)],
                )
            ],
        )
        (one,) = (await self.broker.ask(request)).responses[0].partition_responses
        self.all.append((what, one.error_code, one.base_offset))

    async def fetch(
        self, what, offset, *, topic=None, index=0, epoch=-1, max_bytes=1 << 20, wait_ms=0
    ):
        asked = FetchPartition(
            partition=index,
            fetch_offset=offset,
            partition_max_bytes=max_bytes,
            current_leader_epoch=epoch,
        )
        request = FetchRequest(
            max_wait_ms=wait_ms, min_bytes=1,
            topics=[FetchTopic(topic=topic or self.topic, partitions=[asked])],
        )  # fmt: skip
        (one,) = (await self.broker.ask(request)).responses[0].partitions
        size = sum(map(len, one.records))
        self.all.append(
            (
                what,
                one.error_code,
                one.high_watermark,
                one.last_stable_offset,
                one.log_start_offset,
                size,
            )
        )

    async def offset(self, what, time_ms, *, topic=None, index=0):
        asked = ListOffsetsPartition(partition_index=index, timestamp=time_ms)
        request = ListOffsetsRequest(
            topics=[ListOffsetsTopic(name=topic or self.topic, partitions=[asked])]
        )
        (one,) = (await self.broker.ask(request)).topics[0].partitions
        self.all.append((what, one.error_code, one.offset, one.timestamp))


async def records(broker, topic):
    """Batches that are good, wrong, repeated, too early; and where they are found."""
    told = Told(broker, topic)
    await told.create()
    await told.produce("three", batch(3))
    await told.produce("two", batch(2, time_ms=NOW_MS + 100))
    await told.produce("one acknowledgement", batch(), acks=1)
    await told.produce("two acknowledgements", batch(), acks=2)
    damaged = bytearray(batch())
    damaged[-1] ^= 1
    await told.produce("damaged", bytes(damaged))
    await told.produce("no partition", batch(), index=7)
    await told.produce("no topic", batch(), topic=f"{topic}-missing")
    await told.produce("a day ahead", batch(time_ms=4_000_000_000_000))
    for offset in (0, 1, 3, 6, 7, -5):
        await told.fetch(f"from {offset}", offset)
    await told.fetch("a small bound", 0, max_bytes=1)
    await told.fetch("no partition", 0, index=7)
    await told.fetch("a newer epoch", 0, epoch=1000)
    for time_ms in (-1, -2, 0, NOW_MS + 1, NOW_MS + 101, NOW_MS + 102):
        await told.offset(f"at {time_ms}", time_ms)
    await told.offset("no partition", -1, index=7)
    for before in (2, 1, 99, -1):
        asked = DeleteRecordsPartition(partition_index=0, offset=before)
        request = DeleteRecordsRequest(
            topics=[DeleteRecordsTopic(name=topic, partitions=[asked])], timeout_ms=10_000
        )
        (one,) = (await broker.ask(request)).topics[0].partitions
        told.all.append(("delete", before, one.error_code, one.low_watermark))
        await told.offset("begins", -2)
    await told.fetch("deleted", 0)
    return told.all


async def producers(broker, topic):
    """Idempotent producers: repeats, gaps, epochs."""
    told = Told(broker, topic)
    await told.create()
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1)
    key = (await ready(request, broker)).producer_id
    steps = [
        ("begins", 2, 0, 0), ("goes on", 3, 0, 2), ("repeats", 3, 0, 2), ("repeats the first", 2, 0, 0),
        ("gap", 1, 0, 9), ("goes on", 1, 0, 5), ("a new epoch with a gap", 1, 1, 4),
        ("a new epoch", 1, 1, 0), ("an old epoch", 1, 0, 6), ("repeats partly", 2, 1, 0),
    ]  # fmt: skip
    for what, count, epoch, sequence in steps:
        data = batch(count, producer=key, epoch=epoch, sequence=sequence)
        await told.produce(what, data)
    for number in range(1, 8):
        await told.produce("fills", batch(producer=key, epoch=1, sequence=number))
    await told.produce("long forgotten", batch(producer=key, epoch=1, sequence=0))
    # Only Woodpecker makes an unknown producer retry [C770], so the second answers are compared.
    wrapping = batch(2, producer=key + 1, epoch=0, sequence=0x7FFFFFFF)
    await Told(broker, topic).produce("is unknown", wrapping)
    await told.produce("wraps", wrapping)
    await told.produce("wrapped", batch(producer=key + 1, epoch=0, sequence=1))
    return told.all


async def administration(broker, topic):
    """Topics that cannot be, and changes."""
    told = Told(broker, topic)
    await told.create()
    await told.create()
    await told.create("a/b")
    await told.create("")
    await told.create("x" * 250)
    await told.create(f"{topic}-zero", 0)
    await told.create(f"{topic}-none", -1)
    await told.create(f"{topic}-odd", 1, retention_ms="soon")
    for count in (1, 0, 3, 3):
        request = CreatePartitionsRequest(
            topics=[GrownTopic(name=topic, count=count)], timeout_ms=10_000
        )
        told.all.append(("grow", count, (await broker.ask(request)).results[0].error_code))
    await told.served(topic, 2)
    request = MetadataRequest(
        topics=[MetadataTopic(name=name) for name in (topic, f"{topic}-not")],
        allow_auto_topic_creation=False,
    )
    for one in sorted((await broker.ask(request)).topics, key=lambda one: one.name):
        partitions = sorted(each.partition_index for each in one.partitions)
        told.all.append((one.name.removeprefix(topic), one.error_code, partitions))
    for name in (topic, topic):
        request = DeleteTopicsRequest(topic_names=[name], timeout_ms=10_000)
        told.all.append(("delete", (await broker.ask(request)).responses[0].error_code))
    return told.all


def join(group, member="", *, instance=None, session_ms=10_000, kind="consumer", protocol="range"):
    return JoinGroupRequest(
        group_id=group, session_timeout_ms=session_ms, rebalance_timeout_ms=10_000, member_id=member,
        group_instance_id=instance, protocol_type=kind, protocols=[Protocol(name=protocol, metadata=b"m")],
    )  # fmt: skip


async def groups(broker, topic):
    """Members that join rightly and wrongly, commits of all sorts."""
    told = Told(broker, topic)
    await told.create(partitions=2)
    told.all.clear()
    group = topic
    await ready(FindCoordinatorRequest(key=group), broker)
    await ready(OffsetFetchRequest(group_id=group, topics=[]), broker)

    def commit(what, generation, member, offset=5, name=topic, index=0, metadata="m"):
        one = CommittedPartition(
            partition_index=index, committed_offset=offset, committed_metadata=metadata
        )
        return what, OffsetCommitRequest(
            group_id=group, generation_id_or_member_epoch=generation, member_id=member,
            topics=[CommittedTopic(name=name, partitions=[one])],
        )  # fmt: skip

    async def commits(*requests):
        for what, request in requests:
            answer = await broker.ask(request)
            told.all.append((what, answer.topics[0].partitions[0].error_code))

    async def committed():
        asked = OffsetFetchTopic(name=topic, partition_indexes=[0, 1])
        answer = await broker.ask(OffsetFetchRequest(group_id=group, topics=[asked]))
        told.all.append(
            [
                (one.partition_index, one.committed_offset, one.metadata)
                for one in answer.topics[0].partitions
            ]
        )

    async def joins(what, request):
        answer = await broker.ask(request)
        told.all.append((what, answer.error_code, answer.generation_id, answer.protocol_name))
        return answer

    await committed()
    await commits(
        commit("without a group", -1, ""),
        commit("of no member", 3, "nobody"),
        commit("no topic", -1, "", name=f"{topic}-missing"),
        commit("long", -1, "", metadata="x" * 5000),
    )
    await committed()
    await joins("hurried", join(group, session_ms=1))
    await joins("unknown", join(group, "somebody"))
    first = await joins("asks for an id", join(group))
    member = first.member_id
    joined = await joins("joins", join(group, member))
    told.all.append((joined.leader == member, [one.metadata for one in joined.members]))
    await joins("another type", join(group, kind="connect"))
    await joins("another protocol", join(group, protocol="other"))
    number = joined.generation_id
    await commits(commit("before the assignment", number, member))
    for what, generation, who in [
        ("an old generation", number - 1, member), ("nobody", number, "nobody"), ("leader", number, member),
    ]:  # fmt: skip
        parts = [SyncedAssignment(member_id=member, assignment=b"part")]
        request = SyncGroupRequest(
            group_id=group, generation_id=generation, member_id=who, assignments=parts
        )
        answer = await broker.ask(request)
        told.all.append((what, answer.error_code, answer.assignment))
    await commits(
        commit("as a member", number, member, 7, index=1),
        commit("as an old member", number - 1, member),
        commit("as another", number, "other"),
        commit("without a member", -1, ""),
    )
    for what, generation, who in [
        ("lives", number, member), ("lived", number - 1, member), ("never lived", number, "other"),
    ]:  # fmt: skip
        request = HeartbeatRequest(group_id=group, generation_id=generation, member_id=who)
        told.all.append((what, (await broker.ask(request)).error_code))
    (shown,) = (await broker.ask(DescribeGroupsRequest(groups=[group]))).groups
    told.all.append((shown.group_state, shown.protocol_type, shown.protocol_data))
    told.all.append([(one.member_metadata, one.member_assignment) for one in shown.members])
    told.all.append(
        (await broker.ask(DeleteGroupsRequest(groups_names=[group]))).results[0].error_code
    )
    for _ in range(2):
        leaving = LeaveGroupRequest(group_id=group, members=[LeavingMember(member_id=member)])
        answer = await broker.ask(leaving)
        told.all.append(("leaves", answer.error_code, answer.members[0].error_code))
    (shown,) = (await broker.ask(DescribeGroupsRequest(groups=[group]))).groups
    told.all.append(shown.group_state)
    await committed()
    for _ in range(2):
        answer = await broker.ask(DeleteGroupsRequest(groups_names=[group]))
        told.all.append(("deletes", answer.results[0].error_code))
    (shown,) = (await broker.ask(DescribeGroupsRequest(groups=[group]))).groups
    told.all.append(shown.group_state)
    return told.all


async def static_members(broker, topic):
    """A static member comes back under a new id, and the old one is shut out."""
    told = []
    await ready(FindCoordinatorRequest(key=topic), broker)
    await ready(OffsetFetchRequest(group_id=topic, topics=[]), broker)
    first = await broker.ask(join(topic, instance="one"))
    parts = [SyncedAssignment(member_id=first.member_id, assignment=b"part")]
    request = SyncGroupRequest(
        group_id=topic, generation_id=first.generation_id, member_id=first.member_id,
        group_instance_id="one", assignments=parts,
    )  # fmt: skip
    told.append((first.error_code, (await broker.ask(request)).assignment))
    second = await broker.ask(join(topic, instance="one"))
    told.append((second.error_code, second.generation_id - first.generation_id))
    request = SyncGroupRequest(
        group_id=topic, generation_id=second.generation_id, member_id=second.member_id,
        group_instance_id="one",
    )  # fmt: skip
    told.append((await broker.ask(request)).assignment)
    for member in (first.member_id, second.member_id):
        request = HeartbeatRequest(
            group_id=topic,
            generation_id=second.generation_id,
            member_id=member,
            group_instance_id="one",
        )
        told.append((await broker.ask(request)).error_code)
    return told


async def ready(request, broker):
    """The answer when it is no error: a service that has just begun says that it is not ready."""
    while True:
        answer = await broker.ask(request)
        if answer.error_code == 0:
            return answer
        await asyncio.sleep(0.1)


PROGRAMS = (records, producers, administration, groups, static_members)


async def run(program, address, topic):
    host, port = address.rsplit(":", 1)
    async with KafkaClient(host, int(port)) as broker:
        return await program(broker, topic)
