"""The shared watch stream of etcd, when it breaks."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Unavailable
from woodpecker.log.metadata import etcd_pb2 as pb
from woodpecker.log.metadata.etcd_watch import EtcdWatches


class Breaking:
    """A connection whose streams break; as in grpc, a task of its own still waits for requests."""

    def __init__(self) -> None:
        self.pollers: list[asyncio.Task[None]] = []

    async def stream(self, method: object, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        async def poll() -> None:
            async for _ in requests:
                pass

        self.pollers.append(asyncio.create_task(poll()))
        await asyncio.sleep(0)
        raise Unavailable("the stream broke")
        yield


async def test_a_broken_stream_leaves_nobody_waiting_for_requests() -> None:
    connection = Breaking()
    versions = iter(["1", "2"])

    async def look(_: str) -> tuple[str | None, int]:
        return next(versions), 7

    watches = EtcdWatches(connection, SystemRuntime(), look)  # type: ignore[arg-type]
    await watches.changed("key", b"key", "1")
    async with asyncio.timeout(10):
        await asyncio.gather(*connection.pollers)
    assert len(connection.pollers) > 0
    await watches.close()


class Refusing:
    """A connection that refuses the first watch as etcd does from 3.4.22 and 3.5.6 on: without its id."""

    streams = 0

    async def stream(self, method: object, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        self.streams += 1
        create = (await anext(requests)).create_request
        if self.streams == 1:
            yield pb.WatchResponse(watch_id=-1, created=True, canceled=True)
        else:
            yield pb.WatchResponse(watch_id=create.watch_id, events=[pb.Event()])
        await asyncio.Event().wait()


async def test_a_refused_watch_is_asked_for_again() -> None:
    connection = Refusing()

    async def look(_: str) -> tuple[str | None, int]:
        return "1", 7

    watches = EtcdWatches(connection, SystemRuntime(), look)  # type: ignore[arg-type]
    async with asyncio.timeout(10):
        await watches.changed("key", b"key", "1")
    assert connection.streams == 2
    await watches.close()
