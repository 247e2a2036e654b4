"""Clients that are pinned to a release of Kafka work, and get the responses that Kafka gives."""

import asyncio
import subprocess
from dataclasses import fields, is_dataclass, replace
from itertools import product

import pytest
import pytest_asyncio
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.protocol.broker_version_data import BROKER_API_VERSIONS
from kafka.structs import OffsetAndMetadata
from tests.kafka import raw
from tests.kafka.conftest import built_by_go, up_for_kafka
from tests.kafka.source_cluster import SourceCluster
from tests.tiers import in_ci
from tests.unit.kafka import test_topic_ids as by_id
from tests.unit.kafka.versions_kit import topic_ids
from tests.unit.kafka.wire.test_releases import OLD_FORMATS

from woodpecker.kafka.admin.client import KafkaClient, Login
from woodpecker.kafka.wire import acls_api as acls
from woodpecker.kafka.wire import cluster_api as cluster
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transaction_admin_api as markers
from woodpecker.kafka.wire import transactions_api as txn
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.testing.kafka import KafkaBroker

WAIT_S = 60
API_OF = {api.request: api for api in APIS.values()}
# These versions of Kafka 2.8 are not advertised, but for those of DeleteTopics.
PINNED = {
    api.name: [
        one
        for one in range(api.accepted.start, BROKER_API_VERSIONS[2, 8][api.key][1] + 1)
        if not api.first <= one <= (api.usual if api.name == "DeleteTopics" else api.last)
    ]
    for api in APIS.values()
    if api.pinned and api.key in BROKER_API_VERSIONS[2, 8]
}
SARAMA = list(product(["2.1.0", "2.8.0", "3.6.0", "4.1.0"], ["negotiate", "silent"]))
LOGINS = """listener.name.client.sasl.enabled.mechanisms=PLAIN
listener.name.client.plain.sasl.jaas.config=\
org.apache.kafka.common.security.plain.PlainLoginModule required user_admin="secret";
authorizer.class.name=kafka.security.authorizer.AclAuthorizer
super.users=User:admin;User:ANONYMOUS
log.retention.ms=-1
"""
# Of these, only their presence is compared, because each server makes up its own.
OWN = {
    "member_id", "leader", "port", "client_host", "log_dir", "partition_size",
    "topic_id", "producer_id", "api_keys",
}  # fmt: skip
# Kafka's leader epochs begin at 0, and ours at the log's term. Kafka 2.8 never sets is_default.
IGNORED = {"error_message", "documentation", "leader_epoch", "is_default"}
RETRIED = {
    Error.COORDINATOR_LOAD_IN_PROGRESS,
    Error.COORDINATOR_NOT_AVAILABLE,
    Error.NOT_COORDINATOR,
    Error.CONCURRENT_TRANSACTIONS,
    Error.NOT_LEADER_OR_FOLLOWER,
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ours(tmp_path_factory):
    """The address of ``woodpecker up``, whose groups do not wait for more members."""
    server = up_for_kafka(tmp_path_factory.mktemp("woodpecker"))
    server.argv += ["--kafka-rebalance-delay-ms", "0"]
    try:
        yield (await server.start())["kafka"]
    finally:
        server.cleanup()


@pytest.mark.parametrize(
    "release",
    [one for one in BROKER_API_VERSIONS if one >= (0, 11)],
    ids=lambda one: str(one)[1:-1],
)
def test_kafka_python_sends_reads_in_a_group_and_runs_a_transaction(ours, release):
    name = "pinned-{}-{}".format(*release)
    settings = {"bootstrap_servers": ours, "api_version": release}
    producer = KafkaProducer(**settings)
    producer.send(name, b"plain").get(WAIT_S)
    producer.close()

    producer = KafkaProducer(transactional_id=name, **settings)
    producer.init_transactions()
    for value, end in (b"lost", producer.abort_transaction), (b"kept", producer.commit_transaction):
        producer.begin_transaction()
        producer.send(name, value).get(WAIT_S)
        offsets = {TopicPartition(name, 0): OffsetAndMetadata(0, value.decode(), -1)}
        producer.send_offsets_to_transaction(offsets, name)
        end()
    producer.close()

    consumer = KafkaConsumer(
        name, group_id=name, isolation_level="read_committed", fetch_max_wait_ms=50,
        consumer_timeout_ms=1000 * WAIT_S, **settings,
    )  # fmt: skip
    # It starts at the offset that the transaction has committed, not at the end.
    assert [next(consumer).value, next(consumer).value] == [b"plain", b"kept"]
    consumer.commit()
    assert consumer.committed(TopicPartition(name, 0)) >= 4
    consumer.close()


@pytest.fixture(scope="module")
def sarama(tmp_path_factory):
    return built_by_go(tmp_path_factory.mktemp("go") / "sarama", "build", "./sarama-pinned")


@pytest.mark.parametrize(("release", "manner"), in_ci([("4.1.0", "silent")], SARAMA))
def test_sarama_sends_reads_in_a_group_and_runs_transactions(ours, sarama, release, manner):
    argv = [sarama, ours, f"sarama-{release}-{manner}", release, manner]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == [
        "read without acks",
        "read with acks",
        "read committed",
        "the group is behind by 0",
        "the transaction has committed offset 2",
    ]


def plain(value, name=""):
    if is_dataclass(value):
        names = [one.name for one in fields(value) if one.name not in IGNORED]
        return {one: plain(getattr(value, one), one) for one in names}
    if name in OWN:
        return value not in (None, "", -1, bytes(16))
    if name == "records":
        # The leader epoch is in the head of the batch.
        return b"".join(value)[16:]
    return [plain(one) for one in value] if isinstance(value, list | tuple) else value


def codes(value):
    if isinstance(value, dict):
        own = {one for name, one in value.items() if name.endswith("error_code")}
        return own | codes(list(value.values()))
    return set().union(*map(codes, value)) if isinstance(value, list) else set()


class Pinned(KafkaClient):
    """Sends each request in the version that ``turn`` selects, and keeps those responses."""

    def __init__(self, address, turn):
        host, port = address.rsplit(":", 1)
        super().__init__(host, int(port))
        self.versions = {name: own[turn] for name, own in PINNED.items() if turn < len(own)}
        self.told = []

    async def ask(self, request, version=None):
        name = API_OF[type(request)].name
        async with asyncio.timeout(WAIT_S):
            while True:
                answer = await super().ask(request, self.versions.get(name, version))
                if not codes(plain(answer)) & RETRIED:
                    break
                await asyncio.sleep(0.05)
        if name in self.versions:
            self.told.append((name, self.versions[name], plain(answer)))
        return answer

    async def until(self, request, version, is_done):
        """Wait until Kafka's broker has learnt of a change. These responses are not kept."""
        async with asyncio.timeout(WAIT_S):
            while not is_done(answer := await super().ask(request, version)):
                await asyncio.sleep(0.05)
        return answer


async def shown(client, name, partitions):
    asked = [topics.MetadataTopic(name=name)]
    request = topics.MetadataRequest(topics=asked, allow_auto_topic_creation=False)

    def is_led(answer):
        return sum(one.leader_id >= 0 for one in answer.topics[0].partitions) == partitions

    return (await client.until(request, 11, is_led)).topics[0]


async def with_topics(client, name):
    size = topics.TopicSetting(name="max.message.bytes", value="5000")
    new = topics.NewTopic(name=name, num_partitions=1, replication_factor=1, configs=[size])
    for _ in range(2):
        await client.ask(topics.CreateTopicsRequest(topics=[new]))
        await shown(client, name, 1)
    for _ in range(2):
        grown = [topics.GrownTopic(name=name, count=2)]
        await client.ask(topics.CreatePartitionsRequest(topics=grown, timeout_ms=30_000))
        await shown(client, name, 2)
    place = {"resource_type": 2, "resource_name": name}
    await client.ask(
        topics.AlterConfigsRequest(resources=[topics.AlteredResource(**place, configs=[size])])
    )
    change = topics.SettingChange(name=size.name, config_operation=0, value=size.value)
    changed = topics.ChangedResource(**place, configs=[change])
    await client.ask(topics.ChangeConfigsRequest(resources=[changed]))
    for key in (size.name, "cleanup.policy"):
        asked = topics.AskedResource(**place, configuration_keys=[key])
        await client.ask(topics.DescribeConfigsRequest(resources=[asked]))


async def with_records(client, name):
    told = raw.Told(client, name)
    await told.served(name, 0)
    await told.produce("long", raw.batch(30))
    await told.produce("no partition", raw.batch(), index=7)
    await told.fetch("all", 0)
    await told.fetch("at the end", 30)
    await told.fetch("beyond the end", 31)
    for time_ms in (-1, -2):
        await told.offset("an end", time_ms)
    epoch = (await shown(client, name, 2)).partitions[0].leader_epoch
    asked = [records.LeaderEpochPartition(partition=0, leader_epoch=epoch)]
    topic = records.LeaderEpochTopic(topic=name, partitions=asked)
    await client.ask(records.LeaderEpochRequest(topics=[topic]))
    dirs = [cluster.TopicPartitions(topic=name, partitions=[0])]
    await client.ask(cluster.DescribeLogDirsRequest(topics=dirs), 2)
    below = [records.DeleteRecordsPartition(partition_index=0, offset=2)]
    topic = records.DeleteRecordsTopic(name=name, partitions=below)
    await client.ask(records.DeleteRecordsRequest(topics=[topic], timeout_ms=30_000))


async def with_a_group(client, name):
    await client.ask(groups.FindCoordinatorRequest(key=name))
    member = (await client.ask(raw.join(name))).member_id
    generation = (await client.ask(raw.join(name, member))).generation_id
    who = {"group_id": name, "generation_id": generation, "member_id": member}
    parts = [groups.SyncedAssignment(member_id=member, assignment=b"part")]
    for protocol in ("range", None, "other"):
        named = {"protocol_type": protocol and "consumer", "protocol_name": protocol}
        await client.ask(groups.SyncGroupRequest(**who, **named, assignments=parts))
    await client.ask(groups.HeartbeatRequest(**who))
    await client.ask(groups.DescribeGroupsRequest(groups=[name]))
    leaving = [groups.LeavingMember(member_id=member)]
    await client.ask(groups.LeaveGroupRequest(group_id=name, members=leaving))
    one = groups.CommittedPartition(partition_index=0, committed_offset=5, committed_metadata="")
    committed = [groups.CommittedTopic(name=name, partitions=[one])]
    await client.ask(groups.OffsetCommitRequest(group_id=name, topics=committed))
    asked = [groups.OffsetFetchTopic(name=name, partition_indexes=[0])]
    await client.ask(groups.OffsetFetchRequest(group_id=name, topics=asked))
    for _ in range(2):
        await client.ask(groups.DeleteGroupsRequest(groups_names=[name]))


async def with_a_transaction(client, name):
    await client.ask(groups.FindCoordinatorRequest(key=name, key_type=1))
    init = records.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)
    await client.ask(init)
    mine = await client.ask(init)
    for epoch in (mine.producer_epoch - 1, mine.producer_epoch):
        who = {"transactional_id": name, "producer_id": mine.producer_id, "producer_epoch": epoch}
        added = who | {"topics": [txn.AddedTopic(name=name, partitions=[1])]}
        added = {f"v3_and_below_{key}": value for key, value in added.items()}
        await client.ask(txn.AddPartitionsToTxnRequest(**added))
        await client.ask(txn.AddOffsetsToTxnRequest(**who, group_id=name))
        await client.ask(txn.EndTxnRequest(**who, committed=True))
    missing = markers.ProducersTopic(name=f"{name}-missing", partition_indexes=[0])
    marker = markers.TxnMarker(
        producer_id=mine.producer_id, producer_epoch=mine.producer_epoch, transaction_result=False,
        topics=[missing], coordinator_epoch=0,
    )  # fmt: skip
    await client.ask(markers.WriteTxnMarkersRequest(markers=[marker]))


