"""The work queues and the share group that d1b090a stored at feature level 4 are all there."""

import asyncio
import tarfile
from pathlib import Path

import pytest
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask
from tests.integration.streaming_kit import payloads, up

from woodpecker.app.streaming import connect
from woodpecker.streaming.codec.checkpoint import decode_checkpoint

ARCHIVE = Path(__file__).with_name("d1b090a.tar.xz")


@pytest.fixture
def unpacked(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    return tmp_path


def test_its_checkpoint_has_rows_in_both_tables(unpacked):
    files = (unpacked / "store").glob("**/checkpoints/*")
    folds = [decode_checkpoint(path.read_bytes()) for path in files if path.is_file()]
    assert any(len(fold.queues) == 3 and "mailer" in fold.share_groups for fold in folds)


async def check_queues(client):
    channel = await client.open_channel("jobs")
    queue = await channel.describe_queue("resize")
    assert (queue.ack_wait_s, queue.max_deliveries, queue.ordered) == (90, 7, "key")
    assert (queue.waiting + queue.delayed, queue.dead) == (2, 1)
    async with channel.subscribe("resize", shared=True) as jobs:
        left = {(one.payload, one.delivery_count) for one in [await anext(jobs) for _ in "ab"]}
    assert left == {(b"returned", 2), (b"new", 1)}
    assert await payloads(await client.open_channel("failed")) == [b"dead"]
    assert (await channel.describe_queue("scan")).rejected == 1
    target = await client.create_channel("missing")
    while not (await channel.describe_queue("scan")).dead:
        await asyncio.sleep(0.1)
    assert await payloads(target) == [b"finished"]


@pytest.mark.parametrize("source", ["store", "backup"])
async def test_everything_is_there(unpacked, source):
    store = unpacked / "store"
    if source == "backup":
        store.rename(unpacked / "original")
        ask(store, "restore", str(unpacked / "backup"))
    server = up(unpacked)
    server.argv += ["--kafka", "127.0.0.1:0"]
    try:
        await server.start()
        async with asyncio.timeout(TIMEOUT_S), connect(server.address) as client:
            await check_queues(client)
        (group,) = ask(store, "group", "list")
    finally:
        server.cleanup()
    assert (group["group"], group["messages"]) == ("mailer", 1)
