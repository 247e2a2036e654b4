"""What a test can do with its ``KafkaBroker``, and the Kafka port of ``Standalone`` beneath it."""

import asyncio
import socket
import threading
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.kafka.first_message import VALUE, with_confluent_kafka
from tests.kafka.test_mirror import until

import woodpecker as wp
from woodpecker.testing.kafka import KafkaBroker, KafkaRecord

WAIT_S = 60
QUICK = {"reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 50, "log_level": 0}


@pytest.fixture
def broker(woodpecker_kafka):
    return woodpecker_kafka


def producer_of(broker, **settings):
    dotted = {name.replace("_", "."): value for name, value in settings.items()}
    return Producer({"bootstrap.servers": broker.bootstrap_servers, **QUICK, **dotted})


def consumer_of(broker):
    settings = {"group.id": "g", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50}
    return Consumer({"bootstrap.servers": broker.bootstrap_servers, **QUICK, **settings})


def values(broker, topic="t", **waiting):
    return [record.value for record in broker.records(topic, timeout_s=WAIT_S, **waiting)]


def address_of(servers):
    host, _, port = servers.partition(":")
    return host, int(port)


def test_records_are_returned_as_they_were_sent(broker):
    broker.create_topic("t", partitions=2, config={"retention.ms": -1})
    producer = producer_of(broker, compression_type="zstd")
    headers = [("a", b"1"), ("a", None)]
    producer.produce("t", None, key=b"", partition=1, headers=headers, timestamp=5)
    producer.produce("t", b"", partition=0, timestamp=6)
    producer.produce("t", b"x" * 999, key=b"k", partition=0, timestamp=7)
    assert broker.records("t", at_least=3, timeout_s=WAIT_S) == [
        KafkaRecord(partition=0, offset=0, key=None, value=b"", headers=[], timestamp_ms=6),
        KafkaRecord(partition=0, offset=1, key=b"k", value=b"x" * 999, headers=[], timestamp_ms=7),
        KafkaRecord(partition=1, offset=0, key=b"", value=None, headers=headers, timestamp_ms=5),
    ]
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    (deleting,) = admin.delete_records([TopicPartition("t", 0, 1)]).values()
    deleting.result(WAIT_S)
    assert [(one.partition, one.offset) for one in broker.records("t")] == [(0, 1), (1, 0)]


def test_only_committed_records_are_returned_and_a_transaction_outlives_a_restart(broker):
    producer = producer_of(broker, transactional_id="a")
    producer.init_transactions(WAIT_S)
    for value, end in (b"1", "abort"), (b"2", "commit"), (b"3", "abort"), (b"4", ""):
        producer.begin_transaction()
        producer.produce("t", value)
        assert producer.flush(WAIT_S) == 0
        if end:
            getattr(producer, f"{end}_transaction")(WAIT_S)
    assert values(broker) == [b"2"]
    broker.restart()
    producer.commit_transaction(WAIT_S)
    assert values(broker, at_least=2) == [b"2", b"4"]


def test_a_restart_keeps_the_port_the_records_and_the_offsets(broker):
    servers, producer = broker.bootstrap_servers, producer_of(broker, enable_idempotence=True)
    cluster = producer.list_topics(timeout=WAIT_S).cluster_id
    for value in b"1", b"2":
        producer.produce("t", value)
        assert producer.flush(WAIT_S) == 0
        consumer = consumer_of(broker)
        consumer.subscribe(["t"])
        assert consumer.poll(WAIT_S).value() == value
        consumer.close()
        broker.restart()
    assert values(broker) == [b"1", b"2"]
    assert broker.bootstrap_servers == servers
    assert producer_of(broker).list_topics(timeout=WAIT_S).cluster_id == cluster


@pytest.mark.parametrize(("is_idempotent", "copies"), [(True, 1), (False, 2)])
def test_a_lost_acknowledgement_doubles_a_record_without_idempotence(broker, is_idempotent, copies):
    producer = producer_of(broker, enable_idempotence=is_idempotent)
    producer.produce("t", b"first")
    assert producer.flush(WAIT_S) == 0
    broker.delay_responses(3600)
    producer.produce("t", b"again")
    assert values(broker, at_least=2) == [b"first", b"again"]
    assert producer.flush(0.1) == 1
    broker.delay_responses(0)
    broker.drop_connections()
    assert producer.flush(WAIT_S) == 0
    assert values(broker) == [b"first"] + [b"again"] * copies


def test_an_outage_lasts_until_its_block_ends(broker):
    broker.create_topic("t")
    errors = []
    with broker.outage():
        broker.restart()
        broker.drop_connections()
        impatient, patient = producer_of(broker, message_timeout_ms=200), producer_of(broker)
        impatient.produce("t", b"lost", on_delivery=lambda error, _: errors.append(error.code()))
        patient.produce("t", b"late")
        assert impatient.flush(WAIT_S) == 0
        assert errors == [KafkaError._MSG_TIMED_OUT]
    assert values(broker, at_least=1) == [b"late"]


async def test_it_works_where_an_event_loop_is_running():
    with KafkaBroker() as one, KafkaBroker() as other:
        async with AIOKafkaProducer(bootstrap_servers=one.bootstrap_servers) as producer:
            await producer.send_and_wait("t", b"1")
            one.restart()
            await producer.send_and_wait("t", b"2")
        assert values(one) == [b"1", b"2"]
        with pytest.raises(wp.NotFound, match="no topic 't'"):
            other.records("t")


def test_mistakes_are_named(broker):
    broker.create_topic("t")
    with pytest.raises(wp.AlreadyExists):
        broker.create_topic("t")
    with pytest.raises(wp.InvalidRequest, match="a topic's name"):
        broker.create_topic("a b")
    with pytest.raises(wp.InvalidRequest, match="partitions=0"):
        broker.create_topic("u", partitions=0)
    with pytest.raises(wp.InvalidRequest, match=r"retention\.ms"):
        broker.create_topic("u", config={"retention.ms": "long"})
    with pytest.raises(wp.InvalidRequest, match="seconds=-1"):
        broker.delay_responses(-1)
    with pytest.raises(TimeoutError, match="has 0 of 1 records"):
        broker.records("t", at_least=1, timeout_s=0)
    with pytest.raises(TimeoutError, match="does not exist"):
        broker.records("u", at_least=1, timeout_s=0)


def test_closing_ends_open_connections_and_leaves_no_thread():
    threads = set(threading.enumerate())
    broker = KafkaBroker().start()
    address = address_of(broker.bootstrap_servers)
    with socket.create_connection(address, WAIT_S) as client:
        broker.create_topic("t")
        broker.close()
        assert client.recv(1) == b""
    broker.close()
    assert set(threading.enumerate()) <= threads
    with pytest.raises(wp.Closed, match="not running"):
        broker.records("t")
    with broker, pytest.raises(wp.NotFound):
        broker.records("t")


def test_closing_beside_clients_that_keep_connecting_leaks_no_socket():
    def keep_connecting(address, has_begun, is_over):
        with suppress(OSError):
            while not is_over.is_set():
                socket.create_connection(address, 0.2).close()
                has_begun.set()
        has_begun.set()

    KafkaBroker().start().close()
    (host,) = [one for one in psutil.Process().children() if "kafka_host" in str(one.cmdline())]
    for _ in range(10):
        has_begun, is_over = threading.Event(), threading.Event()
        with KafkaBroker() as broker:
            args = address_of(broker.bootstrap_servers), has_begun, is_over
            client = threading.Thread(target=keep_connecting, args=args)
            client.start()
            has_begun.wait()
            broker.restart()
        is_over.set()
        client.join()
    # Only the socket on which the process takes calls is left.
    until(lambda: len(host.net_connections("tcp")) == 1)


def test_standalone_shares_its_channels_with_kafka_clients(tmp_path):
    with wp.blocking.connect(tmp_path) as store:
        with wp.blocking.streaming.Standalone(store, kafka_port=0) as service:
            with_confluent_kafka(service.bootstrap_servers, "t")
        with wp.blocking.streaming.Standalone(store) as service, service.connect() as client:
            assert [one.payload for one in client.open_channel("t").consume(end="tail")] == [VALUE]
            with pytest.raises(wp.InvalidRequest, match="kafka_port"):
                _ = service.bootstrap_servers


async def test_a_standalone_that_cannot_start_leaves_nothing_behind(broker):
    async with wp.connect("memory://") as store:
        with pytest.raises(wp.InvalidRequest, match="kafka_port='9092'"):
            wp.streaming.Standalone(store, kafka_port="9092")
        tasks, taken = asyncio.all_tasks(), address_of(broker.bootstrap_servers)[1]
        service = wp.streaming.Standalone(store, kafka_port=taken)
        with pytest.raises(wp.Unavailable, match="choose another kafka_port"):
            await service.__aenter__()
        assert asyncio.all_tasks() <= tasks
        with pytest.raises(wp.Closed):
            _ = service.bootstrap_servers
        async with wp.streaming.Standalone(store, kafka_port=0) as service:
            assert service.bootstrap_servers.startswith("127.0.0.1:")


def test_arguments_of_the_wrong_type_are_refused_by_name():
    with KafkaBroker() as broker:
        for call, name in (
            (lambda: broker.create_topic("t", config=["a"]), "config="),
            (lambda: broker.records("t", at_least="1"), "at_least="),
            (lambda: broker.records(None), "None"),
        ):
            with pytest.raises(wp.InvalidRequest, match=name):
                call()


def test_native_and_kafka_clients_share_the_topics_through_a_restart(broker, woodpecker_client):
    channel = woodpecker_client.create_channel("t")
    with channel.producer() as native:
        native.send(b"before")
        broker.restart()
        native.send(b"after")
    (producer := producer_of(broker)).produce("t", b"kafka")
    assert producer.flush(WAIT_S) == 0
    assert values(broker) == [b"before", b"after", b"kafka"]
    assert [message.payload for message in channel.consume(end="tail")] == values(broker)


@pytest.mark.woodpecker_kafka(users={"ann": "hers"}, config={"super.users": "User:ann"})
async def test_native_clients_need_no_login_and_meet_the_brokers_faults(broker):
    async def is_served():
        async with wp.streaming.connect(broker.address, timeout_s=0.2) as hasty:
            with suppress(wp.Unavailable):
                return await hasty.open_channel("t")

    broker.create_topic("t")
    # The first use of the address opens the socket, which must join the outage.
    with broker.outage():
        assert not await is_served()
    async with wp.streaming.connect(broker.address) as client:
        assert await client.open_channel("t")
    with broker.outage():
        assert not await is_served()
    broker.delay_responses(WAIT_S)
    assert not await is_served()


def test_each_broker_has_its_own_socket_and_leaves_no_file(broker, woodpecker_client):
    woodpecker_client.create_channel("t")
    with KafkaBroker() as other, wp.blocking.streaming.connect(other.address) as client:
        assert client.describe_channels() == []
        path = Path(other.address.removeprefix("unix:"))
        assert path.exists()
    assert not list(path.parent.glob(f"{path.name}*"))
    with pytest.raises(wp.Closed):
        _ = other.address
