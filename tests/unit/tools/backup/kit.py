"""Backups of a whole service on virtual time, and a client that outlives its service."""

import asyncio
import json
from contextlib import asynccontextmanager, contextmanager

import pytest

from woodpecker.app import client
from woodpecker.streaming import standalone
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.member import Roles
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.tools import backup


async def back_up(store, directory, meanwhile=None, *, after=None):
    """Back up a store. ``meanwhile`` runs once the log ``after``, or the first one, is copied."""
    copy, pending = backup.copying._Copier._copy_pchannel, [meanwhile] if meanwhile else []

    async def slowly(copier, name, target):
        result = await copy(copier, name, target)
        if pending and after in (None, name):
            await pending.pop()()
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup.copying._Copier, "_copy_pchannel", slowly)
        await backup.back_up(store, directory, lambda *_: None)


@contextmanager
def older_index(directory):
    """Let a test change the index of a backup, and store it as versions without a digest did."""
    path = directory / "backup.json"
    index = json.loads(path.read_text())
    del index["digest"], index["is_checked"]
    yield index
    path.write_text(json.dumps(index))


@asynccontextmanager
async def restored(original, directory):
    runtime = original.environment.runtime
    async with client.connect("memory://", runtime=runtime, background=False) as store:
        await backup.restore(store, directory, lambda *_: None)
        yield store


class Address:
    """One address, at which different stores are served in turn."""

    def __init__(self, store):
        self._network = MemoryNetwork(store.environment.runtime)

    def connect(self):
        return StreamingClient(
            self._network.dialer("client"), ["here"], runtime=self._network.runtime
        )

    def serving(self, store, host=""):
        roles = Roles(coordinator=True, node="n1", host=host)
        return SimulatedMember(store, self._network, "here", standalone.SETTINGS, roles)


async def send(channel, numbers, **options):
    async with channel.producer() as producer:
        return [await producer.send(b"%d" % number, **options) for number in numbers]


async def read(channel, **options):
    return [int(message.payload) async for message in channel.consume(**{"end": "tail", **options})]


async def take(reader, count):
    async with asyncio.timeout(60):
        return [await anext(reader) for _ in range(count)]
