"""Sends every request that the server answers, so that each field of each response occurs.

The programs run in their order, on a broker that has no topics or groups yet.
"""

from dataclasses import replace

from tests.integration.access.access_kit import join_request
from tests.integration.access.test_permissions import error_codes
from tests.kafka.raw import NOW_MS, batch, with_producer
from tests.kafka.test_acls import PASSWORD, client_of
from tests.unit.kafka.acl_kit import SHA_256, SHA_512, acls, creating, logs_in, upsertion
from tests.unit.kafka.share_kit import said

from woodpecker.kafka.api.configs import BROKER, GROUP, SET, TOPIC
from woodpecker.kafka.wire import (
    acls_api,
    cluster_api,
    passwords_api,
    records_api,
    replicas_api,
    session_api,
    topics_api,
)
from woodpecker.kafka.wire import consumer_groups_api as consumers
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import share_fetch_api as share_fetch
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import transaction_admin_api as txn_admin
from woodpecker.kafka.wire import transactions_api as txn
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.kafka_records import Record, pack

WAIT_MS = 10_000
ANY = 1  # in a filter of ACLs
MEMBER = "bWVtYmVyLW9mLWEtZ3JvdQ"
UNKNOWN_ID = bytes(range(16))


def is_good(response):
    return error_codes(response) <= {Error.NONE}


def new_topic(name, partitions=1, factor=1, replicas=None, settings=None):
    return topics_api.NewTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=factor,
        assignments=[
            topics_api.ReplicaAssignment(partition_index=index, broker_ids=ids)
            for index, ids in (replicas or {}).items()
        ],
        configs=[topics_api.TopicSetting(name=k, value=v) for k, v in (settings or {}).items()],
    )


def metadata(*names, **more):
    topics = [topics_api.MetadataTopic(name=name) for name in names]
    return topics_api.MetadataRequest(topics=topics, allow_auto_topic_creation=False, **more)


def list_offsets(topic, time_ms, index=0, **more):
    asked = records_api.ListOffsetsPartition(partition_index=index, timestamp=time_ms)
    topics = [records_api.ListOffsetsTopic(name=topic, partitions=[asked])]
    return records_api.ListOffsetsRequest(topics=topics, **more)


def produce(talk, topic, data, index=0, **more):
    parts = [records_api.ProducePartition(index=index, records=data)]
    topics = [records_api.ProduceTopic(topic_id=talk.id_of(topic), partition_data=parts)]
    return records_api.ProduceRequest(acks=-1, timeout_ms=WAIT_MS, topic_data=topics, **more)


def fetch(talk, topic, offset, index=0, **more):
    one = records_api.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=9999)
    topics = [records_api.FetchTopic(topic_id=talk.id_of(topic), partitions=[one])]
    return records_api.FetchRequest(max_wait_ms=100, min_bytes=1, topics=topics, **more)


def offset_fetch(group, topic_id=None):
    topics = topic_id and [groups.OffsetFetchTopic(topic_id=topic_id, partition_indexes=[0, 1])]
    return groups.OffsetFetchRequest(
        groups=[groups.OffsetFetchGroup(group_id=group, topics=topics)]
    )


def find_coordinator(key, kind=0):
    return groups.FindCoordinatorRequest(coordinator_keys=[key], key_type=kind)


def describe_configs(kind, name, keys=None, **more):
    one = topics_api.AskedResource(resource_type=kind, resource_name=name, configuration_keys=keys)
    return topics_api.DescribeConfigsRequest(resources=[one], **more)


def change_configs(kind, name, key, value):
    changes = [topics_api.SettingChange(name=key, config_operation=SET, value=value)]
    one = topics_api.ChangedResource(resource_type=kind, resource_name=name, configs=changes)
    return topics_api.ChangeConfigsRequest(resources=[one])


async def served(talk, name, partitions=1):
    """Return a topic's metadata once its partitions are served."""
    for index in range(partitions):
        await talk.wait(list_offsets(name, -1, index), is_good)
    (topic,) = (await talk.wait(metadata(name))).topics
    talk.note_topic(name, topic.topic_id)
    talk.epochs.update(one.leader_epoch for one in topic.partitions)
    return topic


async def create(talk, name, partitions=1, settings=None):
    # The records have old times, for which Kafka would begin a new segment or delete one.
    timeless = {"retention.ms": "-1", "segment.ms": str(NOW_MS)}
    new = new_topic(name, partitions, settings=timeless | (settings or {}))
    await talk.wait(topics_api.CreateTopicsRequest(topics=[new]))
    return await served(talk, name, partitions)


