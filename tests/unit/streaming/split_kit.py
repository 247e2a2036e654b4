"""A cluster on virtual time that begins with one member and one log, and then grows.

Every member is a candidate for coordinator and has a Kafka broker, which
``tests.combinations.stateful.kafka_client.KafkaClient(cluster, topic)`` can use.
"""

import asyncio
import itertools
import logging
from contextlib import ExitStack
from dataclasses import replace

from tests.combinations.stateful.cluster import without_threads_and_sockets
from tests.kit.stream_sim.plan import Plan
from tests.kit.stream_sim.town import Town, serve

from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import DescribeCluster, ListChannels
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Weather


def run_cluster(scenario, *, members=3, seed=0, timeout_s=600, clock_error_us=0, **settings):
    """Start member n0 of at most ``members``, and return the result of ``scenario(cluster)``."""

    async def run():
        cluster = GrowingCluster(members, seed, replace(SETTINGS, **settings))
        async with asyncio.timeout(timeout_s):
            cluster.start("n0", clock_error_us=clock_error_us)
            await cluster.grow(1)
            result = await scenario(cluster)
        assert not cluster.town.failures + loop.complaints
        return result

    with ExitStack() as stack:
        stack.callback(logging.disable, logging.root.manager.disable)
        loop = stack.enter_context(simulated_loop())
        stack.enter_context(without_threads_and_sockets(loop))
        # The members are discarded while they run, and their complaints would bury a real failure.
        stack.callback(logging.disable)
        return loop.run_until_complete(run())


class GrowingCluster:
    """The members n0, n1 and so on. ``client`` is a native client, once one has been started."""

    def __init__(self, members=3, seed=0, settings=SETTINGS):
        plan = Plan(members=members, combined=True, net_ms=(0.1, 0.5), settings=settings)
        self.town = Town(asyncio.get_running_loop(), seed, plan, None)
        self.records = StreamRecords(self.town.records, self.town.runtime)
        self.machines, self.client = {}, None
        self._numbers = itertools.count()
        self.application = self._new_machine("application")

    def _new_machine(self, name):
        return self.town.machine(f"{name}.{next(self._numbers)}", Weather(), Weather())

    def store(self):
        """Return a client of the log layer, for ``async with``."""
        return self._new_machine("tool").client(background=False)

    async def connect(self):
        return await self.town.client(self.application).open()

    async def ask(self, request):
        return await ask_coordinator(self.client.environment, request, "ask")

    async def grow(self, count=None):
        """Start or restart the first ``count`` members, or all, and wait until the logs are led."""
        for name in self.town.addresses[:count]:
            if name not in self.machines or self.machines[name].has_ended:
                self.start(name)
        self.client = self.client or await self.connect()
        await self.settle()

    def start(self, name, *, clock_error_us=0):
        machine = self.machines[name] = self._new_machine(name)
        machine.runtime.clock_error_us = clock_error_us
        machine.task = machine.process.start(serve(self.town, machine, name), "main")

    def kill(self, name):
        self.machines[name].kill()

    @property
    def nodes(self):
        """The ``StreamingNode`` of each running member, or None while it starts."""
        running = {name: one.name for name, one in self.machines.items() if not one.has_ended}
        sides = {name: self.town.sides.get(machine) for name, machine in running.items()}
        return {name: side and side.member.node for name, side in sides.items()}

    @property
    def leaders(self):
        """The ``PchannelLeader`` of each log that is being served."""
        owners = (one for node in self.nodes.values() if node for one in node.owners.values())
        return {one.name: one.serving for one in owners if one.serving is not None}

    async def layout(self):
        return await load_layout(self.records)

    async def settle(self):
        """Wait until the coordinator knows all members, and every log has its leader."""
        while True:
            await asyncio.sleep(0.2)
            logs = (await self.ask(DescribeCluster())).pchannels
            children = {split.cession.child for split in (await self.layout()).splits}
            if (
                all(node and node.is_known for node in self.nodes.values())
                and {"p0", *children} <= {one.pchannel for one in logs} == self.leaders.keys()
                and all(one.state == "assigned" for one in logs)
            ):
                return

    async def rebalance(self):
        """Do what `woodpecker cluster rebalance` does, and return the plan."""
        return await rebalance(self.client.environment)

    async def split(self, pchannel, **vcids_by_node):
        """Give some partitions of a log to new logs, as in ``split("p0", n1=[2, 3])``."""
        leader = self.leaders[pchannel]
        portions = [
            Portion(node=node, slots=sorted(set(map(slot_of, vcids))))
            for node, vcids in vcids_by_node.items()
        ]
        endpoint = self.client.environment.dialer.endpoint(leader.context.node)
        request = SplitLog(pchannel=pchannel, term=leader.term, portions=portions)
        await endpoint.call(request, timeout_ms=90_000)
        await self.settle()

    async def spread(self, prefix=""):
        """Return how many partitions with this prefix each running member leads."""
        channels = (await self.ask(ListChannels(prefix=prefix, parts=True))).channels
        leaders = [self.leaders[one.pchannel] for one in channels]
        for channel, leader in zip(channels, leaders, strict=True):
            assert channel.vcid in leader.sequencer.fold.vchannels
        return [sum(one.context.node == name for one in leaders) for name in self.nodes]
