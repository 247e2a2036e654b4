"""For each Kafka API, a scene that prepares a service and returns the requests to count.

A scene returns one request for each part. A part is the list of the partitions, groups or other
things that its request names, by number.
"""

# All scenes take the same arguments, whether they need them or not.
# ruff: noqa: ARG005

import asyncio
from dataclasses import replace

from tests.unit.kafka import acl_kit
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.distant_kit import GroupMember
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, said
from tests.unit.kafka.txn_kit import txn_batch

from woodpecker.kafka.api.configs import SET, TOPIC
from woodpecker.kafka.wire import (
    acls_api,
    cluster_api,
    consumer_groups_api,
    groups_api,
    passwords_api,
    records_api,
    replicas_api,
    session_api,
    share_fetch_api,
    share_groups_api,
    topics_api,
    transaction_admin_api,
    transactions_api,
)
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.access.users import make_grant

SCENES = {}
# The first partition aborts the whole transaction, so the others have none left.
ERRORS = {"WriteTxnMarkers": {Error.INVALID_TXN_STATE}}


class Stage:
    """A service with a topic ``t``, which has a message in each of its ``size`` partitions."""

    def __init__(self, service, size):
        self.service, self.size, self.wire = service, size, service.connect()
        self.all = range(size)

    async def open(self):
        await self.wire.create("t", partitions=self.size)
        await self.wire.ask(produce(self, self.all))


def scene(name, prepare=None):
    """Register a function that builds the request for one part, after ``prepare`` has run."""

    def register(build):
        async def requests(stage, parts):
            stage.parts = parts
            if prepare is not None:
                await prepare(stage)
            return [build(stage, part) for part in parts]

        SCENES[name] = requests
        return build

    return register


def plain(name, request, prepare=None):
    scene(name, prepare)(lambda stage, part: request)


def names(stem, part):
    return [f"{stem}{number}" for number in part]


# --- messages ---


@scene("Produce")
def produce(stage, part, data=None, **more):
    partitions = [records_api.ProducePartition(index=n, records=data or batch(b"a")) for n in part]
    topics = [records_api.ProduceTopic(name="t", partition_data=partitions)]
    return records_api.ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=topics, **more)


@scene("Fetch")
def fetch(stage, part):
    partitions = [
        records_api.FetchPartition(partition=n, fetch_offset=0, partition_max_bytes=1 << 20)
        for n in part
    ]
    topics = [records_api.FetchTopic(topic="t", partitions=partitions)]
    return records_api.FetchRequest(max_wait_ms=500, min_bytes=1, topics=topics)


def list_offsets(time_ms):
    def build(stage, part):
        asked = [
            records_api.ListOffsetsPartition(partition_index=n, timestamp=time_ms) for n in part
        ]
        topics = [records_api.ListOffsetsTopic(name="t", partitions=asked)]
        return records_api.ListOffsetsRequest(topics=topics)

    return build


scene("ListOffsets")(list_offsets(-1))
scene("ListOffsets, earliest")(list_offsets(-2))
scene("ListOffsets, by time")(list_offsets(2_000))


@scene("OffsetForLeaderEpoch")
def leader_epochs(stage, part):
    asked = [records_api.LeaderEpochPartition(partition=n, leader_epoch=0) for n in part]
    topics = [records_api.LeaderEpochTopic(topic="t", partitions=asked)]
    return records_api.LeaderEpochRequest(topics=topics)


@scene("DeleteRecords")
def delete_records(stage, part):
    asked = [records_api.DeleteRecordsPartition(partition_index=n, offset=1) for n in part]
    topics = [records_api.DeleteRecordsTopic(name="t", partitions=asked)]
    return records_api.DeleteRecordsRequest(topics=topics, timeout_ms=30_000)


# --- topics and the cluster ---

SETTING = {"name": "retention.ms", "value": "86400000"}
OF_T = {"resource_type": TOPIC, "resource_name": "t"}

plain("ApiVersions", session_api.ApiVersionsRequest())
plain("Metadata", topics_api.MetadataRequest(topics=[topics_api.MetadataTopic(name="t")]))
plain(
    "DescribeTopicPartitions",
    topics_api.DescribePartitionsRequest(topics=[topics_api.NamedTopic(name="t")]),
)
plain("DescribeCluster", cluster_api.DescribeClusterRequest())
plain("DescribeLogDirs", cluster_api.DescribeLogDirsRequest(topics=None))
plain("DescribeClientQuotas", cluster_api.DescribeClientQuotasRequest())
plain("AlterClientQuotas", cluster_api.AlterClientQuotasRequest(entries=[]))
plain("ListConfigResources", cluster_api.ListConfigResourcesRequest())
plain("ElectLeaders", replicas_api.ElectLeadersRequest(topic_partitions=None))
plain("ListPartitionReassignments", replicas_api.ListReassignmentsRequest())
plain(
    "DescribeConfigs",
    topics_api.DescribeConfigsRequest(resources=[topics_api.AskedResource(**OF_T)]),
)


