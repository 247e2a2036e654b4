"""A Redis stream with a consumer group, and ``appendfsync always``.

``RedisQueue`` is the fastest use of redis-py that we found: blocking connections, commands written in one
piece, and responses left as the parser returns them. Each process does nothing else, so blocking
its event loop does no harm.
"""

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from woodpecker.bench.peers.base import client_library
from woodpecker.bench.queues.base import Progress, Send

GROUP = "workers"
# One call for a batch costs the client far less than a pipeline with one XADD for each message.
ADD_ALL = "for _, payload in ipairs(ARGV) do redis.call('XADD', KEYS[1], '*', 'p', payload) end"


@dataclass(frozen=True, slots=True)
class RedisQueue:
    """See ``Queue``."""

    address: str
    name: str

    def _connect(self) -> Any:  # noqa: ANN401  the library is optional
        host, _, port = self.address.rpartition(":")
        library = client_library("redis", "redis")
        connection = library.Connection(host=host, port=int(port), protocol=2, socket_timeout=None)
        connection.connect()
        return connection

    @asynccontextmanager
    async def producing(self) -> AsyncIterator[Send]:
        """See ``Queue``."""
        connection = self._connect()

        def call(*commands: Sequence[object]) -> list[object]:
            connection.send_packed_command(connection.pack_commands(commands))
            return [connection.read_response() for _ in commands]

        *_, script = call(
            # A rewrite of the append-only file would take CPU time from the measurement.
            ("CONFIG", "SET", "auto-aof-rewrite-percentage", 0),
            ("XGROUP", "CREATE", self.name, GROUP, 0, "MKSTREAM"),
            ("SCRIPT", "LOAD", ADD_ALL),
        )

        async def send(batches: Sequence[Sequence[bytes]]) -> None:
            call(*(("EVALSHA", script, 1, self.name, *batch) for batch in batches))

        yield send

    async def work(self, batch: int, progress: Progress) -> None:
        """See ``Queue``. XACK and the next XREADGROUP share a round trip and a sync."""
        connection = self._connect()
        read = ("XREADGROUP", "GROUP", GROUP, os.getpid(), "COUNT", batch, "BLOCK", 0)
        packed_read = b"".join(connection.pack_command(*read, "STREAMS", self.name, ">"))
        connection.send_packed_command([packed_read])
        progress.ready()
        while True:
            [(_, entries)] = connection.read_response()
            progress.received([fields[1] for _, fields in entries])
            ack = connection.pack_command("XACK", self.name, GROUP, *[one[0] for one in entries])
            connection.send_packed_command([b"".join([*ack, packed_read])])
            progress.finished(connection.read_response())


@dataclass(frozen=True, slots=True)
class AsyncRedisQueue:
    """The same stream through the ordinary calls of ``redis.asyncio``. See ``Queue``."""

    address: str
    name: str

    def _connect(self) -> Any:  # noqa: ANN401  the library is optional
        host, _, port = self.address.rpartition(":")
        library = client_library("redis.asyncio", "redis")
        return library.Redis(host=host, port=int(port), protocol=2, socket_timeout=None)

    @asynccontextmanager
    async def producing(self) -> AsyncIterator[Send]:
        """See ``Queue``."""
        async with self._connect() as link:
            await link.xgroup_create(self.name, GROUP, "0", mkstream=True)

            async def send(batches: Sequence[Sequence[bytes]]) -> None:
                for batch in batches:
                    for payload in batch:
                        await link.xadd(self.name, {"p": payload})

            yield send

    async def work(self, batch: int, progress: Progress) -> None:
        """See ``Queue``."""
        link, name = self._connect(), str(os.getpid())
        progress.ready()
        while True:
            [(_, entries)] = await link.xreadgroup(GROUP, name, {self.name: ">"}, batch, block=0)
            progress.received([fields[b"p"] for _, fields in entries])
            progress.finished(await link.xack(self.name, GROUP, *[key for key, _ in entries]))
