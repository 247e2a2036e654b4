"""The topics, groups, users and quotas that 81fc9c8 stored are all there, and can still be used."""

import json
import tarfile
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of, login
from tests.integration.streaming_kit import up

ARCHIVE = Path(__file__).with_name("81fc9c8.tar.xz")


def known_fields(found, recorded):
    """``found`` without the JSON fields that later versions have added."""
    if isinstance(found, dict) and isinstance(recorded, dict):
        return {name: known_fields(found[name], recorded[name]) for name in recorded}
    if isinstance(found, list) and isinstance(recorded, list):
        return [known_fields(*pair) for pair in zip(found, recorded, strict=True)]
    return found


def report_of(options, topic, value, key, **more):
    reports = []
    producer = Producer(options | {"enable.idempotence": True})
    producer.produce(topic, value, key, on_delivery=lambda *report: reports.append(report), **more)
    producer.flush(TIMEOUT_S)
    (report,) = reports
    return report


def produce(options, topic, value, **more):
    error, message = report_of(options, topic, value, b"k", **more)
    assert error is None
    return message


@pytest.fixture(params=["store", "backup"])
async def service(request, tmp_path):
    """The Kafka address of a server on the stored store, or on one restored from its backup."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    if request.param == "backup":
        (tmp_path / "store").rename(tmp_path / "original")
        ask(tmp_path / "store", "restore", "--confirm-users", str(tmp_path / "backup"))
    server = up(tmp_path)
    server.argv += ["--kafka", "127.0.0.1:0"]
    try:
        yield (await server.start())["kafka"]
    finally:
        server.cleanup()


def test_everything_is_there_and_can_be_used(service, tmp_path):
    recorded = json.loads((tmp_path / "contents.json").read_text())
    keys = json.loads((tmp_path / "keys.json").read_text())
    found = contents_of(tmp_path / "store", login(service, keys["admin"]))
    assert known_fields(found, recorded) == recorded

    # The stored max.message.bytes and LogAppendTime stay inactive.
    shop = login(service, keys["shop"])
    message = produce(shop, "shop.state", b"x" * 5000, timestamp=1234)
    assert (message.offset(), message.timestamp()[1]) == (100, 1234)

    consumer = Consumer(shop | {"group.id": "shop.mailer", "auto.offset.reset": "earliest"})
    try:
        visible = consumer.list_topics(timeout=TIMEOUT_S).topics
        assert sorted(visible) == ["shop.events", "shop.orders", "shop.state"]
    finally:
        consumer.close()
    check_that_stored_settings_wait_to_be_applied(tmp_path / "store", shop)


def check_that_stored_settings_wait_to_be_applied(store, shop):
    def describe():
        return ask(store, "channel", "describe", "shop.state")

    stored = ask(store, "cluster", "upgrade")["inactive_settings"]
    assert list(stored) == ["shop.state"]
    assert stored["shop.state"].items() >= {
        ("cleanup.policy", "compact"),
        ("retention.bytes", "1000"),
    }
    assert set(describe()["not_enforced"]) == set(stored["shop.state"])
    assert describe()["compaction"] is None
    assert report_of(shop, "shop.state", b"x", None)[0] is None

    for applied in (stored, {}):
        found = ask(store, "cluster", "upgrade", "--apply-stored-settings")
        assert (found["applied_settings"], found["inactive_settings"]) == (applied, {})
    assert describe()["not_enforced"] == {}
    assert describe()["compaction"]["min_dirty_ratio"] == 0.5
    assert report_of(shop, "shop.state", b"x", None)[0].code() == KafkaError.INVALID_RECORD
