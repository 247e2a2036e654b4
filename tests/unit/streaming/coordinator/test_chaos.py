"""Everything at once, drawn by chance: in the end all is served, once, and nothing was done twice."""

import asyncio
import random
from dataclasses import replace
from typing import Any

import pytest
from tests.tiers import in_ci
from tests.unit.streaming.coordinator.kit import World

from woodpecker.streaming.codec.records import COUNTERS, VCHANNELS
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests import (
    Broadcast,
    CreateChannel,
    DeleteChannel,
    Drain,
    GetBroadcast,
    Move,
    Request,
)
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import run

NODES = ("n1", "n2", "n3")
COORDINATORS = ("c1", "c2")
CHANNELS = ("a", "b", "c", "d")
TROUBLE_S = 120.0


class Chaos:
    """One run of one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.world = World(replace(DEFAULTS, pchannels=4, expected_nodes=1), seed=seed)
        self.world.faults.rate = self.world.node_faults.rate = 0.08
        self.world.faults.max_delay_ms = self.world.node_faults.max_delay_ms = 30
        self.world.network.delay_ms = (0.0, 20.0)
        self.deleted: set[str] = set()
        self.keys: list[str] = []

    async def run(self) -> None:
        world = self.world
        for name in COORDINATORS:
            await world.coordinator(name)
        for name in NODES:
            await world.node(name)
        work = [
            world.runtime.spawn(self._trouble(), "trouble"),
            world.runtime.spawn(self._channels(), "channels"),
            world.runtime.spawn(self._broadcasts(), "broadcasts"),
        ]
        await asyncio.gather(*work)
        await self._heal()
        await self._judge()
        await world.stop()

    async def _ask(self, request: Request[Any]) -> Any:
        """Of whoever leads, until somebody answers; None: refused for good."""
        for _ in range(300):  # outages may follow one another
            for name in list(self.world.coordinators):
                try:
                    async with asyncio.timeout(20):
                        return await self.world.coordinators[name].assign(request)
                except TimeoutError:
                    continue
                except Refused as error:
                    if error.refusal.kind in ("exists", "not_found", "invalid"):
                        return None
                except KeyError:
                    continue
            await self.world.sleep(1)
        raise AssertionError(f"nobody has answered {request}")

    async def _channels(self) -> None:
        for number in range(40):
            name = self.rng.choice(CHANNELS)
            if self.rng.random() < 0.7:
                await self._ask(CreateChannel(name=name, request=f"r{number}", exist_ok=True))
            else:
                await self._ask(DeleteChannel(name=name, request=f"r{number}"))
            await self.world.sleep(self.rng.random() * 5)

    async def _broadcasts(self) -> None:
        for name in ("x", "y"):
            await self._ask(CreateChannel(name=name, request=name, exist_ok=True))
        for number in range(25):
            key = f"k{number}"
            request = Broadcast(key=key, targets=["x", "y"], payload=b"1", resources=["r"])
            if await self._ask(request) is not None:
                self.keys.append(key)
            await self.world.sleep(self.rng.random() * 5)

    async def _trouble(self) -> None:
        until_ms = self.world.runtime.monotonic_ms() + TROUBLE_S * 1000
        while self.world.runtime.monotonic_ms() < until_ms:
            await self.world.sleep(self.rng.random() * 4)
            await self.rng.choice(
                [
                    self._kill_node,
                    self._stop_node,
                    self._kill_coordinator,
                    self._stop_coordinator,
                    self._outage,
                    self._cut,
                    self._move,
                    self._drain,
                ]
            )()

    async def _kill_node(self) -> None:
        name = self.rng.choice(NODES)
        await self.world.nodes[name].kill()
        await self.world.sleep(self.rng.choice((0.0, 3.0, 25.0)))
        await self.world.node(name)

    async def _stop_node(self) -> None:
        name = self.rng.choice(NODES)
        await self.world.nodes[name].stop()
        await self.world.sleep(self.rng.choice((0.0, 3.0)))
        await self.world.node(name)

    async def _kill_coordinator(self) -> None:
        name = self.rng.choice(COORDINATORS)
        await self.world.kill_coordinator(name)
        await self.world.sleep(self.rng.choice((0.0, 15.0)))
        await self.world.coordinator(name)

    async def _stop_coordinator(self) -> None:
        name = self.rng.choice(COORDINATORS)
        await self.world.coordinators.pop(name).stop()
        await self.world.servers.pop(name).close()
        await self.world.coordinator(name)

    async def _outage(self) -> None:
        sufferer = self.rng.choice((self.world.faults, self.world.node_faults))
        sufferer.is_away = True
        await self.world.sleep(self.rng.choice((1.0, 8.0, 30.0)))
        sufferer.is_away = False

    async def _cut(self) -> None:
        node, coordinator = self.rng.choice(NODES) + ":1", self.rng.choice(COORDINATORS)
        ways = [(node, coordinator), (coordinator, node)]
        for way in ways[: self.rng.randint(1, 2)]:
            self.world.network.hold(*way)
        await self.world.sleep(self.rng.choice((1.0, 5.0, 20.0)))
        for way in ways:
            self.world.network.release(*way)

    async def _move(self) -> None:
        for coordinator in self.world.coordinators.values():
            try:
                await coordinator.assign(Move(pchannel=f"p{self.rng.randint(0, 3)}"))
            except Refused:
                continue

    async def _drain(self) -> None:
        name = self.rng.choice(NODES)
        for draining in (True, False):
            await self._ask(Drain(node=name, draining=draining))
            await self.world.sleep(self.rng.random() * 10)

    async def _heal(self) -> None:
        world = self.world
        for faults in (world.faults, world.node_faults):
            faults.calm()
            faults.rate = 0.0
            faults.is_away = False
        for name in NODES:
            await self._ask(Drain(node=name, draining=False))

    async def _judge(self) -> None:
        world = self.world
        took = await world.until(world.all_assigned, 90)
        assert took < 60, "S14: within ttl and what an opening takes"
        await world.sleep(30)
        assert await world.all_assigned()
        served = sum(len(node.serving) for node in world.nodes.values())
        assert served == len(await world.pchannels()), "by nobody twice"
        channels = await world.records.page(VCHANNELS)
        assert {item.record.state for item in channels} <= {Life.ACTIVE, Life.DELETED}
        vcids = [item.record.vcid for item in channels]
        assert len(set(vcids)) == len(vcids)
        await self._judge_broadcasts()

    async def _judge_broadcasts(self) -> None:
        counters = (await self.world.records.load(COUNTERS)).record
        assert counters is not None and counters.unfinished == ()
        orders = {}
        for name in ("x", "y"):
            written = [r for log in self.world.log.controls.values() for r in log]
            orders[name] = [
                r.broadcast_id for r in written if r.kind == "broadcast" and r.name == name
            ]
            assert len(set(orders[name])) == len(orders[name])
        assert orders["x"] == orders["y"], "they share a resource"
        infos = [await self._ask(GetBroadcast(key=key)) for key in self.keys]
        assert [info.id for info in infos if info.id not in orders["x"]] == []
        assert len(orders["x"]) == len({info.id for info in infos}), "each once, under one id"


@pytest.mark.deep
def test_one_seed_one_run() -> None:
    """Whatever hashes, and whatever ran before: the coordinator has a place in the simulator."""
    traces = []
    for _ in range(2):
        chaos = Chaos(5)
        run(chaos.run())
        records = chaos.world.shared.by_key.items()
        traces.append((chaos.world.served, [(key, r.version) for key, r in sorted(records)]))
    assert traces[0] == traces[1]


@pytest.mark.deep
@pytest.mark.parametrize("seed", in_ci([0, 2059], [0, 1, 2, 3, 2059]))
def test_chaos(seed: int) -> None:
    run(_chaos(seed))


async def _chaos(seed: int) -> None:
    await Chaos(seed).run()
