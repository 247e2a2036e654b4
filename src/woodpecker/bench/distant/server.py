"""One real server whose messages and metadata are in a distant bucket."""

import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import DelayedBucket, delayed
from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.bench.servers import started
from woodpecker.errors import InvalidRequest

PUT_MS = 60.0


@asynccontextmanager
async def distant_store() -> AsyncIterator[DelayedBucket]:
    """Start a delayed bucket that can also hold metadata. Raises: NotHere."""
    async with AsyncExitStack() as stack:
        try:
            # The faster localbucket has no compare-and-swap, which metadata needs.
            place = await stack.enter_async_context(started("seaweed"))
        except InvalidRequest as error:
            raise NotHere(str(error)) from error
        # SeaweedFS lists a folder of its own at the top of a new bucket.
        store = place.store.replace("/?", "/wal?")
        yield await stack.enter_async_context(delayed(store, Distance(put_ms=PUT_MS)))


class DistantServer:
    """``woodpecker up`` with default settings. It keeps its addresses when it is restarted."""

    def __init__(self, bucket: DelayedBucket, directory: Path) -> None:
        self.bucket = bucket
        self.directory = directory
        self._port = free_port()
        self.address = f"{HOST}:{self._port}"
        self.kafka = f"{HOST}:{free_port()}"
        self.http = f"{HOST}:{free_port()}"
        self._running = AsyncExitStack()

    @property
    def pid(self) -> int:
        """The id of the running process."""
        return self._process.pid

    async def start(self) -> None:
        """Start the process, and wait until it listens. It may not serve its logs yet."""
        argv = [sys.executable, "-m", "woodpecker", "up", "--store", self.bucket.url]
        argv += ["--port", str(self._port), "--kafka", self.kafka, "--http", self.http]
        server = serving(argv, self._port, self.directory / "up.log")
        self._process = await self._running.enter_async_context(server)

    async def kill(self) -> None:
        """End the process with SIGKILL."""
        if self._process.returncode is None:
            self._process.kill()
        await self._running.aclose()


@asynccontextmanager
async def distant_server(base: str) -> AsyncIterator[DistantServer]:
    """Run a server on a new store. Its output goes to a scratch directory in ``base``."""
    async with distant_store() as bucket:
        with TemporaryDirectory(dir=base) as directory:
            server = DistantServer(bucket, Path(directory))
            await server.start()
            try:
                yield server
            finally:
                await server.kill()
