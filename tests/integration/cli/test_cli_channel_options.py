"""The options of the commands for channels, against one real ``woodpecker up``."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.kit.servers.member import WOODPECKER
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.testing.servers.process import ServerProcess, free_port


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("service")
    port, kafka, http = free_port(), f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    store = str(directory / "store")
    server = ServerProcess(
        [
            *WOODPECKER,
            "up",
            "--store",
            store,
            "--port",
            str(port),
            "--kafka",
            kafka,
            "--http",
            http,
        ],
        ready_url=f"http://{http}/readyz",
        data_dir=directory / "server",
    )
    server.store, server.channels, server.kafka = store, f"127.0.0.1:{port}", kafka
    server.spawn()
    try:
        asyncio.run(server.wait_ready(60))
        yield server
    finally:
        asyncio.run(server.kill())


@pytest.fixture
def cli(server):
    return Cli(server.store)


def consumed(cli, name, *options):
    lines = cli.ok("consume", name, "--format", "jsonl", *options).splitlines()
    return [json.loads(line) for line in lines]


def test_a_second_source_of_keys_is_refused(cli):
    cli.ok("channel", "create", "twice")
    for words in (
        ("--key", "flag", "-m", '{"id":"field"}'),
        ("--format", "jsonl", "-m", '{"payload":"b","key":"line"}'),
    ):
        assert "--key-from" in cli.fails(3, "produce", "twice", "--key-from", "id", *words)
    assert consumed(cli, "twice") == []


def test_options_apply_to_messages_on_the_command_line(cli):
    cli.ok("channel", "create", "typed")
    cli.ok("produce", "typed", "--key-from", "id", "-m", '{"id":"a"}')
    cli.ok(
        "produce", "typed", "--format", "jsonl", "--transaction", "-m", '{"payload":"b","key":"k"}'
    )
    found = [(one["key"], one["payload"]) for one in consumed(cli, "typed")]
    assert found == [("a", '{"id":"a"}'), ("k", "b")]


def test_keys_and_payloads_may_be_any_bytes(cli):
    cli.ok("channel", "create", "bytes")
    cli.ok("produce", "bytes", "--key", "\udce4", "-m", "a")
    cli.ok("broadcast", "once", "--to", "bytes", "--payload", "\udce4")
    assert cli.ok("consume", "bytes", "--key", "\udce4", "--template", "%k\udce4") == b"\xe4\xe4\n"
    assert cli.ok("consume", "bytes", "--property", "a=\udce4") == b""
    assert cli.ok("consume", "bytes") == b"a\n\xe4\n"


@pytest.mark.parametrize(
    ("end", "partitions", "said"),
    [
        ("20261201", 1, "a seq beyond the end"),
        ("2999-01-01T00:00Z", 1, "in the future"),
        ("tick:4000000000000000", 2, "in the future"),
    ],
)
def test_without_follow_nothing_is_waited_for(cli, end, partitions, said):
    name = f"ends-{end[:4]}"
    cli.ok("channel", "create", name, "--partitions", str(partitions))
    cli.ok("produce", name, "-m", "a")
    done = cli("consume", name, "--to", end)
    assert (done.exit_code, done.stdout, said in done.stderr) == (0, "a\n", True)


def test_with_follow_the_end_is_waited_for(cli, server):
    cli.ok("channel", "create", "waits")
    first = cli.json("produce", "waits", "-m", "a")["first"]["seq"]
    assert cli.ok("consume", "waits", "--to", str(first + 1)) == b"a\n"

    def send():
        with (
            wp.blocking.streaming.connect(server.channels) as client,
            client.open_channel("waits").producer() as producer,
        ):
            producer.send_many([b"b"] * 100)

    with ThreadPoolExecutor() as pool:
        sent = pool.submit(send)
        lines = cli.ok("consume", "waits", "--follow", "--to", str(first + 50)).splitlines()
        sent.result()
    assert (lines[0], set(lines[1:])) == (b"a", {b"b"})
    assert len(lines) <= 50


def _as_kafka_sees(server, topic, count):
    consumer = Consumer({"bootstrap.servers": server.kafka, "group.id": "g"})
    try:
        consumer.assign([TopicPartition(topic, index, 0) for index in range(2)])
        return {one.value(): (one.partition(), one.offset()) for one in consumer.consume(count, 30)}
    finally:
        consumer.close()


def test_each_message_has_the_partition_and_offset_that_kafka_clients_see(cli, server):
    cli.ok("channel", "create", "parts", "--partitions", "2")
    typed = [word for at in range(8) for word in ("-m", json.dumps({"id": at % 4, "n": at}))]
    assert b"8 messages to parts, which has 2" in cli.ok(
        "produce", "parts", "--key-from", "id", *typed
    )
    cli.ok("produce", "parts:1", "--transaction", "-m", "t0", "-m", "t1")
    producer = Producer({"bootstrap.servers": server.kafka, "linger.ms": 1000})
    for at in range(4):
        producer.produce("parts", f"k{at}", key=str(at % 2), partition=1)
    assert producer.flush(30) == 0
    places = _as_kafka_sees(server, "parts", 14)

    def of(messages):
        return {one["payload"].encode(): (one["partition"], one["offset"]) for one in messages}

    assert of(consumed(cli, "parts")) == places
    assert of(consumed(cli, "parts", "--follow", "--limit", "14")) == places
    for options in (("parts", "--key", "1"), ("parts", "--key", "3"), ("parts:1",)):
        some = of(consumed(cli, *options))
        assert some and some.items() < places.items()
    assert set(cli.ok("consume", "parts:1", "--template", "%p").split()) == {b"1"}
    with wp.blocking.streaming.connect(server.channels) as client:
        # So little credit makes the server split every batch.
        messages = client.open_channel("parts").consume(end="tail", credit_bytes=100)
        assert {one.payload: (one.partition, one.offset) for one in messages} == places
    cli.ok("channel", "create", "copy")
    line = json.dumps(consumed(cli, "parts")[0])
    assert cli.json("produce", "copy", "--format", "jsonl", "-m", line)["count"] == 1


def test_subscriptions_show_their_partitions(cli):
    cli.ok("channel", "create", "subs", "--partitions", "2")
    cli.ok("produce", "subs", "-m", "a", "-m", "b")
    cli.ok("subscribe", "subs", "mailer", "--from", "earliest", "--limit", "1")
    done = cli("subscribe", "subs", "mailer", "--from", "earliest", "--limit", "1")
    assert (done.stdout, "--from has no effect" in done.stderr) == ("b\n", True)
    rows = [
        line.split()[:2] for line in cli.ok("subscription", "list", "subs").decode().splitlines()
    ]
    assert [rows[0], *rows[2:]] == [["subscription", "partition"], ["mailer", "0"], ["mailer", "1"]]
    assert cli.json("subscription", "list", "subs:1", "--count-for-s", "1m")[0]["partition"] == 1
    assert b"partition 1: acknowledged up to" in cli.ok(
        "subscription", "describe", "subs", "mailer"
    )


def test_a_creation_of_several_channels_that_fails_does_not_claim_to_have_done_nothing(cli):
    cli.ok("channel", "create", "taken")
    assert "may have been created" in cli.fails(5, "channel", "create", "before", "taken")
    assert "may have been created" not in cli.fails(5, "channel", "create", "taken")


def test_what_exist_ok_leaves_as_it_is_is_named(cli):
    options = ("--partitions", "2", "--own-log", "--retention-age-s", "7d", "--attribute", "a=1")
    for _ in range(2):
        cli.ok("channel", "create", "same", "--exist-ok", *options)
    cli.ok("channel", "create", "plain")
    said = cli("channel", "create", "plain", "--exist-ok", *options).stderr
    named = {line.split()[1] for line in said.splitlines()}
    assert named == {word for word in options if word.startswith("--")}


@pytest.mark.parametrize("command", ["channel create many --partitions", "assignment add"])
def test_a_number_that_the_protocol_cannot_carry_is_one_line(cli, command):
    assert "out of range" in cli.fails(3, *command.split(), "9" * 20)
