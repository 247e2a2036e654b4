"""A streaming service loses each of its parts in turn: nodes, coordinators, etcd and the bucket."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from tests.kit.faults.places import RunStore
from tests.kit.faults.service_runs import kill_for_a_while, pause_for_a_while
from tests.kit.rig.cluster import Cluster, Member
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.plan import ORDERS
from tests.kit.rig.run import TIED, Run
from tests.kit.servers.etcd import EtcdMember

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.streaming.requests import DescribeCluster, Drain, Move
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.testing.servers.process import ServerProcess
from woodpecker.testing.servers.relay import Relay, listen_on

OUTAGE_S, ABSENCE_S, TTL_S = 10, 8, 6


class _Service:
    """Three nodes, each of which is reached through a relay, and reaches etcd through another."""

    def __init__(self, run: Run, place: RunStore) -> None:
        self.cluster = Cluster(run, place.url, metadata=place.metadata)
        self._run, self._place = run, place
        self._nodes: list[Member] = []
        self._coordinators: Sequence[Member] = self._nodes
        self._doors: dict[Member, Relay] = {}
        self._to_etcd: dict[Member, Relay] = {}

    async def start(self) -> None:
        """With LogStore nodes in the place, the roles are separate processes."""
        for number in (1, 2, 3):
            await self._add_node(f"stream-{number}", f"127.0.1.{number}", f"127.0.0.{number}")
        if self._place.nodes:
            self._coordinators = [self.cluster.add(f"coordinator-{n}") for n in (1, 2)]
            for one in self._coordinators:
                one.broker = ""
                self._give_role(one, "coordinator")
        await self.cluster.start()
        dialer = GrpcDialer(runtime := SystemRuntime())
        self._admin = AdminClient(dialer, self.cluster.addresses, runtime)
        self._run.stack.push_async_callback(dialer.close)
        self._run.stack.push_async_callback(self._admin.close)

    async def _add_node(self, name: str, inside: str, outside: str) -> None:
        enter = self._run.stack.enter_async_context
        host, _, port = self._place.etcd.endpoint.rpartition(":")
        to_etcd = await enter(Relay((host, int(port)), listener=listen_on("127.0.0.1")))
        metadata, at = f"etcd://127.0.0.1:{to_etcd.port}/run", replace(TIED, address=inside)
        node = self.cluster.add(
            name, metadata=metadata, host=at, advertise=outside, flags=["--host", inside]
        )
        door, *_ = [
            await enter(Relay((inside, one), listener=listen_on(outside, one)))
            for one in (node.port, node.journal_port, node.kafka_port)
        ]
        node.address = f"{outside}:{node.port}"
        self._nodes.append(node)
        self._doors[node], self._to_etcd[node] = door, to_etcd
        if self._place.nodes:
            self._give_role(node, "node", node=name, metadata=metadata, kafka=node.broker)

    def _give_role(self, one: Member, role: str, **flags: str) -> None:
        flags |= {"listen": f"{one.host.address}:{one.port}", "advertise": one.address}
        flags |= {"session-ttl-ms": str(TTL_S * 1000), "beat-ms": str(TTL_S * 250)}
        flags["store"] = "wp://" + ",".join(node.address for node in self._place.nodes)
        one.argv = [*WOODPECKER, role, "serve", "--http", one.http, *as_arguments(flags)]

    async def strikes(self, log: str) -> dict[str, Callable[[], Awaitable[None]]]:
        """Return what can happen now, by name. The node that is struck leads ``log``."""
        run, place = self._run, self._place
        state = await self._admin.ask(DescribeCluster(), "find a leader")
        leader = next(one.node for one in state.pchannels if one.pchannel == log)
        node = next((one for one in self._nodes if one.name == leader), self._nodes[0])
        coordinator = run.rng.choice(self._coordinators)
        journals: Sequence[ServerProcess] = place.nodes or self._nodes
        return {
            "node killed": lambda: kill_for_a_while(run, node, most_s=ABSENCE_S),
            "node stopped": node.restart,
            "node paused": lambda: pause_for_a_while(run, node),
            "coordinator killed": lambda: kill_for_a_while(run, coordinator, most_s=ABSENCE_S),
            "both killed": lambda: kill_for_a_while(run, *{node, coordinator}, most_s=ABSENCE_S),
            "pchannel moved": lambda: self._ask(Move(pchannel=log)),
            "node drained": lambda: self._ask(
                Drain(node=node.name), Drain(node=node.name, draining=False)
            ),
            "node without etcd": lambda: _cut(self._to_etcd[node]),
            # It still reaches its logs, so it continues to lead beside its successor.
            "node cut off": lambda: _cut(self._to_etcd[node], self._doors[node]),
            "logstore killed": lambda: kill_for_a_while(run, run.rng.choice(journals)),
            "etcd stopped": lambda: _outage(place.etcd),
            "object store stopped": lambda: _outage(place.server),
        }

    async def _ask(self, *requests: Move | Drain) -> None:
        async def refusal(request: Move | Drain) -> str:
            try:
                await self._admin.ask(request, "strike")
            except WoodpeckerError as error:
                return str(error)
            return ""

        for request in requests:
            await self._run.until_none(partial(refusal, request), f"{request} fails", poll_s=1)
            await self._run.sleep(3, 6)


async def _cut(*relays: Relay) -> None:
    await asyncio.gather(*(relay.cut() for relay in relays))
    await asyncio.sleep(OUTAGE_S + TTL_S)
    for relay in relays:
        relay.heal()


async def _outage(server: ServerProcess | EtcdMember | None) -> None:
    assert server is not None
    server.pause()
    await asyncio.sleep(OUTAGE_S)
    server.resume()


@scenario(
    flag("--strikes", 40),
    flag("--channels", 1000, "including idle ones"),
    flag("--loaded", 6, "the partitions of each topic that is used"),
    flag("--members", default=False, text="run members instead of separate roles"),
)
async def streaming(run: Run, *, strikes: int, channels: int, loaded: int, members: bool) -> None:
    """Kill, pause, drain and cut off each part of a streaming service."""
    place = RunStore("quorum", run.directory, nodes=0 if members else 3)
    service = _Service(run, await run.stack.enter_async_context(place))
    await service.start()
    load = await service.cluster.load(partitions=min(loaded, channels))
    async with load.connect() as client:
        await client.create_channels(f"channel-{number}" for number in range(loaded, channels))
        orders = await client.open_channel(ORDERS)
        logs = [orders.partition(number).pchannel for number in range(orders.partitions)]
    for name in run.in_turn(list(await service.strikes(logs[0])), strikes):
        async with run.fault(name):
            await (await service.strikes(run.rng.choice(logs)))[name]()
