"""The settings and users of the test broker, and the command that runs one."""

import asyncio
import json
import subprocess
import sys

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import admin as kafka
from tests.docs.pages import ROOT
from tests.kafka import raw
from tests.kafka.conftest import up_for_kafka
from tests.kafka.test_broker_for_tests import WAIT_S, address_of, producer_of, values
from tests.processes import running
from tests.tiers import first_in_ci

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.ports import free_port
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire import consumer_groups_api, share_fetch_api, share_groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.kafka import KafkaBroker
from woodpecker.testing.kafka_host import options

USERS = {"admin": "secret", "ann": "hers"}
LOCK = "share.record.lock.duration.ms"
SEND = """
import os, sys
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]})
sys.exit(len(producer.list_topics(timeout=60).topics["orders"].partitions))
"""


def admin_of(address, **login):
    return kafka.AdminClient({"bootstrap.servers": address, "log_level": 0, **login})


def login(user, mechanism="PLAIN", password=None):
    return {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password or USERS[user],
    }


def result(futures):
    (future,) = futures.values()
    return future.result(WAIT_S)


def settings_of(admin, kind, name):
    found = result(admin.describe_configs([kafka.ConfigResource(kind, name)]))
    return {name: one.value for name, one in found.items()}


def change(admin, kind, name, setting, value, operation=kafka.AlterConfigOpType.SET):
    entry = kafka.ConfigEntry(setting, value, incremental_operation=operation)
    resource = kafka.ConfigResource(kind, name, incremental_configs=[entry])
    result(admin.incremental_alter_configs([resource]))


async def session_errors(address, *sessions_ms):
    async with KafkaClient(*address_of(address)) as client:
        return [(await client.ask(raw.join("g", session_ms=one))).error_code for one in sessions_ms]


def test_the_environment_of_a_compose_file():
    port = free_port()
    config = {
        "KAFKA_NODE_ID": 0,
        "KAFKA_CFG_NUM_PARTITIONS": "2",
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": 1,
        "KAFKA_LOG_RETENTION_HOURS": 5,
        "log.retention.minutes": 1,
    }
    with KafkaBroker(port=port, config=config) as broker:
        assert broker.bootstrap_servers == f"127.0.0.1:{port}"
        broker.restart()
        admin = admin_of(f"localhost:{port}")
        broker.create_topic("a")
        result(admin.create_topics([kafka.NewTopic("b")]))
        producer_of(broker).list_topics("c", WAIT_S)
        found = admin.list_topics(timeout=WAIT_S)
        assert (list(found.brokers), found.controller_id) == ([0], 0)
        assert [len(found.topics[name].partitions) for name in "abc"] == [2, 2, 2]
        assert settings_of(admin, "topic", "c")["retention.ms"] == "60000"
        shown = settings_of(admin, "broker", "0")
        assert shown["advertised.listeners"] == f"PLAINTEXT://127.0.0.1:{port}"
        assert (shown["num.partitions"], shown["group.min.session.timeout.ms"]) == ("2", "6000")
        with pytest.raises(wp.Unavailable, match=f"cannot listen on 127.0.0.1:{port}"):
            KafkaBroker(port=port).start()


@pytest.mark.woodpecker_kafka(
    config={
        "CLUSTER_ID": "AAAAAAAAAAAAAAAAAAAAAg",
        "KAFKA_DELETE_TOPIC_ENABLE": "false",
        "KAFKA_MESSAGE_MAX_BYTES": 50,
        "KAFKA_CREATE_TOPICS": "t:3:1, prices:1:1:compact",
    }
)
def test_the_id_topics_and_limits_of_a_compose_file(woodpecker_kafka):
    woodpecker_kafka.restart()
    admin = admin_of(woodpecker_kafka.bootstrap_servers)
    with pytest.raises(KafkaException, match="TOPIC_DELETION_DISABLED"):
        result(admin.delete_topics(["t"]))
    found = admin.list_topics(timeout=WAIT_S)
    assert (found.cluster_id, len(found.topics["t"].partitions)) == ("AAAAAAAAAAAAAAAAAAAAAg", 3)
    shown = settings_of(admin, "topic", "prices")
    assert (shown["cleanup.policy"], shown["max.message.bytes"]) == ("compact", "50")
    shown = settings_of(admin, "broker", "1")
    assert (shown["delete.topic.enable"], shown["message.max.bytes"]) == ("false", "50")
    assert delivery(woodpecker_kafka, {}) == [KafkaError.MSG_SIZE_TOO_LARGE]
    change(admin, "topic", "t", "max.message.bytes", "1000")
    assert delivery(woodpecker_kafka, {}) == [None]