async def with_acls(client, name):
    rule = {"operation": 3, "permission_type": 3}
    acl = acls.AclCreation(
        resource_type=2, resource_name=name, principal="User:a", host="*", **rule
    )
    await client.ask(acls.CreateAclsRequest(creations=[acl]))
    wanted = acls.AclFilter(resource_type_filter=2, resource_name_filter=name, **rule)
    await client.until(wanted, 1, lambda answer: answer.resources)
    await client.ask(wanted)
    await client.ask(acls.DeleteAclsRequest(filters=[wanted]))


async def with_deletions(client, name):
    known = topics.TopicToDelete(topic_id=(await shown(client, name, 2)).topic_id)
    request = topics.DeleteTopicsRequest(topics=[known], topic_names=[name], timeout_ms=30_000)
    await client.ask(request)
    for one in (topics.TopicToDelete(name="missing"), topics.TopicToDelete(topic_id=b"x" * 16)):
        await client.ask(replace(request, topics=[one], topic_names=["missing"]))


async def responses(address, turn):
    async with Pinned(address, turn) as client:
        await client.ask(ApiVersionsRequest(client_software_name="a", client_software_version="1"))
        await client.log_in(Login(user="admin", password=b"secret", mechanism="PLAIN"), "")
        for program in (
            with_topics, with_records, with_a_group, with_a_transaction, with_acls, with_deletions,
        ):  # fmt: skip
            await program(client, f"turn-{turn}")
        return client.told