async def connections(talk):
    talk.number = (await talk.wait(metadata())).brokers[0].node_id
    await talk.ask(
        session_api.ApiVersionsRequest(client_software_name="test", client_software_version="1")
    )
    await talk.ask(cluster_api.DescribeClusterRequest(include_cluster_authorized_operations=True))
    await talk.ask(cluster_api.DescribeClusterRequest(endpoint_type=2), "controllers")


async def users(talk):
    given = [upsertion("ann", PASSWORD), upsertion("bob", PASSWORD, SHA_512, 8192)]
    await talk.ask(passwords_api.AlterPasswordsRequest(upsertions=given))
    names = [passwords_api.UserName(name=name) for name in ("ann", "bob")]
    await talk.ask(passwords_api.DescribePasswordsRequest(users=names), until=is_good)
    names = [passwords_api.UserName(name="nobody")]
    await talk.ask(passwords_api.DescribePasswordsRequest(users=names), "missing")
    missing = [passwords_api.PasswordDeletion(name="bob", mechanism=SHA_256)]
    await talk.ask(passwords_api.AlterPasswordsRequest(deletions=missing), "missing")
    usual = talk.broker
    async with talk.server.connect("ann"), client_of(talk.server.address) as talk.broker:
        await logs_in(talk, "ann", PASSWORD)
    async with client_of(talk.server.address) as talk.broker:
        await talk.ask(session_api.SaslHandshakeRequest(mechanism="OTHER"), "unknown")
    talk.broker = usual
    await talk.ask(creating(acls("ann", "allow read topic pay*")))
    wanted = acls_api.DescribeAclsRequest(
        resource_type_filter=ANY, pattern_type_filter=ANY, principal_filter="User:ann",
        operation=ANY, permission_type=ANY,
    )  # fmt: skip
    await talk.ask(wanted, until=lambda answer: answer.resources)
    await talk.ask(acls_api.DeleteAclsRequest(filters=[wanted]))


async def topics(talk):
    new = [new_topic("a", 2, settings={"retention.ms": "3600000"})]
    await talk.ask(topics_api.CreateTopicsRequest(topics=new))
    found = await served(talk, "a", 2)
    await talk.ask(topics_api.CreateTopicsRequest(topics=new), "again")
    await talk.ask(
        topics_api.CreateTopicsRequest(topics=[new_topic("trial", -1, -1)], validate_only=True),
        "trial",
    )
    await talk.ask(metadata("a", "missing", "a/b", include_topic_authorized_operations=True))
    await talk.ask(topics_api.MetadataRequest(), "all")
    ids = [
        topics_api.MetadataTopic(name=None, topic_id=one) for one in (found.topic_id, UNKNOWN_ID)
    ]
    await talk.ask(topics_api.MetadataRequest(topics=ids), "by id")
    names = [topics_api.NamedTopic(name=name) for name in ("a", "missing")]
    await talk.ask(topics_api.DescribePartitionsRequest(topics=names))
    await talk.ask(topics_api.DescribePartitionsRequest(response_partition_limit=1), "page")
    grown = [topics_api.GrownTopic(name=name, count=3) for name in ("a", "missing")]
    await talk.ask(topics_api.CreatePartitionsRequest(topics=grown, timeout_ms=WAIT_MS))
    await served(talk, "a", 3)
    await create(talk, "by-name")
    doomed = [
        topics_api.TopicToDelete(topic_id=one)
        for one in ((await create(talk, "by-id")).topic_id, UNKNOWN_ID)
    ]
    doomed += [topics_api.TopicToDelete(name=name) for name in ("by-name", "missing")]
    await talk.ask(topics_api.DeleteTopicsRequest(topics=doomed, timeout_ms=WAIT_MS))


