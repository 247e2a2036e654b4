"""librdkafka and the commands meet a finished channel in a real server [C1800, C1801]."""

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from tests.kafka.test_key_guards import TIMEOUT_S, server  # noqa: F401  a fixture
from tests.unit.cli.kit import Cli

from woodpecker.blocking.streaming import connect

CONFLICT, FINISHED = 6, 19


def error_of(producer, topic, value):
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    return errors[0] and errors[0].code()


def test_producers_give_up_at_once_and_an_open_transaction_commits(server):  # noqa: F811
    service, options = server
    with connect(service.address) as client:
        chat, _ = client.create_channels(["chat", "other"])
        plain = [Producer(options | {"enable.idempotence": on}) for on in (False, True)]
        assert [error_of(producer, "chat", b"early") for producer in plain] == [None, None]
        in_txn = Producer(options | {"transactional.id": "turns"})
        in_txn.init_transactions(TIMEOUT_S)
        in_txn.begin_transaction()
        assert not error_of(in_txn, "chat", b"open")
        chat.finish()
        for producer in plain:
            assert error_of(producer, "chat", b"late") == KafkaError.POLICY_VIOLATION
            assert not error_of(producer, "other", b"still works")
        in_txn.commit_transaction(TIMEOUT_S)
        in_txn.begin_transaction()
        assert error_of(in_txn, "chat", b"late") == KafkaError.POLICY_VIOLATION
        with pytest.raises(KafkaException) as caught:
            in_txn.commit_transaction(TIMEOUT_S)
        assert caught.value.args[0].txn_requires_abort()
        in_txn.abort_transaction(TIMEOUT_S)
        written = [b"early", b"early", b"open"]
        assert [one.payload for one in chat.consume()] == written
        with chat.subscribe("jobs", shared=True) as jobs:
            assert len([jobs.ack(job) for job in jobs]) == len(written)
    consumer = Consumer(options | {"group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["chat"])
    assert [one.value() for one in consumer.consume(len(written), TIMEOUT_S)] == written
    consumer.close()


def test_the_commands_finish_and_end(server, tmp_path):  # noqa: F811
    cli = Cli(str(tmp_path / "store"))
    cli.ok("channel", "create", "chat")
    old = cli.ok("channel", "bookmark", "chat").decode()
    last = cli.json("produce", "chat", "-m", "bye")["last"]["position"]
    cli.fails(CONFLICT, "channel", "finish", "chat", "--yes", "--unchanged-since", old)
    assert not cli.json("channel", "describe", "chat")["finished"]
    assert cli.json("channel", "finish", "chat", "--yes", "--unchanged-since", last)["finished"]
    assert cli.json("channel", "describe", "chat")["finished"]
    assert "is finished" in cli.fails(FINISHED, "produce", "chat", "-m", "late")
    assert cli.ok("consume", "chat", "--follow", "--from", "earliest") == b"bye\n"
    assert cli.ok("subscribe", "chat", "reader") == b"bye\n"
    assert cli.ok("subscribe", "chat", "jobs", "--shared") == b"bye\n"