@pytest.fixture(scope="module")
def kafka_28(tmp_path_factory):
    directory = tmp_path_factory.mktemp("kafka")
    with SourceCluster(directory, "2.8.2", protocol="SASL_PLAINTEXT", settings=LOGINS) as kafka:
        yield kafka.start().client


async def test_every_version_of_kafka_28_is_answered(kafka_28):
    async with Pinned(kafka_28, 9) as client:
        offered = (await client.ask(ApiVersionsRequest())).api_keys
    assert {
        (api.name, version)
        for one in offered
        if (api := APIS.get(one.api_key))
        for version in range(one.min_version, one.max_version + 1)
        if version not in api.accepted
    } == OLD_FORMATS


@pytest.mark.parametrize("turn", range(max(map(len, PINNED.values()))))
async def test_each_pinned_version_gets_the_response_of_kafka_28(kafka_28, turn):
    with KafkaBroker(config={"broker.id": 0}, users={"admin": "secret"}) as broker:
        told = await responses(broker.bootstrap_servers, turn)
    expected = await responses(kafka_28, turn)
    assert {name for name, _, _ in told} == {name for name, own in PINNED.items() if own[turn:]}
    different = [pair for pair in zip(told, expected, strict=True) if pair[0] != pair[1]]
    assert not different, "\n".join(f"ours:  {ours}\nKafka: {theirs}" for ours, theirs in different)