@pytest.mark.woodpecker_kafka(config={"auto.create.topics.enable": False})
def test_topics_need_not_be_created_automatically(woodpecker_kafka):
    (topic,) = producer_of(woodpecker_kafka).list_topics("t", WAIT_S).topics.values()
    assert topic.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART


@pytest.mark.woodpecker_kafka(
    config={
        "group.min.session.timeout.ms": 1000,
        "group.max.session.timeout.ms": 2000,
        "group.consumer.heartbeat.interval.ms": 20,
        "group.consumer.session.timeout.ms": 100,
    }
)
async def test_the_sessions_of_both_protocols(woodpecker_kafka):
    refused, admitted = Error.INVALID_SESSION_TIMEOUT, Error.MEMBER_ID_REQUIRED
    errors = await session_errors(woodpecker_kafka.bootstrap_servers, 999, 1000, 2000, 2001)
    assert errors == [refused, admitted, admitted, refused]
    async with KafkaClient(*address_of(woodpecker_kafka.bootstrap_servers)) as client:
        join = consumer_groups_api.ConsumerHeartbeatRequest(
            group_id="new", member_id="m", member_epoch=0, rebalance_timeout_ms=60_000,
            subscribed_topic_names=["t"], topic_partitions=[],
        )  # fmt: skip
        assert (await client.ask(join)).heartbeat_interval_ms == 20
        describe = consumer_groups_api.ConsumerDescribeRequest(group_ids=["new"])
        # The usual session would last 45 s.
        async with asyncio.timeout(30):
            while (await client.ask(describe)).groups[0].members:
                await asyncio.sleep(0.05)


@pytest.mark.woodpecker_kafka(
    config={
        "group.share.record.lock.duration.ms": 2000,
        "group.share.min.record.lock.duration.ms": 1500,
        "group.share.max.record.lock.duration.ms": 5000,
        "group.share.heartbeat.interval.ms": 150,
    }
)
async def test_the_locks_of_share_groups(woodpecker_kafka):
    admin = admin_of(woodpecker_kafka.bootstrap_servers)
    assert settings_of(admin, "group", "g")[LOCK] == "2000"
    for value in ("1499", "5001"):
        with pytest.raises(KafkaException, match="from 1500 to 5000"):
            change(admin, "group", "g", LOCK, value)
    change(admin, "group", "g", "share.auto.offset.reset", "earliest")
    producer = producer_of(woodpecker_kafka)
    producer.produce("t", b"job")
    assert producer.flush(WAIT_S) == 0
    async with KafkaClient(*address_of(woodpecker_kafka.bootstrap_servers)) as client:
        who = {"group_id": "g", "member_id": "m"}
        join = share_groups_api.ShareHeartbeatRequest(
            **who, member_epoch=0, subscribed_topic_names=["t"]
        )
        while not (joined := await client.ask(join)).assignment.topic_partitions:
            pass
        assert joined.heartbeat_interval_ms == 150
        topic = share_fetch_api.ShareTopic(
            topic_id=joined.assignment.topic_partitions[0].topic_id,
            partitions=[share_fetch_api.SharePartition(partition_index=0)],
        )
        fetch = share_fetch_api.ShareFetchRequest(
            **who, share_session_epoch=0, max_wait_ms=30_000, topics=[topic]
        )
        assert (await client.ask(fetch)).acquisition_lock_timeout_ms == 2000