async def contradictions(talk):
    me = [talk.number]
    new = [
        new_topic("count-and-replicas", 6, -1, {0: me}),
        new_topic("factor-and-replicas", -1, 3, {0: me}),
        new_topic("no-factor", 1, 0),
        new_topic("negative-factor", 1, -2),
        new_topic("no-partitions", 0),
        new_topic("gap", -1, -1, {0: me, 2: me}),
        new_topic("no-replicas", -1, -1, {0: []}),
        new_topic("uneven", -1, -1, {0: me, 1: me * 2}),
        *[new_topic("twice")] * 2,
    ]
    await talk.ask(topics_api.CreateTopicsRequest(topics=new), "contradictions")
    for label, counts, replicas in (
        ("too few replicas", [5], [me]),
        ("no replicas", [4], [[]]),
        ("twice", [4, 5], None),
        ("fewer", [2], None),
    ):
        given = replicas and [topics_api.PartitionAssignment(broker_ids=ids) for ids in replicas]
        grown = [topics_api.GrownTopic(name="a", count=one, assignments=given) for one in counts]
        await talk.ask(topics_api.CreatePartitionsRequest(topics=grown, timeout_ms=WAIT_MS), label)


async def settings(talk):
    given = [topics_api.TopicSetting(name="segment.ms", value="60000")]
    one = topics_api.AlteredResource(resource_type=TOPIC, resource_name="a", configs=given)
    await talk.ask(topics_api.AlterConfigsRequest(resources=[one]))
    await talk.ask(change_configs(TOPIC, "a", "cleanup.policy", "compact"))
    await talk.ask(change_configs(TOPIC, "a", "retention.ms", "soon"), "invalid")
    await talk.ask(change_configs(TOPIC, "missing", "retention.ms", "1"), "missing")
    await talk.ask(describe_configs(TOPIC, "a", []), "topic", lambda one: "'compact'" in repr(one))
    everything = {"include_synonyms": True, "include_documentation": True}
    await talk.ask(
        describe_configs(TOPIC, "a", ["segment.ms", "segment.bytes", "none"], **everything),
        "synonyms",
    )
    await talk.ask(describe_configs(TOPIC, "missing"), "missing")
    keys = ["num.partitions", "delete.topic.enable", "log.cleanup.policy", "min.insync.replicas"]
    answer = await talk.ask(describe_configs(BROKER, str(talk.number), keys), "broker")
    assert answer.results[0].resource_name == str(talk.number)
    (named,) = talk.responses["DescribeConfigs/broker"]["results"].values()
    talk.responses["DescribeConfigs/broker"]["results"] = named | {"resource_name": "this broker"}
    await talk.ask(describe_configs(GROUP, "unused"), "group")
    await talk.ask(cluster_api.ListConfigResourcesRequest(resource_types=[TOPIC]))
    await talk.ask(cluster_api.DescribeClientQuotasRequest())
    entity = [cluster_api.QuotaEntity(entity_type="user", entity_name="ann")]
    change = cluster_api.QuotaChange(key="producer_byte_rate", remove=True)
    entries = [cluster_api.AlteredQuota(entity=entity, ops=[change])]
    await talk.ask(cluster_api.AlterClientQuotasRequest(entries=entries))


async def records(talk):
    (partition,) = (await create(talk, "r")).partitions
    await create(talk, "stamped", settings={"message.timestamp.type": "LogAppendTime"})
    await talk.ask(fetch(talk, "r", 0), "empty")
    await talk.ask(list_offsets("r", -1), "empty")
    await talk.ask(produce(talk, "r", batch(3)))
    await talk.ask(produce(talk, "stamped", batch()), "stamped")
    await talk.ask(produce(talk, "r", batch(), 7), "missing")
    await talk.ask(
        produce(talk, "a", pack([Record(0, NOW_MS, None, b"v")], base_offset=0)), "no key"
    )
    for label, before in (("usual", 1), ("beyond the end", 99)):
        one = records_api.DeleteRecordsPartition(partition_index=0, offset=before)
        asked = [records_api.DeleteRecordsTopic(name="r", partitions=[one])]
        await talk.ask(records_api.DeleteRecordsRequest(topics=asked, timeout_ms=WAIT_MS), label)
    await talk.ask(produce(talk, "r", batch(2, time_ms=NOW_MS + 100)), "after a deletion")
    await talk.ask(fetch(talk, "r", 3))
    await talk.ask(fetch(talk, "stamped", 0), "stamped")
    await talk.ask(fetch(talk, "r", 5, isolation_level=1), "at the end")
    await talk.ask(fetch(talk, "r", 99), "beyond the end")
    await talk.ask(fetch(talk, "r", 0, 7), "missing")
    times = {"start": -2, "end": -1, "newest": -3, "time": NOW_MS + 100, "late": NOW_MS + 999}
    for label, time_ms in (times | {"local": -4, "tiered": -5}).items():
        await talk.ask(list_offsets("r", time_ms), label)
    await talk.ask(list_offsets("r", -1, 7), "missing")
    for label, index, more in (("usual", 0, 0), ("later", 0, 5), ("missing", 7, 0)):
        epoch = partition.leader_epoch + more
        one = records_api.LeaderEpochPartition(partition=index, leader_epoch=epoch)
        asked = [records_api.LeaderEpochTopic(topic="r", partitions=[one])]
        await talk.ask(records_api.LeaderEpochRequest(topics=asked), label)


