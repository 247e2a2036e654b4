"""A simulated world: the servers everybody shares, and processes with a client each, on one loop."""

import asyncio
import random
from collections import Counter
from collections.abc import Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from woodpecker.log.client import Client
from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import Silent
from woodpecker.observability.names import Event as Happening
from woodpecker.observability.names import Span
from woodpecker.testing.sim.adapters import SimAdapters
from woodpecker.testing.sim.line import Line, Server
from woodpecker.testing.sim.loop import Process, SimLoop
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.testing.sim.records import SimMetadata
from woodpecker.testing.sim.trace import Trace
from woodpecker.testing.sim.weather import Fault, Weather
from woodpecker.testing.virtual import START_US


class SimRuntime:
    """``Runtime`` of one process: virtual time, its own chance, a wall clock that may be wrong."""

    def __init__(self, loop: SimLoop, seed: str) -> None:
        self._loop = loop
        self._rng = random.Random(seed)
        self._tasks: list[asyncio.Task[Any]] = []
        self.clock_error_us = 0

    def now_us(self) -> int:
        return START_US + int(self._loop.time() * 1e6) + self.clock_error_us

    def monotonic_ms(self) -> float:
        return self._loop.time() * 1000

    def token(self) -> str:
        return f"{self._rng.getrandbits(128):032x}"

    def random(self) -> float:
        return self._rng.random()

    async def sleep_ms(self, delay_ms: float) -> None:
        await asyncio.sleep(delay_ms / 1000)

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        task = self._loop.create_task(work, name=name)
        if len(self._tasks) > 100:
            self._tasks = [other for other in self._tasks if not other.done()]
        self._tasks.append(task)
        return task

    def running(self) -> list[str]:
        """Names of the tasks that were spawned and have not ended."""
        return [task.get_name() for task in self._tasks if not task.done()]


class PlainWorld:
    """A bucket and a metadata store, which survive every process. ``injected`` counts faults by kind."""

    def __init__(self, loop: SimLoop, seed: int | str, trace: Trace | None = None) -> None:
        self.loop = loop
        self.seed = seed
        self.trace = trace
        self.injected: Counter[Fault] = Counter()
        self.bucket = MemoryBucket()
        self.runtime = SimRuntime(loop, f"{seed} world")
        self.objects = MemoryObjectStore(self.bucket, self.runtime, name="sim")
        self.records = MemoryMetadata(self.runtime, MemoryRecords(), name="sim")
        self.to_objects = self._server("objects")
        self.to_records = self._server("records")

    def _server(self, name: str) -> Server:
        return Server(name=name, loop=self.loop, injected=self.injected, trace=self.trace)

    def say(self, who: str, what: str) -> None:
        """For the trace."""
        if self.trace is not None:
            self.trace.say(who, what)

    def inject(self, fault: Fault, who: str, text: str = "") -> None:
        """A fault of a process or server happens now."""
        self.injected[fault] += 1
        self.say("world", f"{fault}: {who} {text}")


class PlainMachine:
    """One process, with its runtime and its lines to the servers."""

    def __init__(
        self, world: PlainWorld, name: str, on_objects: Weather, on_records: Weather
    ) -> None:
        self.world = world
        self.name = name
        self.process = Process(world.loop, name)
        self.runtime = SimRuntime(world.loop, f"{world.seed} {name} runtime")
        chance = random.Random(f"{world.seed} {name} lines")
        self.lines = (
            Line(world.to_objects, self.process, on_objects, chance),
            Line(world.to_records, self.process, on_records, chance),
        )

    def __repr__(self) -> str:
        return self.name

    def adapters(self) -> SimAdapters:
        """The adapters of a client of the simulated store."""
        world = self.world
        return SimAdapters(
            runtime=self.runtime,
            observer=Tracing(self),
            objects=SimObjectStore(world.bucket, world.objects, self.lines[0]),
            records=SimMetadata(world.records, self.lines[1], self.runtime),
        )

    def client(self, *, background: bool) -> Client:
        """A client of the simulated store."""
        adapters = self.adapters()
        return Client(adapters.open, adapters.close, background=background)

    def kill(self) -> None:
        """As SIGKILL."""
        self.process.kill()

    def calm(self) -> None:
        """No faults on its lines any more."""
        for line in self.lines:
            line.weather.calm()


class Tracing(Silent):
    """An observer that tells the trace what a living process does."""

    def __init__(self, machine: PlainMachine) -> None:
        self._machine = machine

    def event(self, name: Happening, **fields: Any) -> None:
        if not self._machine.process.is_dead and self._machine.world.trace is not None:
            text = " ".join(f"{key}={value}" for key, value in fields.items())
            self._machine.world.trace.say(self._machine.name, f"{name} {text}")

    def span(self, name: Span, **fields: Any) -> AbstractContextManager[None]:
        return nullcontext()