@pytest.mark.parametrize("setting", [{"no.such.thing": "1"}, {"segment.bytes": "many"}])
def test_topic_settings_are_refused_as_in_kafka(woodpecker_kafka, setting):
    ((name, value),) = setting.items()
    admin = admin_of(woodpecker_kafka.bootstrap_servers)
    with pytest.raises(wp.InvalidRequest, match=name):
        woodpecker_kafka.create_topic("prepared", config=setting)
    with pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{name}"):
        result(admin.create_topics([kafka.NewTopic("t", config=setting)]))
    woodpecker_kafka.create_topic("t")
    with pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{name}"):
        change(admin, "topic", "t", name, value)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"port": "9092"}, "port='9092'"),
        ({"port": 65_536}, "port=65536"),
        ({"config": ["a"]}, "config="),
        ({"config": {1: 2}}, "config="),
        ({"config": {"\ud800": 2}}, "is invalid"),
        ({"config": {"num.partition": 2}}, "did you mean num.partitions"),
        ({"config": {"KAFKA_HEAP_OPTS": "-Xmx1g"}}, "'KAFKA_HEAP_OPTS': leave it out"),
        ({"config": {"KAFKA_LISTENERS": "PLAINTEXT://:9092"}}, "give only a port"),
        ({"config": {"num.partitions": 0}}, "num.partitions='0'"),
        ({"config": {"num.partitions": 2.5}}, "whole number"),
        ({"config": {"auto.create.topics.enable": "yes"}}, "true or false"),
        ({"config": {"node.id": 1, "broker.id": 2}}, "differ"),
        ({"config": {"group.max.session.timeout.ms": 5}}, "must be at most group.max.session"),
        ({"config": {"super.users": "User:ann"}}, "need users"),
        ({"config": {"super.users": "ann"}, "users": USERS}, "User:admin;User:ann"),
        ({"config": {"CLUSTER_ID": ""}}, "cluster.id=''"),
        ({"config": {"delete.topic.enable": "no"}}, "delete.topic.enable='no'"),
        ({"config": {"message.max.bytes": 1 << 30}}, "to 16777216"),
        ({"config": {"create.topics": "a:0:1"}}, "create.topics has 'a:0:1'"),
        ({"config": {"create.topics": "a:1:1,a:2:1"}}, "'a' twice"),
        ({"config": {"create.topics": "a:1:1:shred"}}, "cleanup.policy"),
        ({"users": ["ann"]}, "users:"),
        ({"users": {"ann": ""}}, "users:"),
        ({"users": {"*": "x"}}, "user name"),
        ({"users": {"a": "x", "a:b": "x"}}, "choose another name"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_a_wrong_option_is_refused_by_name(arguments, text):
    with pytest.raises(wp.InvalidRequest, match=text):
        KafkaBroker(**arguments).start()


def test_the_manual_names_every_setting():
    page = (ROOT / "docs/reference/test-broker-settings.md").read_text(encoding="utf-8")
    assert not [name for name in (*options.APPLIED, *options.NEEDLESS) if f"`{name}`" not in page]


def delivery(broker, settings):
    errors, producer = [], producer_of(broker, **settings)
    producer.produce("t", b"1", on_delivery=lambda error, _: errors.append(error and error.code()))
    producer.flush(WAIT_S)
    return errors


@pytest.mark.woodpecker_kafka(users=USERS)
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_users_log_in_and_may_do_everything(woodpecker_kafka, mechanism):
    assert delivery(woodpecker_kafka, login("ann", mechanism)) == [None]
    for settings in ({}, login("ann", mechanism, "wrong")):
        assert delivery(woodpecker_kafka, {"message.timeout.ms": 200, **settings}) != [None]
    assert values(woodpecker_kafka) == [b"1"]


@pytest.mark.woodpecker_kafka(users=USERS, config={"super.users": "User:admin"})
def test_acls_decide_for_all_but_super_users(woodpecker_kafka):
    woodpecker_kafka.create_topic("t")
    assert delivery(woodpecker_kafka, login("ann")) == [KafkaError.TOPIC_AUTHORIZATION_FAILED]
    admin = admin_of(woodpecker_kafka.bootstrap_servers, **login("admin"))
    rule = (
        kafka.ResourceType.TOPIC, "t", kafka.ResourcePatternType.LITERAL, "User:ann", "*",
        kafka.AclOperation.WRITE, kafka.AclPermissionType.ALLOW,
    )  # fmt: skip
    result(admin.create_acls([kafka.AclBinding(*rule)]))
    described = result(admin.describe_user_scram_credentials(["ann"]))
    assert len(described.scram_credential_infos) == 2
    woodpecker_kafka.restart()
    assert delivery(woodpecker_kafka, login("ann")) == [None]
    admin = admin_of(woodpecker_kafka.bootstrap_servers, **login("admin"))
    assert len(result(admin.delete_acls([kafka.AclBindingFilter(*rule)]))) == 1
    assert delivery(woodpecker_kafka, login("ann")) == [KafkaError.TOPIC_AUTHORIZATION_FAILED]
    assert delivery(woodpecker_kafka, login("admin")) == [None]


@pytest.mark.woodpecker_kafka(users=USERS)
def test_a_denial_that_nothing_would_enforce_is_refused(woodpecker_kafka):
    rule = kafka.AclBinding(
        kafka.ResourceType.TOPIC, "t", kafka.ResourcePatternType.LITERAL, "User:ann", "*",
        kafka.AclOperation.WRITE, kafka.AclPermissionType.DENY,
    )  # fmt: skip
    admin = admin_of(woodpecker_kafka.bootstrap_servers, **login("ann"))
    with pytest.raises(KafkaException, match=r"SECURITY_DISABLED.*super\.users"):
        result(admin.create_acls([rule]))


def test_all_unknown_settings_are_named_at_once_and_none_hides_in_a_value():
    with pytest.raises(wp.InvalidRequest, match=r"KAFKA_JMX_PORT.*KAFKA_OPTS"):
        options.parse_options(0, {"KAFKA_JMX_PORT": "1", "KAFKA_OPTS": "a"}, {})
    with pytest.raises(wp.InvalidRequest, match="separately"):
        options.parse_options(0, {"process.roles": "broker num.partitions=2"}, {})


def test_without_users_the_error_names_the_option(woodpecker_kafka):
    admin = admin_of(woodpecker_kafka.bootstrap_servers)
    anything = kafka.AclBindingFilter(
        kafka.ResourceType.ANY, None, kafka.ResourcePatternType.ANY, None, None,
        kafka.AclOperation.ANY, kafka.AclPermissionType.ANY,
    )  # fmt: skip
    with pytest.raises(KafkaException, match="the test broker's option `users`"):
        result(admin.delete_acls([anything]))


async def test_up_takes_partitions_and_the_limits_of_sessions(tmp_path):
    server = up_for_kafka(tmp_path)
    server.argv += ["--kafka-partitions", "3", "--kafka-rebalance-delay-ms", "7"]
    server.argv += ["--kafka-min-session-ms", "1000", "--kafka-max-session-ms", "2000"]
    try:
        await server.start()
        refused, admitted = Error.INVALID_SESSION_TIMEOUT, Error.MEMBER_ID_REQUIRED
        assert await session_errors(server.kafka, 999, 1000, 2001) == [refused, admitted, refused]
        admin = admin_of(server.kafka)
        result(admin.create_topics([kafka.NewTopic("t")]))
        assert len(admin.list_topics("t", WAIT_S).topics["t"].partitions) == 3
        assert settings_of(admin, "broker", "1")["group.initial.rebalance.delay.ms"] == "7"
    finally:
        server.cleanup()


@pytest.mark.parametrize(
    ("words", "code", "text"),
    first_in_ci(
        2,
        [
            (
                [
                    "--set",
                    "num.partitions=5",
                    "--topic",
                    "orders",
                    "--",
                    sys.executable,
                    "-c",
                    SEND,
                ],
                5,
                "",
            ),
            (["--topic", "orders:7", "--", sys.executable, "-c", SEND], 7, ""),
            (["--", "sh", "-c", "kill -9 $$"], 137, ""),
            (["--", "no-such-program"], 3, "cannot be run"),
            (["--set", "num.partitions"], 3, "--set"),
            (["--topic", "orders:x"], 3, "--topic"),
        ],
    ),
    ids=range(6),
)
def test_the_command_runs_a_program_and_has_its_exit_code(words, code, text):
    argv = [*WOODPECKER, "dev", "kafka", *words]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=2 * WAIT_S)
    assert (done.returncode, text in done.stderr) == (code, True), done.stderr


def test_the_command_serves_until_it_is_stopped():
    argv = [*WOODPECKER, "--output", "json", "dev", "kafka", "--user", "ann=hers"]
    with running(argv, stdout=subprocess.PIPE) as process:
        address = json.loads(process.stdout.readline())["bootstrap_servers"]
        assert admin_of(address, **login("ann")).list_topics(timeout=WAIT_S).brokers
        process.terminate()
        assert process.wait(WAIT_S) == 0