async def with_topics(stage):
    """Create a topic for each part, with as many partitions as that has."""
    for part in stage.parts:
        await stage.wire.create(topic_of(part), partitions=len(part))


def topic_of(part):
    return f"u{part[0]}"


@scene("CreateTopics")
def create_topics(stage, part):
    topic = topics_api.NewTopic(name=topic_of(part), num_partitions=len(part), replication_factor=1)
    return topics_api.CreateTopicsRequest(topics=[topic])


@scene("DeleteTopics", with_topics)
def delete_topics(stage, part):
    return topics_api.DeleteTopicsRequest(topic_names=[topic_of(part)], timeout_ms=30_000)


@scene("CreatePartitions", with_topics)
def create_partitions(stage, part):
    topic = topics_api.GrownTopic(name=topic_of(part), count=2 * len(part))
    return topics_api.CreatePartitionsRequest(topics=[topic], timeout_ms=30_000)


@scene("AlterConfigs", with_topics)
def alter_configs(stage, part):
    resource = topics_api.AlteredResource(
        resource_type=TOPIC,
        resource_name=topic_of(part),
        configs=[topics_api.TopicSetting(**SETTING)],
    )
    return topics_api.AlterConfigsRequest(resources=[resource])


@scene("IncrementalAlterConfigs", with_topics)
def change_configs(stage, part):
    change = topics_api.SettingChange(**SETTING, config_operation=SET)
    resource = topics_api.ChangedResource(
        resource_type=TOPIC, resource_name=topic_of(part), configs=[change]
    )
    return topics_api.ChangeConfigsRequest(resources=[resource])


@scene("AlterPartitionReassignments")
def reassign(stage, part):
    moves = [replicas_api.Reassignment(partition_index=n, replicas=[1]) for n in part]
    topics = [replicas_api.ReassignedTopic(name="t", partitions=moves)]
    return replicas_api.AlterReassignmentsRequest(topics=topics)


# --- access ---

ANY_ACL = acls_api.AclFilter(
    resource_type_filter=1, pattern_type_filter=1, operation=1, permission_type=1
)


def set_passwords(part):
    # Hashing is slow, and the server cannot tell for whom a hash was made.
    one = acl_kit.upsertion("user", "secret")
    return passwords_api.AlterPasswordsRequest(
        upsertions=[replace(one, name=name) for name in names("user", part)]
    )


async def with_user(stage):
    """The first user ends the open access, so the stage continues with the cluster's secret."""
    context = stage.service.context
    await context.access.add_key("ann", grants=[make_grant("write", "t")], with_key=True)
    stage.wire = stage.service.connect()
    assert await acl_kit.logs_in(stage.wire, "_cluster", context.authorizer.rules.secrets[0])


async def with_acls(stage):
    await with_user(stage)
    await stage.wire.ask(create_acls(stage, stage.all))


async def with_handshake(stage):
    await with_user(stage)
    stage.wire = stage.service.connect()
    await stage.wire.ask(HANDSHAKE)


@scene("CreateAcls", with_user)
def create_acls(stage, part):
    return acl_kit.creating([acl_kit.acl("reader", f"allow read topic t{n}") for n in part])


HANDSHAKE = session_api.SaslHandshakeRequest(mechanism="SCRAM-SHA-256")
plain("SaslHandshake", HANDSHAKE)
plain(
    "SaslAuthenticate",
    session_api.SaslAuthenticateRequest(auth_bytes=b"n,,n=ann,r=test"),
    with_handshake,
)
plain("DescribeAcls", ANY_ACL, with_acls)
plain(
    "DeleteAcls",
    acls_api.DeleteAclsRequest(filters=[replace(ANY_ACL, principal_filter="User:reader")]),
    with_acls,
)
plain("DescribeUserScramCredentials", passwords_api.DescribePasswordsRequest(), with_user)
scene("AlterUserScramCredentials", with_user)(lambda stage, part: set_passwords(part))


# --- consumer groups ---


@scene("OffsetCommit")
def commit(stage, part, group="g"):
    offsets = [groups_api.CommittedPartition(partition_index=n, committed_offset=1) for n in part]
    topics = [groups_api.CommittedTopic(name="t", partitions=offsets)]
    return groups_api.OffsetCommitRequest(group_id=group, topics=topics)


async def with_offsets(stage):
    await stage.wire.ask(commit(stage, stage.all))


