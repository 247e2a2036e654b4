"""Channels whose messages and attributes can be found by searching the bytes of a store."""

import asyncio
import random
from contextlib import suppress

MESSAGE_BYTES, TRACE_BYTES = 2_000, 24


class Chats:
    """Writes random messages, which no compression changes, and remembers them by channel."""

    def __init__(self, client):
        self.client = client
        self.sent, self.titles = {}, {}
        self._rng = random.Random(0)

    async def create(self, *names, **options):
        async def create(name):
            title = self.titles[name] = self._rng.randbytes(16).hex()
            self.sent[name] = []
            await self.client.create_channel(name, attributes={"title": title}, **options)

        await asyncio.gather(*map(create, names))

    async def send(self, *names, count=1, size_bytes=MESSAGE_BYTES):
        """Send messages to these channels, or to all."""

        async def send(name):
            payloads = [self._rng.randbytes(size_bytes) for _ in range(count)]
            async with (await self.client.open_channel(name)).producer() as producer:
                for payload in payloads:
                    await producer.send(payload, key=payload[:4].hex())
            self.sent[name] += payloads

        await asyncio.gather(*map(send, names or self.sent))

    def traces_of(self, name):
        """Forget a channel, and return its title and a piece of each message."""
        pieces = [payload[500 : 500 + TRACE_BYTES] for payload in self.sent.pop(name)]
        return [self.titles.pop(name).encode(), *pieces]

    async def check_whole(self):
        for name, sent in self.sent.items():
            channel = await self.client.open_channel(name)
            found = [one.payload async for one in channel.consume("earliest", end="tail")]
            assert sorted(found) == sorted(sent), name
            assert channel.attributes["title"] == self.titles[name]


def holding(contents, traces):
    """Return the names of those (name, bytes) that have any of the traces."""
    return sorted({name for name, data in contents if any(trace in data for trace in traces)})


def files_below(directory):
    """Yield the contents of all files, in overlapping pieces."""
    for path in sorted(directory.rglob("*")):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            end = b""
            while piece := file.read(16 << 20):
                if piece.count(0) < len(piece):
                    yield str(path.relative_to(directory)), end + piece
                end = piece[-100:]


def contents_of(world, stores=None):
    """Yield everything that a simulated deployment stores."""
    for key, stored in world.bucket.objects.items():
        yield key, bytes(stored.data)
    for key, record in world.records._records.by_key.items():
        yield key, record.value
    if stores is not None:
        for key, stored in stores.buffer.objects.items():
            yield f"buffer {key}", bytes(stored.data)
        for node in stores.fleet.nodes:
            for number, data in node.disk.journal.items():
                yield f"journal {node.name} {number}", data
