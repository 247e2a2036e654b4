"""Simulated members on the model of a bucket, each assembled as ``woodpecker up --http`` does it.

They have no journals, because the mode is ``object``.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import cast

from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Unavailable
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.server import KafkaServer
from woodpecker.server.tally import Tally
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.meters.service import Meters
from woodpecker.streaming.settings import StreamSettings
from woodpecker.streaming.store_proof import ProvenDialer, of_other_stores
from woodpecker.streaming.transport.memory import DEAD_AFTER_MS, MemoryNetwork, Way
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.sim.loop import Process, SimLoop, simulated_loop

POLL_S = 0.1


def run_simulated[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run ``work`` on a new ``SimLoop``. In a running loop, call it in a thread.

    Raises: Unavailable: a member has failed.
    """
    level = logging.root.manager.disable
    # The members would warn of each death.
    logging.disable(logging.WARNING)
    try:
        with simulated_loop() as loop:
            result = loop.run_until_complete(work())
            if loop.complaints:
                raise Unavailable(f"a simulated member has failed: {loop.complaints[0]}")
            logging.disable()
            return result
    finally:
        logging.disable(level)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningMember:
    """One life of a member. Its address is that of no other life."""

    name: str
    address: str
    process: Process
    member: Member
    kafka: KafkaServer
    meters: Meters
    tally: Tally

    @property
    def logs(self) -> list[str]:
        """The logs that it serves."""
        assert self.member.node is not None
        return [name for name, owner in self.member.node.owners.items() if owner.serving]

    @property
    def is_coordinator(self) -> bool:
        """Whether it is the active coordinator."""
        return self.member.coordinator is not None and self.member.coordinator.is_leader


class SimulatedCluster:
    """Starts and kills members. Use it on a ``SimLoop``, which discards them at its end.

    Attributes:
        members: the running members by name.
        sent: by address, the requests, replies and frames that it has sent to other members.
    """

    def __init__(self, bucket: ModelBucket, settings: StreamSettings) -> None:
        self.bucket = bucket
        self.members: dict[str, RunningMember] = {}
        self.sent = Counter[str]()
        self._settings = settings
        self._loop = cast("SimLoop", asyncio.get_running_loop())
        self._network = MemoryNetwork(bucket.runtime)
        self._network.on_frame = self._count
        self._refusing: set[str] = set()
        self._lives = 0

    async def start(self, name: str) -> None:
        """Start a member, and return when a coordinator knows it."""
        self._lives += 1
        process = Process(self._loop, f"{name}:{self._lives}")
        started = await process.start(self._assemble(name, process), "start")
        while started.member.node is None or not started.member.node.is_known:  # noqa: ASYNC110  nothing signals it
            await asyncio.sleep(POLL_S)
        self.members[name] = started

    def client(self) -> StreamingClient:
        """Return a native client of the running members, for ``async with``."""
        addresses = [member.address for member in self.members.values()]
        return StreamingClient(self._network.dialer(), addresses, runtime=self.bucket.runtime)

    def crash(self, name: str) -> None:
        """Kill a member's process. Its machine resets the connections and refuses new ones."""
        dead = self.members.pop(name)
        dead.process.kill()
        self._refusing.add(dead.address)
        self._network.crash(dead.address)

    def cut_power(self, name: str) -> None:
        """Stop a member's machine. Its connections stay silent until their keepalive ends them."""
        dead = self.members.pop(name)
        dead.process.kill()
        self._loop.at_ms(DEAD_AFTER_MS, self._network.crash, dead.address)

    def _count(self, way: Way, _frame: object) -> None:
        self.sent[way[0]] += way[0] != way[1]

    async def _refuses(self, address: str) -> bool:
        return address in self._refusing

    async def _assemble(self, name: str, process: Process) -> RunningMember:
        address, runtime, tally = process.name, self.bucket.runtime, Tally("streaming", 0.0)
        store = await self.bucket.connect(observer=tally).open()
        metadata, far = store.environment.catalog.store, self._network.dialer(address)
        member = SimulatedMember(
            store,
            self._network,
            address,
            self._settings,
            Roles(coordinator=True, node=name, host=name),
            dialer=far,
            observer=tally,
            refuses=self._refuses,
            spent=tally.spent,
        )
        await member.start()
        assert member.node is not None

        def environment(role: str) -> Environment:
            dialer = ProvenDialer(far, metadata, runtime, address)
            return Environment(
                runtime=runtime,
                dialer=dialer,
                routing=Routing(runtime, dialer, [address], role),
                settings=self._settings,
                timeout_ms=int(TIMEOUT_S * 1000),
                name=role,
            )

        meters = Meters(member.node, environment("metrics"), self._settings)
        env, records = environment("kafka"), StreamRecords(metadata, runtime)
        env.routing.start()
        brokers = BrokerList(records, env, name, partial(of_other_stores, far, metadata))
        member.node.on_return(brokers.register_again)
        await brokers.register([("", name, 9092)])
        brokers.start()
        context = start_backend(
            AsyncExitStack(), member, env, records, brokers, BrokerSettings(auto_create=False)
        )
        kafka = KafkaServer(runtime)
        await kafka.serve(context)
        return RunningMember(
            name=name,
            address=address,
            process=process,
            member=member,
            kafka=kafka,
            meters=meters,
            tally=tally,
        )
