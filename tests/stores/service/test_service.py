"""The topics, groups, users and quotas that 81fc9c8 stored are all there, and can still be used."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer
from tests.integration.streaming_kit import up
from tests.stores.service.contents import TIMEOUT_S, ask, contents_of, login

ARCHIVE = Path(__file__).with_name("81fc9c8.tar.xz")


def known_fields(found, recorded):
    """``found`` without the JSON fields that later versions have added."""
    if isinstance(found, dict) and isinstance(recorded, dict):
        return {name: known_fields(found[name], recorded[name]) for name in recorded}
    if isinstance(found, list) and isinstance(recorded, list):
        return [known_fields(*pair) for pair in zip(found, recorded, strict=True)]
    return found


def produce(options, topic, value, **more):
    reports = []
    producer = Producer(options | {"enable.idempotence": True})
    producer.produce(topic, value, b"k", on_delivery=lambda *report: reports.append(report), **more)
    producer.flush(TIMEOUT_S)
    ((error, message),) = reports
    assert error is None
    return message


@pytest.fixture(params=["store", "backup"])
async def service(request, tmp_path):
    """The Kafka address of a server on the stored store, or on one restored from its backup."""
    with tarfile.open(ARCHIVE) as archive:
        # The archive is our own, and Python 3.11.2 has no argument for this.
        archive.extraction_filter = lambda member, _: member
        archive.extractall(tmp_path)
    if request.param == "backup":
        (tmp_path / "store").rename(tmp_path / "original")
        ask(tmp_path / "store", "restore", str(tmp_path / "backup"))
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
