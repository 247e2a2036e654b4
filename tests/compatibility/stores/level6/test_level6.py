"""All that release 0.2.0, which is e1653240, stored at feature level 6 is there, and can still be used."""

import asyncio
import json
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer
from tests.compatibility.stores.level5.test_level5 import numbers_in
from tests.compatibility.stores.level6.write_store import COPIES, replica_of
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of, login
from tests.compatibility.stores.service.test_service import known_fields
from tests.integration.streaming_kit import up

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.streaming.codec.checkpoint import decode_checkpoint

ARCHIVE = Path(__file__).with_name("e1653240.tar.xz")


@pytest.fixture
def unpacked(tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", ARCHIVE], check=True)
    return tmp_path


def test_it_uses_the_formats_of_the_level(unpacked):
    files = (unpacked / "store").glob("**/checkpoints/*")
    folds = [decode_checkpoint(path.read_bytes()) for path in files if path.is_file()]
    assert any(fold.promoted_copies for fold in folds)
    assert any(group.copied for fold in folds for group in fold.groups.values())
    assert json.loads((unpacked / "backup" / "backup.json").read_text())["format"] == 3


def test_the_backups_in_its_place_are_whole(unpacked):
    verified = ask(unpacked / "store", "backups", "verify", (unpacked / "place").as_uri())
    assert (len(verified["backups"]), verified["damage"]) == (2, [])


async def check_channels(client):
    expected = {
        "shop.events:0": [*range(0, 18, 2)],
        "shop.events:1": [*range(1, 18, 2)],
        "shop.orders": [*range(10)],
    } | {name: [*range(4)] for name in COPIES}
    assert {name: await numbers_in(client, name) for name in expected} == expected
    for name, mode, log in [("shop.events", "object", "p10000"), ("shop.orders", "file", "p30000")]:
        channel = await client.open_channel(name)
        assert (channel.mode, channel.partition(0).pchannel) == (mode, log)
    with pytest.raises(wp.WoodpeckerError, match="protected"):
        await client.delete_channel("shop.orders")


async def check_table(client, directory):
    """The sink continues at the positions in the table."""
    # The fast tier imports this module without pyiceberg.
    from tests.compatibility.stores.level6.lake import copy_to_table

    assert await copy_to_table(client, directory) == (6, [*range(18)])


def check_mirrors(options):
    outcomes = {}

    def note(error, message):
        outcomes[message.topic()] = error.code() if error else message.offset()

    producer = Producer(options)
    for topic in COPIES:
        producer.produce(topic, b"new", on_delivery=note)
    producer.flush(TIMEOUT_S)
    assert outcomes == {"copy.promoted": 4, "copy.reverted": KafkaError.POLICY_VIOLATION}


async def check_snapshot(store):
    state = bytearray()
    async with wp.connect(store, read_only=True) as client:
        log = await client.open_log("ledger")
        async with replica_of(log, state) as replica:
            await replica.catch_up()
    assert state == b"snapshot:ab"


@pytest.mark.parametrize("source", ["store", "backup", "place"])
async def test_everything_is_there(unpacked, source):
    store, key = unpacked / "store", (unpacked / "admin.key").read_text()
    recorded = json.loads((unpacked / "contents.json").read_text())
    if source != "store":
        store.rename(unpacked / "original")
        backup = unpacked / source
        ask(
            store,
            "restore",
            "--confirm-users",
            backup.as_uri() if source == "place" else str(backup),
        )
    await check_snapshot(store)
    server = up(unpacked)
    server.argv += ["--workers", "1", "--kafka", "127.0.0.1:0"]
    try:
        options = login((await server.start())["kafka"], key)
        found = contents_of(store, options)
        assert known_fields(found, recorded) == recorded
        assert found["groups"]["billing"] == {"copy.promoted/0": 3, "copy.reverted/0": 2}
        assert [quota["read_bytes_s"] for quota in found["quota list"]] == [20_000_000]
        assert {user["name"] for user in found["user list"]} == {"admin", "CN=lee,O=shop"}
        async with asyncio.timeout(TIMEOUT_S), connect(server.address, key=key) as client:
            await check_channels(client)
            await check_table(client, unpacked)
        check_mirrors(options)
    finally:
        server.cleanup()