async def with_groups(stage):
    for name in names("g", stage.all):
        await stage.wire.ask(commit(stage, [0], name))


async def with_member(stage):
    stage.member = await GroupMember(stage.service).join()


async def with_joined_member(stage):
    member = stage.member = GroupMember(stage.service)
    member.id = (await member.wire.ask(member.join_request())).member_id
    member.generation = (await member.wire.ask(member.join_request())).generation_id


async def with_consumers(stage):
    for name in names("m", stage.all):
        await Consumer(stage.wire, name).heartbeat()


async def with_consumer_groups(stage):
    for name in names("g", stage.all):
        await Consumer(stage.wire, "m", group=name).heartbeat()


@scene("OffsetFetch", with_offsets)
def fetch_offsets(stage, part):
    topic = groups_api.OffsetFetchTopic(name="t", partition_indexes=part)
    return groups_api.OffsetFetchRequest(group_id="g", topics=[topic])


@scene("OffsetDelete", with_offsets)
def delete_offsets(stage, part):
    partitions = [groups_api.OffsetDeletePartition(partition_index=n) for n in part]
    topics = [groups_api.OffsetDeleteTopic(name="t", partitions=partitions)]
    return groups_api.OffsetDeleteRequest(group_id="g", topics=topics)


@scene("LeaveGroup", with_consumers)
def leave(stage, part):
    members = [groups_api.LeavingMember(member_id=name) for name in names("m", part)]
    return groups_api.LeaveGroupRequest(group_id="g", members=members)


@scene("ConsumerGroupHeartbeat")
def join_consumer(stage, part):
    return consumer_groups_api.ConsumerHeartbeatRequest(
        group_id="g", member_id="m", member_epoch=0, rebalance_timeout_ms=10_000,
        subscribed_topic_names=["t"],
    )  # fmt: skip


plain("FindCoordinator", groups_api.FindCoordinatorRequest(key="g"))
plain("ListGroups", groups_api.ListGroupsRequest(), with_groups)
scene("JoinGroup", with_member)(lambda stage, part: stage.member.join_request())
scene("SyncGroup", with_joined_member)(lambda stage, part: stage.member.sync_request())
scene("Heartbeat", with_member)(lambda stage, part: stage.member.heartbeat_request())
scene("DescribeGroups", with_groups)(
    lambda stage, part: groups_api.DescribeGroupsRequest(groups=names("g", part))
)
scene("DeleteGroups", with_groups)(
    lambda stage, part: groups_api.DeleteGroupsRequest(groups_names=names("g", part))
)
scene("ConsumerGroupDescribe", with_consumer_groups)(
    lambda stage, part: consumer_groups_api.ConsumerDescribeRequest(group_ids=names("g", part))
)


# --- share groups ---


async def with_sharer(stage):
    await configure(stage.wire, EARLIEST)
    stage.sharer = await Sharer(stage.wire).heartbeat()
    await asyncio.sleep(1)
    await stage.sharer.heartbeat()


async def with_taken_messages(stage):
    await with_sharer(stage)
    taken = []
    while len(taken) < stage.size:
        taken += await stage.sharer.take(max_records=stage.size)


async def with_empty_share_group(stage):
    await with_sharer(stage)
    await stage.sharer.leave()


async def with_share_groups(stage):
    for name in names("g", stage.all):
        await Sharer(stage.wire, group=name, topics=["missing"]).heartbeat()


def in_share_session(stage, kind, part, batches=(), **more):
    sharer = stage.sharer
    partitions = [
        share_fetch_api.SharePartition(partition_index=n, acknowledgement_batches=batches)
        for n in part
    ]
    topics = [
        share_fetch_api.ShareTopic(topic_id=next(iter(sharer.assigned)), partitions=partitions)
    ]
    epoch, sharer.session_epoch = sharer.session_epoch, sharer.session_epoch + 1
    return kind(
        group_id="g", member_id=sharer.name, share_session_epoch=epoch, topics=topics, **more
    )


@scene("ShareFetch", with_sharer)
def share_fetch(stage, part):
    return in_share_session(
        stage, share_fetch_api.ShareFetchRequest, part, max_wait_ms=500, max_records=100
    )


@scene("ShareAcknowledge", with_taken_messages)
def acknowledge(stage, part):
    accepted = [said(0, 0, share_fetch_api.ACCEPT)]
    return in_share_session(stage, share_fetch_api.ShareAcknowledgeRequest, part, accepted)


@scene("ShareGroupHeartbeat")
def join_share_group(stage, part):
    return share_groups_api.ShareHeartbeatRequest(
        group_id="g", member_id="m", member_epoch=0, subscribed_topic_names=["t"]
    )