async def replicas(talk):
    asked = [cluster_api.TopicPartitions(topic=name, partitions=[0]) for name in ("r", "missing")]
    await talk.ask(cluster_api.DescribeLogDirsRequest(topics=asked))
    await talk.ask(replicas_api.ElectLeadersRequest(topic_partitions=asked))
    for label, ids in (("usual", [talk.number]), ("cancelled", None)):
        partitions = [replicas_api.Reassignment(partition_index=0, replicas=ids)]
        moved = [replicas_api.ReassignedTopic(name=n, partitions=partitions) for n in ("r", "no")]
        await talk.ask(replicas_api.AlterReassignmentsRequest(topics=moved), label)
    await talk.ask(replicas_api.ListReassignmentsRequest())


async def classic_groups(talk):
    epoch = (await create(talk, "c", 2)).partitions[0].leader_epoch
    await talk.ask(find_coordinator("classic"), until=is_good)
    await talk.ask(offset_fetch("classic", talk.id_of("c")), "none", is_good)
    join = join_request("classic", "c")
    join.member_id = (await talk.ask(join, "first")).member_id
    number = (await talk.ask(join)).generation_id
    who = {"group_id": "classic", "member_id": join.member_id}
    describe = groups.DescribeGroupsRequest(groups=["classic"], include_authorized_operations=True)
    await talk.ask(describe, "rebalancing")
    parts = [groups.SyncedAssignment(member_id=join.member_id, assignment=b"part")]
    sync = groups.SyncGroupRequest(**who, generation_id=number, assignments=parts)
    sync.protocol_type, sync.protocol_name = "consumer", "range"
    await talk.ask(sync)
    await talk.ask(replace(sync, member_id="other"), "unknown")
    await talk.ask(replace(join, member_id="other"), "unknown")
    await talk.ask(groups.HeartbeatRequest(**who, generation_id=number))
    one = groups.CommittedPartition(
        partition_index=0, committed_offset=0, committed_leader_epoch=epoch, committed_metadata="m"
    )
    ids = talk.id_of("c"), b"an unknown topic"
    committed = [groups.CommittedTopic(topic_id=topic, partitions=[one]) for topic in ids]
    await talk.ask(
        groups.OffsetCommitRequest(**who, generation_id_or_member_epoch=number, topics=committed)
    )
    await talk.ask(offset_fetch("classic", talk.id_of("c")))
    await talk.ask(offset_fetch("classic"), "all")
    await talk.ask(describe)
    await talk.ask(groups.ListGroupsRequest(), until=is_good)
    partitions = [groups.OffsetDeletePartition(partition_index=0)]
    doomed = [groups.OffsetDeleteTopic(name=n, partitions=partitions) for n in ("c", "r", "no")]
    await talk.ask(groups.OffsetDeleteRequest(group_id="classic", topics=doomed))
    await talk.ask(groups.OffsetDeleteRequest(group_id="missing", topics=doomed), "missing")
    leaving = [groups.LeavingMember(member_id=name) for name in (join.member_id, "other")]
    await talk.ask(groups.LeaveGroupRequest(group_id="classic", members=leaving))
    await talk.ask(describe, "empty")
    await talk.ask(groups.ListGroupsRequest(), "empty")
    await talk.ask(groups.DeleteGroupsRequest(groups_names=["classic", "missing"]))
    await talk.ask(describe, "missing")


async def static_members(talk):
    join = join_request("static", "c", instance="one")
    first = await talk.ask(join, "static")
    sync = groups.SyncGroupRequest(
        group_id="static", generation_id=first.generation_id, member_id=first.member_id,
        group_instance_id="one", protocol_type="consumer", protocol_name="range",
    )  # fmt: skip
    await talk.ask(sync, "static")
    await talk.ask(join, "restarted")
    await talk.ask(groups.DescribeGroupsRequest(groups=["static"]), "static")
    leaving = [groups.LeavingMember(member_id="", group_instance_id="one")]
    await talk.ask(groups.LeaveGroupRequest(group_id="static", members=leaving), "static")