async def newest_responses(address, name):
    """The responses in those versions of Kafka 3 and 4 that differ by more than their encoding."""
    async with Pinned(address, 9) as client:
        await raw.Told(client, name).create()
        identity, found = (await topic_ids(client))[name], []
        for one, index in (identity, 0), (identity, 7), (b"x" * 16, 0):
            found.append(await by_id.produce(client, one, index))
            fetched = await by_id.fetch(client, one, index)
            # Beside an error, Kafka's list is empty and ours is null, which clients treat alike.
            found.append(replace(fetched, aborted_transactions=fetched.aborted_transactions or ()))
        for time_ms, version in product((-4, -5), (7, 8, 9, 10)):
            asked = [records.ListOffsetsPartition(partition_index=0, timestamp=time_ms)]
            topic = records.ListOffsetsTopic(name=name, partitions=asked)
            found.append(await client.ask(records.ListOffsetsRequest(topics=[topic]), version))
        for kind in (0, 1):
            request = groups.FindCoordinatorRequest(key_type=kind, coordinator_keys=[name, "other"])
            answer = await client.ask(request, 6)
            found.append([(one.key, one.error_code) for one in answer.coordinators])
        found.append(await client.ask(groups.DescribeGroupsRequest(groups=[name]), 6))
        request = markers.ListTransactionsRequest(transactional_id_pattern="(")
        found.append(await client.ask(request, 2))
        request = cluster.ListConfigResourcesRequest(resource_types=[99])
        return plain([*found, await client.ask(request, 1)])


async def test_the_newest_versions_get_the_responses_of_kafka(real, ours):
    told, expected = [await newest_responses(address, "newest") for address in (ours, real)]
    different = [pair for pair in zip(told, expected, strict=True) if pair[0] != pair[1]]
    assert not different, "\n".join(f"ours:  {ours}\nKafka: {theirs}" for ours, theirs in different)


async def pages(address, name):
    async with Pinned(address, 9) as client:
        names = [f"{name}-{letter}" for letter in "abc"]
        for topic, count in zip(names, (3, 2, 0), strict=True):
            if count:
                await raw.Told(client, topic).create(partitions=count)
        asked = [topics.NamedTopic(name=one) for one in reversed(names)]
        found = []
        for limit in (2, 4, 2000):
            request = topics.DescribePartitionsRequest(topics=asked, response_partition_limit=limit)
            while True:
                answer = await client.ask(request)
                found.append(plain(answer))
                if (cursor := answer.next_cursor) is None:
                    break
                request = replace(request, cursor=cursor)
        for topic, index in (("other", 0), (names[0], -1)):
            cursor = topics.PartitionCursor(topic_name=topic, partition_index=index)
            answer = await client.ask(replace(request, cursor=cursor))
            found.append({one.error_code for one in answer.topics})
        everything = await client.ask(topics.DescribePartitionsRequest())
        return [*found, [one.name for one in everything.topics if one.name in names]]


async def test_describe_topic_partitions_has_the_pages_of_kafka(real, ours):
    assert await pages(ours, "paged") == await pages(real, "paged")