@scene("DescribeShareGroupOffsets", with_sharer)
def describe_share_offsets(stage, part):
    topics = [share_groups_api.AskedShareTopic(topic_name="t", partitions=part)]
    groups = [share_groups_api.AskedShareGroup(group_id="g", topics=topics)]
    return share_groups_api.DescribeShareOffsetsRequest(groups=groups)


@scene("AlterShareGroupOffsets", with_empty_share_group)
def alter_share_offsets(stage, part):
    starts = [share_groups_api.NewShareStart(partition_index=n, start_offset=1) for n in part]
    topics = [share_groups_api.NewShareStarts(topic_name="t", partitions=starts)]
    return share_groups_api.AlterShareOffsetsRequest(group_id="g", topics=topics)


@scene("DeleteShareGroupOffsets", with_empty_share_group)
def delete_share_offsets(stage, part):
    topics = [share_groups_api.ShareTopicName(topic_name="t")]
    return share_groups_api.DeleteShareOffsetsRequest(group_id="g", topics=topics)


scene("ShareGroupDescribe", with_share_groups)(
    lambda stage, part: share_groups_api.ShareDescribeRequest(group_ids=names("g", part))
)


# --- transactions ---


def init_request(name):
    return records_api.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)


async def with_producer(stage):
    given = await stage.wire.ask(init_request("x"))
    stage.holder = {
        "transactional_id": "x",
        "producer_id": given.producer_id,
        "producer_epoch": given.producer_epoch,
    }


async def with_producers(stage):
    for name in names("x", stage.all):
        await stage.wire.ask(init_request(name))


async def with_participants(stage):
    await with_producer(stage)
    await stage.wire.ask(add_partitions(stage, stage.all))
    await stage.wire.ask(add_offsets(stage, stage.all))


async def with_open_transaction(stage):
    await with_participants(stage)
    await stage.wire.ask(produce_in_transaction(stage, stage.all))


async def with_second_transaction(stage):
    await with_open_transaction(stage)
    await stage.wire.ask(transactions_api.EndTxnRequest(**stage.holder, committed=True))
    await stage.wire.ask(add_partitions(stage, stage.all))


@scene("AddPartitionsToTxn", with_producer)
def add_partitions(stage, part):
    holder = {f"v3_and_below_{name}": value for name, value in stage.holder.items()}
    topics = [transactions_api.AddedTopic(name="t", partitions=part)]
    return transactions_api.AddPartitionsToTxnRequest(**holder, v3_and_below_topics=topics)


@scene("AddOffsetsToTxn", with_producer)
def add_offsets(stage, part):
    return transactions_api.AddOffsetsToTxnRequest(**stage.holder, group_id="g")


@scene("Produce, in a producer's first transaction", with_participants)
def produce_in_transaction(stage, part, sequence=0):
    data = txn_batch(stage.holder["producer_id"], stage.holder["producer_epoch"], sequence, b"a")
    return produce(stage, part, data, transactional_id="x")


@scene("Produce, in a later transaction", with_second_transaction)
def produce_in_later_transaction(stage, part):
    return produce_in_transaction(stage, part, 1)


@scene("TxnOffsetCommit", with_participants)
def commit_in_transaction(stage, part):
    offsets = [
        transactions_api.TxnCommittedPartition(partition_index=n, committed_offset=1) for n in part
    ]
    topics = [transactions_api.TxnCommittedTopic(name="t", partitions=offsets)]
    return transactions_api.TxnOffsetCommitRequest(**stage.holder, group_id="g", topics=topics)


@scene("DescribeProducers", with_open_transaction)
def describe_producers(stage, part):
    topics = [transaction_admin_api.ProducersTopic(name="t", partition_indexes=part)]
    return transaction_admin_api.DescribeProducersRequest(topics=topics)


@scene("WriteTxnMarkers", with_open_transaction)
def abort(stage, part):
    marker = transaction_admin_api.TxnMarker(
        producer_id=stage.holder["producer_id"], producer_epoch=stage.holder["producer_epoch"],
        topics=describe_producers(stage, part).topics,
    )  # fmt: skip
    return transaction_admin_api.WriteTxnMarkersRequest(markers=[marker])


plain("InitProducerId", init_request("x"))
plain("ListTransactions", transaction_admin_api.ListTransactionsRequest(), with_producers)
scene("EndTxn", with_open_transaction)(
    lambda stage, part: transactions_api.EndTxnRequest(**stage.holder, committed=True)
)
scene("DescribeTransactions", with_producers)(
    lambda stage, part: transaction_admin_api.DescribeTransactionsRequest(
        transactional_ids=names("x", part)
    )
)