async def assigned(talk, heartbeat):
    """Send heartbeats until one brings partitions, and keep that response."""

    def has_partitions(answer):
        heartbeat.member_epoch = answer.member_epoch
        return answer.assignment and answer.assignment.topic_partitions

    return await talk.ask(heartbeat, until=has_partitions)


async def consumer_groups(talk):
    who = {"group_id": "modern", "member_id": MEMBER}
    heartbeat = consumers.ConsumerHeartbeatRequest(
        **who, member_epoch=0, instance_id="one", rack_id="here", rebalance_timeout_ms=WAIT_MS,
        subscribed_topic_names=["c"], topic_partitions=[],
    )  # fmt: skip
    answer = await assigned(talk, heartbeat)
    heartbeat.topic_partitions = answer.assignment.topic_partitions
    await talk.wait(heartbeat)
    steady = consumers.ConsumerHeartbeatRequest(**who, member_epoch=answer.member_epoch)
    await talk.ask(steady, "steady")
    await talk.ask(replace(steady, member_id="other"), "unknown")
    describe = consumers.ConsumerDescribeRequest(
        group_ids=["modern", "missing"], include_authorized_operations=True
    )
    await talk.ask(describe)
    await talk.ask(groups.ListGroupsRequest(types_filter=["consumer"]), "consumer")
    await talk.ask(replace(steady, member_epoch=-1), "leaving")
    await talk.ask(describe, "empty")


async def share_groups(talk):
    topic = (await create(talk, "s")).topic_id
    await talk.wait(produce(talk, "s", batch(3)))
    await talk.wait(change_configs(GROUP, "share", "share.auto.offset.reset", "earliest"))
    await talk.wait(describe_configs(GROUP, "share"), lambda one: "'earliest'" in repr(one))
    who = {"group_id": "share", "member_id": MEMBER}
    heartbeat = shares.ShareHeartbeatRequest(
        **who, member_epoch=0, rack_id="here", subscribed_topic_names=["s"]
    )
    steady = shares.ShareHeartbeatRequest(
        **who, member_epoch=(await assigned(talk, heartbeat)).member_epoch
    )
    await talk.ask(steady, "steady")
    describe = shares.ShareDescribeRequest(
        group_ids=["share", "missing"], include_authorized_operations=True
    )
    await talk.ask(describe)
    await talk.ask(groups.ListGroupsRequest(types_filter=["share"]), "share")
    await share_session(talk, who, topic)
    asked = [shares.AskedShareTopic(topic_name=name, partitions=[0]) for name in ("s", "missing")]
    for label, wanted in (("all", None), ("named", asked)):
        group = shares.AskedShareGroup(group_id="share", topics=wanted)
        request = shares.DescribeShareOffsetsRequest(groups=[group])
        await talk.ask(request, label, lambda answer: "start_offset=2" in repr(answer))
    start = [shares.NewShareStart(partition_index=0, start_offset=1)]
    starts = [shares.NewShareStarts(topic_name="s", partitions=start)]
    await talk.ask(shares.AlterShareOffsetsRequest(group_id="share", topics=starts), "running")
    await talk.ask(replace(steady, member_epoch=-1), "leaving")
    await talk.ask(describe, "empty")
    await talk.ask(shares.AlterShareOffsetsRequest(group_id="share", topics=starts))
    starts = [shares.NewShareStarts(topic_name="missing", partitions=start)]
    await talk.ask(shares.AlterShareOffsetsRequest(group_id="share", topics=starts), "missing")
    names = [shares.ShareTopicName(topic_name=name) for name in ("s", "missing")]
    await talk.ask(shares.DeleteShareOffsetsRequest(group_id="share", topics=names))


async def share_session(talk, who, topic):
    def request(kind, epoch, *batches, **more):
        one = share_fetch.SharePartition(partition_index=0, acknowledgement_batches=batches)
        named = [share_fetch.ShareTopic(topic_id=topic, partitions=[one])]
        return kind(**who, share_session_epoch=epoch, topics=named, **more)

    fetching, acknowledging = share_fetch.ShareFetchRequest, share_fetch.ShareAcknowledgeRequest
    await talk.ask(request(fetching, 1), "no session")
    await talk.ask(
        request(fetching, share_fetch.OPEN, max_wait_ms=WAIT_MS),
        until=lambda answer: answer.responses[0].partitions[0].acquired_records,
    )
    await talk.ask(request(fetching, 1, said(0, 0, share_fetch.ACCEPT)), "acknowledging")
    usual = talk.broker
    async with talk.server.connect(*talk.server.admin) as talk.broker:
        await talk.ask(request(acknowledging, 2, said(1, 1, share_fetch.ACCEPT)), "elsewhere")
    talk.broker = usual
    await talk.ask(request(acknowledging, 3, said(1, 1, share_fetch.ACCEPT)), "again")
    await talk.ask(request(acknowledging, 9), "wrong epoch")
    await talk.ask(request(acknowledging, share_fetch.CLOSE, said(2, 2, share_fetch.RELEASE)))


