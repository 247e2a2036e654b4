"""Writes a store whose subscriptions and queues have each finished a part of their channel.

Copy this folder to a checkout of the release, and run
``python -m tests.compatibility.stores.subscriptions.write_store COMMIT``.

``COMMIT.tar.xz`` holds the store, a backup of it, and the messages that each reader has left.
"""

import asyncio
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility.stores.level3.write_store import QUICK, serve
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask
from tests.compatibility.stores.subscriptions.program import send, subscribe
from tests.integration.streaming_kit import payloads

from woodpecker.app.streaming import connect


async def finish_some(channel, name, numbers, is_finished):
    """Receive all ``numbers``, acknowledge some of them, and return the others."""
    async with subscribe(channel, name) as reader:
        for message in [await anext(reader) for _ in numbers]:
            if is_finished(int(message.payload)):
                await reader.ack(message)
    return [number for number in numbers if not is_finished(number)]


async def write_readers(client):
    channel = await client.create_channel("orders", partitions=2)
    old, new = range(40), range(40, 80)
    await send(channel, old)
    left = {
        "half": await finish_some(channel, "half", old, lambda number: number < 20),
        "gaps": await finish_some(channel, "gaps", old, lambda number: number % 3),
        "odd": await finish_some(channel, "odd", old[1::2], lambda number: number < 10),
        "latest": await finish_some(channel, "latest", (), bool),
        "queue": await finish_some(channel, "queue", old, lambda number: number % 5),
    }
    # The release does not extend its subscriptions and queues to the added partition.
    await send(await client.alter_channel("orders", partitions=3), new)
    assert await payloads(await client.open_channel("orders:2"))
    return {name: [*rest, *(new[1::2] if name == "odd" else new)] for name, rest in left.items()}


async def write(root, scratch):
    store = scratch / "store"
    service, _ = await serve(scratch, QUICK)
    try:
        async with asyncio.timeout(TIMEOUT_S), connect(service.address) as client:
            left = await write_readers(client)
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()
    ask(store, "backup", str(root / "backup"))
    store.rename(root / "store")
    (root / "left.json").write_text(json.dumps(left))


def main():
    target = Path(__file__).with_name(f"{sys.argv[1]}.tar.xz")
    with tempfile.TemporaryDirectory() as root, tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(root), Path(scratch)))
        subprocess.run(["tar", "-C", root, "--sparse", "-cJf", str(target), "."], check=True)


if __name__ == "__main__":
    main()
