"""Apache Pulsar, with one broker."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

from woodpecker.bench.peers.base import NotHere, Peer, PeerFolders, client_library
from woodpecker.bench.peers.pulsar_server import VERSION, pulsar_server

# A new broker can take many seconds to create its first topic.
TIMEOUT_S = 60
# Batches are as large as those of Kafka's client, and wait as long.
BULK_MS, BULK_BYTES = 5, 1_000_000


class _Topic:
    """Callbacks come in the client's own threads."""

    def __init__(self, single: Any, bulk: Any, ok: object) -> None:  # noqa: ANN401  of a library without types
        self._single = single
        self._bulk = bulk
        self._ok = ok

    async def append(self, payload: bytes) -> object:
        return await self._send(self._single, [payload])

    async def append_many(self, payloads: Sequence[bytes]) -> object:
        return await self._send(self._bulk, payloads)

    async def _send(self, producer: Any, payloads: Sequence[bytes]) -> object:  # noqa: ANN401  same
        loop = asyncio.get_running_loop()
        answers = [loop.create_future() for _ in payloads]
        for payload, answer in zip(payloads, answers, strict=True):
            producer.send_async(payload, self._answered(loop, answer))
        return await asyncio.gather(*answers)

    def _answered(
        self, loop: asyncio.AbstractEventLoop, answer: asyncio.Future[object]
    ) -> Callable[[object, object], None]:
        def settle(result: object, message_id: object) -> None:
            if answer.cancelled():
                return
            if result == self._ok:
                answer.set_result(message_id)
            else:
                answer.set_exception(OSError(f"Pulsar: {result}"))

        def called(result: object, message_id: object) -> None:
            loop.call_soon_threadsafe(settle, result, message_id)

        return called


@asynccontextmanager
async def started(folders: PeerFolders) -> AsyncIterator[Sequence[Peer]]:
    """See ``Starter``."""
    pulsar = client_library("pulsar", "pulsar-client")
    async with AsyncExitStack() as stack:
        server = pulsar_server(folders.directory, folders.cache)
        address, pid = await stack.enter_async_context(server)
        pids, what = [pid], f"Pulsar {VERSION}, 1 bookie: synced before each acknowledgement"
        client = pulsar.Client(
            f"pulsar://{address}",
            operation_timeout_seconds=TIMEOUT_S,
            logger=pulsar.FileLogger(
                pulsar.LoggerLevel.Error, str(folders.directory / "pulsar.log")
            ),
        )
        stack.push_async_callback(asyncio.to_thread, client.close)
        create = partial(
            client.create_producer, f"bench-{secrets.token_hex(4)}", block_if_queue_full=True
        )
        try:
            single = await asyncio.to_thread(create)
            bulk = await asyncio.to_thread(
                create, batching_enabled=True, batching_max_publish_delay_ms=BULK_MS,
                batching_max_allowed_size_in_bytes=BULK_BYTES,
            )  # fmt: skip
        except pulsar.PulsarException as error:
            raise NotHere(f"the broker at {address} does not answer: {error}") from error
        settings = f"{what}; no batching in the client (batches: {BULK_MS} ms)"
        log = _Topic(single, bulk, pulsar.Result.Ok)
        yield [Peer(name="Pulsar", settings=settings, log=log, pids=pids)]