async def transactions(talk):
    await create(talk, "x")
    await talk.ask(records_api.InitProducerIdRequest(transaction_timeout_ms=1), "plain", is_good)
    await talk.ask(find_coordinator("pay", 1), "transaction", is_good)
    init = records_api.InitProducerIdRequest(transactional_id="pay", transaction_timeout_ms=60_000)
    got = await talk.ask(init, until=is_good)
    who = {"producer_id": got.producer_id, "producer_epoch": got.producer_epoch}
    describe = txn_admin.DescribeTransactionsRequest(transactional_ids=["pay", "missing"])
    await talk.ask(describe, "empty")
    asked = [txn_admin.ProducersTopic(name="x", partition_indexes=[0, 7])]
    for sequence, ending in enumerate(("Commit", "Abort")):
        await write_in_transaction(talk, who, sequence, ending)
        await talk.ask(describe, f"before {ending}")
        await talk.ask(txn_admin.ListTransactionsRequest(state_filters=["Ongoing", "Odd"]), ending)
        await talk.ask(txn_admin.DescribeProducersRequest(topics=asked), f"before {ending}")
        await talk.ask(list_offsets("x", -1, isolation_level=1), f"before {ending}")
        end = txn.EndTxnRequest(transactional_id="pay", **who, committed=ending == "Commit")
        await talk.ask(end, ending, version=4)
        state = f"Complete{ending}"
        await talk.ask(describe, ending, lambda answer, state=state: state in repr(answer))
        await talk.ask(txn_admin.DescribeProducersRequest(topics=asked), ending)
        await talk.ask(fetch(talk, "x", 2 * sequence, isolation_level=1), ending)
    await talk.ask(fetch(talk, "x", 2), "uncommitted")
    await talk.ask(offset_fetch("paid"), "transaction")
    await write_in_transaction(talk, who, 2, "Marker")
    marker = txn_admin.TxnMarker(**who, topics=asked, coordinator_epoch=1_000)
    await talk.ask(txn_admin.WriteTxnMarkersRequest(markers=[marker]))


async def newest_transactions(talk):
    init = records_api.InitProducerIdRequest(transactional_id="new", transaction_timeout_ms=60_000)
    got = await talk.wait(init, is_good)
    who = {
        "transactional_id": "new",
        "producer_id": got.producer_id,
        "producer_epoch": got.producer_epoch,
    }
    added = txn.AddedTransaction(**who, topics=[txn.AddedTopic(name="c", partitions=[0])])
    await talk.ask(txn.AddPartitionsToTxnRequest(transactions=[added]), "newest")
    await talk.ask(txn.EndTxnRequest(**who, committed=False), "newest")


async def write_in_transaction(talk, who, sequence, label):
    """Use the versions that clients send without the second protocol for transactions."""
    add = txn.AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="pay",
        v3_and_below_topics=[txn.AddedTopic(name="x", partitions=[0])],
        **{f"v3_and_below_{name}": value for name, value in who.items()},
    )
    await talk.ask(add, label, is_good, version=3)
    data = bytearray(batch())
    data[22] |= 0x10  # It is transactional.
    data = with_producer(data, *who.values(), sequence)
    await talk.ask(produce(talk, "x", data, transactional_id="pay"), label)
    names = {"transactional_id": "pay", "group_id": "paid", **who}
    await talk.ask(txn.AddOffsetsToTxnRequest(**names), label)
    one = txn.TxnCommittedPartition(partition_index=0, committed_offset=sequence)
    committed = [txn.TxnCommittedTopic(name="c", partitions=[one])]
    await talk.ask(txn.TxnOffsetCommitRequest(**names, topics=committed), label, is_good, version=4)


PROGRAMS = (
    *(connections, users, topics, contradictions, settings, records, replicas),
    *(classic_groups, static_members, consumer_groups, share_groups, transactions),
    newest_transactions,
)
