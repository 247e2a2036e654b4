"""Starts the servers, and for each queue one producer and its workers as processes of their own."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from woodpecker.base.host.children import WOODPECKER
from woodpecker.bench.figures import Slice
from woodpecker.bench.peers import nats, redis
from woodpecker.bench.peers.base import NotHere, PeerFolders, client_library
from woodpecker.bench.processes import HOST, free_port, running, serving
from woodpecker.bench.queues.board import Board
from woodpecker.bench.queues.nats import BATCHES_FROM
from woodpecker.errors import Unavailable

PATIENCE_S = 300.0
HOW_TO_GET_NATS = "install nats-server 2.12 or newer, see nats.io/download"


@dataclass(frozen=True, slots=True, kw_only=True)
class System:
    """A running server. ``kind`` names its ``Queue`` as ``module:class`` in this package."""

    name: str
    kind: str
    address: str
    pid: int


@asynccontextmanager
async def woodpecker_system(
    directory: Path, *settings: str, http: str = ""
) -> AsyncIterator[System]:
    """Run ``woodpecker up`` on a new store in ``directory``. Settings are ``VARIABLE=value``."""
    port = free_port()
    argv = ["env", *settings, *WOODPECKER, "up"]
    argv += ["--store", str(directory / "store")]
    argv += ["--port", str(port), "--kafka", "off", "--http", http or f"{HOST}:{free_port()}"]
    async with serving(argv, port, directory / "woodpecker.log") as process:
        address = f"{HOST}:{port}"
        yield System(name="Woodpecker", kind="native:NativeQueue", address=address, pid=process.pid)


@asynccontextmanager
async def redis_systems(directory: Path) -> AsyncIterator[list[System]]:
    """Run Redis. Raises: NotHere."""
    client_library("redis", "redis")
    async with redis.running(PeerFolders(directory=directory, cache=directory)) as server:
        name = f"Redis {server.version}" + ("" if find_spec("hiredis") else " without hiredis")
        address = f"{HOST}:{server.port}"
        yield [System(name=name, kind="redis:RedisQueue", address=address, pid=server.pid)]


@asynccontextmanager
async def nats_systems(directory: Path) -> AsyncIterator[list[System]]:
    """Run NATS, and offer both kinds of its streams. Raises: NotHere."""
    async with nats.running(PeerFolders(directory=directory, cache=directory)) as server:
        if nats.is_older(server.version, BATCHES_FROM):
            raise NotHere(f"its server {server.version} has no batches: {HOW_TO_GET_NATS}")
        kinds = {"work queue": "nats:NatsQueue", "with unsynced acks": "nats:NatsLimitsQueue"}
        name = f"NATS {server.version.removeprefix('v')}"
        yield [
            System(name=f"{name} {how}", kind=kind, address=server.address, pid=server.pid)
            for how, kind in kinds.items()
        ]


class Crew:
    """The clients of one new queue, whose workers take up to ``batch`` jobs at a time.

    ``stack`` ends the processes. Every method raises ``Unavailable`` if a process fails.
    """

    def __init__(self, system: System, batch: int, directory: Path, stack: AsyncExitStack) -> None:
        name = f"{system.kind.partition(':')[2]}{batch}"
        board = directory / f"{name}.board"
        Board.create(board)
        loop = type(asyncio.get_running_loop()).__module__.partition(".")[0]
        self._argv = [sys.executable, "-m", f"{__package__}.child", loop]
        self._argv += [f"{__package__}.{system.kind}", system.address, name, str(board), str(batch)]
        self._system = system
        self._stack = stack

    async def start_producer(self) -> None:
        """Start the producer, which creates the queue."""
        self._producer = await self._start("producer")

    async def start_workers(self, numbers: Iterable[int]) -> None:
        """Start the workers with these numbers."""
        async with asyncio.TaskGroup() as starting:
            for number in numbers:
                starting.create_task(self._start("worker", str(number)))

    async def start_hung_worker(self, number: int) -> None:
        """Start a worker, and wait until it hangs with its first jobs."""
        await self._answer(await self._start("hung", str(number)))

    async def flood(self, seconds: float) -> Slice:
        """Send as fast as the workers finish."""
        count, took_s = await self.ask("flood", seconds)
        return Slice(entries=count, seconds=took_s)

    async def paced(self, rate: float, seconds: float) -> Slice:
        """Send single jobs at a fixed rate. The latencies run from the send to the worker."""
        return Slice(latencies=await self.ask("paced", seconds, rate))

    async def ask(self, method: str, *arguments: float) -> Any:  # noqa: ANN401  parsed JSON
        """Call a method of the ``Producer`` in its process."""
        assert self._producer.stdin is not None
        self._producer.stdin.write(json.dumps([method, *arguments]).encode() + b"\n")
        return await self._answer(self._producer)

    async def _start(self, *role: str) -> asyncio.subprocess.Process:
        started = running([*self._argv, *role], stdin=asyncio.subprocess.PIPE)
        process = await self._stack.enter_async_context(started)
        await self._answer(process)
        return process

    async def _answer(self, process: asyncio.subprocess.Process) -> Any:  # noqa: ANN401  JSON
        assert process.stdout is not None
        with suppress(TimeoutError):
            if line := await asyncio.wait_for(process.stdout.readline(), PATIENCE_S):
                return json.loads(line)
        raise Unavailable(f"a client of {self._system.name} has failed: see its output above")
