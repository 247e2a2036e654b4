"""All that 6b252928 stored at feature level 5 is there, and can still be used.

Nothing in the store expires during a test. Its retention is a century, and a leader first looks for
expired group offsets after an hour.
"""

import asyncio
import json
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient
from tests.compatibility.stores.level5.write_store import ODD, PASSWORD
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of, login
from tests.compatibility.stores.service.test_service import known_fields
from tests.compatibility.stores.service.write_store import CENTURY_MS
from tests.integration.streaming_kit import payloads, up

from woodpecker.app.streaming import connect
from woodpecker.streaming.codec.checkpoint import decode_checkpoint

ARCHIVE = Path(__file__).with_name("6b252928.tar.xz")


@pytest.fixture
def unpacked(tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", ARCHIVE], check=True)
    return tmp_path


def test_its_checkpoints_use_the_tables_and_fields_of_the_level(unpacked):
    files = (unpacked / "store").glob("**/checkpoints/*")
    folds = [decode_checkpoint(path.read_bytes()) for path in files if path.is_file()]
    for name in ("starts", "subscriptions", "mirrors", "promotions", "mirrored_groups", "ceded"):
        assert any(getattr(fold, name) for fold in folds), name
    inherited = [archive for fold in folds if fold.parent for archive in fold.archives.values()]
    assert any(one.end_index for archive in inherited for one in archive.slices)


async def numbers_in(client, name):
    return [int(payload) for payload in await payloads(await client.open_channel(name))]


async def check_messages(client):
    expected = {
        "shop.events:0": [*range(0, 12, 2), *range(12, 30, 3)],
        "shop.events:1": [*range(1, 12, 2), *range(13, 30, 3)],
        "shop.events:2": [*range(14, 30, 3)],
        "shop.orders": [*range(4, 10)],
        "copy.standby": [0, 1, 6, 7],
        "copy.promoted": [0, 1, 6, 7, 9],
    }
    assert {name: await numbers_in(client, name) for name in expected} == expected


async def check_subscriptions(client):
    events = await client.open_channel("shop.events")
    assert {events.partition(index).pchannel for index in range(3)} == {"p0", "p5000"}
    for name, options, left in [
        ("gaps", {}, set(range(30)) - {0, 1, 4, 7, 12, 20, 24, 25, 26}),
        ("odd", {"where": ODD}, range(5, 30, 2)),
        ("queue", {"shared": True}, range(10, 30)),
    ]:
        async with events.subscribe(name, **options) as reader:
            messages = [await anext(reader) for _ in left]
            for message in messages:
                await reader.ack(message)
        assert sorted(int(one.payload) for one in messages) == sorted(left)
        assert (await events.lag(name)).messages == 0


def check_access_and_settings(store, address):
    billing = AdminClient(login(address, f"billing:{PASSWORD}"))
    topics = billing.list_topics(timeout=TIMEOUT_S).topics
    # One ACL allows shop.*, and another denies shop.events.
    assert list(topics) == ["shop.orders"]
    assert len(topics["shop.orders"].partitions[0].replicas) == 3
    default = ask(store, "cluster", "retention")
    assert (default["retention_ms"], default["topics"]) == (CENTURY_MS, 1)


def check_mirrors(store, options):
    outcomes = {}

    def note(error, message):
        outcomes[message.topic()] = error.code() if error else message.offset()

    producer = Producer(options)
    for topic in ("copy.promoted", "copy.standby"):
        producer.produce(topic, b"new", timestamp=1, on_delivery=note)
    producer.flush(TIMEOUT_S)
    assert outcomes == {"copy.promoted": 10, "copy.standby": KafkaError.POLICY_VIOLATION}
    promoted = ask(store, "mirror", "promote", "copy.standby", "--force")["topics"]
    assert [one["ends"] for one in promoted] == [[9]]


@pytest.mark.parametrize("source", ["store", "backup"])
async def test_everything_is_there(unpacked, source):
    store, key = unpacked / "store", (unpacked / "admin.key").read_text()
    recorded = json.loads((unpacked / "contents.json").read_text())
    if source == "backup":
        store.rename(unpacked / "original")
        ask(store, "restore", "--confirm-users", str(unpacked / "backup"))
    server = up(unpacked)
    server.argv += ["--workers", "1", "--kafka", "127.0.0.1:0"]
    try:
        address = (await server.start())["kafka"]
        options = login(address, key)
        found = contents_of(store, options)
        assert known_fields(found, recorded) == recorded
        assert found["groups"]["billing"] == {"copy.standby/0": 6}
        async with asyncio.timeout(TIMEOUT_S), connect(server.address, key=key) as client:
            await check_messages(client)
            await check_subscriptions(client)
        check_access_and_settings(store, address)
        check_mirrors(store, options)
    finally:
        server.cleanup()
