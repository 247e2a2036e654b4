"""The storage of one deployment in any of the three modes, without faults and on virtual time."""

import random
from collections.abc import Callable, Coroutine
from itertools import count
from typing import Any

from tests.kit.sim.adapters import AdaptersWithNodes
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.world import World

from woodpecker.log.client import Client
from woodpecker.log.rules.ids import Kind
from woodpecker.log.segments.base import SegmentStore
from woodpecker.log.segments.object.store import ObjectSegments
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Weather
from woodpecker.testing.sim.world import SimRuntime

NODES = 3
NODE_DISK_BYTES = 4 << 30


class _BufferedAdapters(AdaptersWithNodes):
    """Real files need threads, so a second bucket in memory stands in for the buffer disk."""

    buffer: SegmentStore

    def segments(self, kind: Kind, storage: str) -> SegmentStore:
        return self.buffer if kind is Kind.FILE else super().segments(kind, storage)

    def check_kind(self, kind: Kind, storage: str) -> None:
        """Accept every kind."""


class Stores:
    """A bucket and a metadata store, with a buffer disk or three LogStore nodes if the mode needs it."""

    def __init__(self, world: World, mode: Kind) -> None:
        self.bucket = world.bucket
        self.buffer = MemoryBucket()
        self.fleet = Fleet(
            world, random.Random(0), lambda: (Weather(), Weather()), disk_bytes=NODE_DISK_BYTES
        )
        self._world = world
        self._mode = mode
        self._numbers = count()

    def connect(self, *, background: bool = True) -> Client:
        """Return a new client, which is not open yet."""
        world, name = self._world, f"client-{next(self._numbers)}"
        runtime = SimRuntime(world.loop, f"{world.seed} {name}")
        adapters = _BufferedAdapters(
            name=name,
            runtime=runtime,
            observer=SILENT,
            objects=world.objects,
            records=world.records,
            network=world.network,
            default_kind=self._mode,
        )
        adapters.buffer = ObjectSegments(MemoryObjectStore(self.buffer, runtime), runtime)
        return Client(adapters.open, _leave_open, background=background)

    @property
    def used_bytes(self) -> int:
        """The size of all objects, and of the blocks that the buffer or the fullest node holds."""
        objects = (*self.bucket.objects.values(), *self.buffer.objects.values())
        held = [node.serving.unsealed().size_bytes for node in self.fleet.nodes if node.serving]
        return sum(len(one.data) for one in objects) + max(held, default=0)


async def _leave_open() -> None:
    """The stores are shared by all clients, and end with their loop."""


def run_on_stores[T](mode: Kind, work: Callable[[Stores], Coroutine[Any, Any, T]]) -> T:
    """Run ``work`` with new stores on a virtual loop. In a running loop, call it in a thread."""
    with simulated_loop() as loop:
        stores = Stores(World(loop, 0), mode)

        async def main() -> T:
            if mode is Kind.QUORUM:
                stores.fleet.start(NODES)
                await stores.fleet.wait_up()
            return await work(stores)

        return loop.run_until_complete(main())
