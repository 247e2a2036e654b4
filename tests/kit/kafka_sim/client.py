"""A Kafka client for the simulator: it finds leaders and coordinators, and retries as real ones do."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from tests.kit.kafka_sim.ledger import Ledger, Partition
from tests.kit.kafka_sim.link import ConnectionLost, Link
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import AGAIN_S, Town

from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic

GROUP, TRANSACTION = 0, 1  # the kinds of coordinators
RETRIABLE = frozenset(
    {
        Error.NOT_LEADER_OR_FOLLOWER,
        Error.LEADER_NOT_AVAILABLE,
        Error.REQUEST_TIMED_OUT,
        Error.NOT_ENOUGH_REPLICAS,
        Error.NOT_COORDINATOR,
        Error.COORDINATOR_NOT_AVAILABLE,
        Error.COORDINATOR_LOAD_IN_PROGRESS,
        Error.CONCURRENT_TRANSACTIONS,
        Error.UNSTABLE_OFFSET_COMMIT,
        Error.UNKNOWN_TOPIC_OR_PARTITION,
    }
)
LATEST_S = 1.5  # the longest delay of a request that its client has given up

# Picks the part of a response that has the ``error_code``.
Pick = Callable[[Any], Any]


class Failed(Exception):
    """A request got an error that clients do not retry."""

    def __init__(self, request: object, error: Error) -> None:
        super().__init__(f"{type(request).__name__}: {error.name}")
        self.error = error


class Deleted(Exception):
    """The topic may have been deleted, so the client stops trying."""


def whole(response: object) -> object:
    """Pick a response that has its error code at the top."""
    return response


class SimClient:
    """Sends one request at a time, until it gets a final response.

    Args:
        late_share: the share of requests that the client gives up, and that arrive late.
    """

    def __init__(
        self, town: Town, ledger: Ledger, machine: Machine, *, late_share: float = 0.0
    ) -> None:
        self._town = town
        self._ledger = ledger
        self._machine = machine
        self._late_share = late_share
        self._links: dict[str, Link] = {}
        self._routes: dict[object, str] = {}

    async def to_anybody(self, request: object, pick: Pick) -> Any:
        """Ask any broker. Raises: Failed."""
        return await self._call(None, self._anybody, request, pick)

    async def to_leader(self, partition: Partition, request: object, pick: Pick) -> Any:
        """Ask the leader of a partition. Raises: Failed, Deleted."""
        return await self._call(partition, partial(self._leader, partition), request, pick)

    async def to_coordinator(self, kind: int, key: str, request: object, pick: Pick = whole) -> Any:
        """Ask the coordinator of a group or a transactional id. Raises: Failed."""
        return await self._call((kind, key), partial(self._coordinator, kind, key), request, pick)

    async def _call(
        self, route: object, find: Callable[[], Awaitable[str]], request: object, pick: Pick
    ) -> Any:
        town = self._town
        while True:
            try:
                node = self._routes.pop(route, None) or await find()
                result = pick(await self._ask(node, request))
            except ConnectionLost as error:
                town.say(self._machine.name, f"gives up: {error}")
            else:
                code = Error(result.error_code)
                town.say(self._machine.name, f"{type(request).__name__} at {node}: {code.name}")
                if code is Error.NONE:
                    self._routes[route] = node
                    return result
                town.coverage[f"{type(request).__name__}: {code.name}"] += 1
                if code not in RETRIABLE:
                    raise Failed(request, code)
                if code is Error.UNKNOWN_TOPIC_OR_PARTITION and self._is_doomed(request):
                    raise Deleted
            if isinstance(route, Partition) and self._ledger.may_be_deleted(route):
                raise Deleted
            await asyncio.sleep(self._machine.rng.random() * AGAIN_S)

    def _is_doomed(self, request: object) -> bool:
        doomed = (one for one in self._ledger.partitions if self._ledger.may_be_deleted(one))
        return any(repr(one.topic.name) in repr(request) for one in doomed)

    async def _ask(self, node: str, request: object) -> Any:
        rng = self._machine.rng
        link = self._links.pop(node, None) or Link(self._town, self._machine, self._broker(node))
        is_late = rng.random() < self._late_share
        self._town.coverage["request given up and delayed"] += is_late
        response = await link.ask(request, late_s=rng.random() ** 2 * LATEST_S if is_late else None)
        self._links[node] = link
        return response

    def _broker(self, node: str) -> Machine:
        """Return a machine of that name. One that was stopped for long may still be there too."""
        town = self._town
        there = [
            machine
            for name, machine in town.machines.items()
            if name.partition(".")[0] == node and name in town.sides and not machine.has_ended
        ]
        if not there:
            raise ConnectionLost(f"{node} refuses the connection")
        return self._machine.rng.choice(there)

    async def _anybody(self) -> str:
        return f"n{self._machine.rng.randrange(self._town.plan.members)}"

    async def _leader(self, partition: Partition) -> str:
        topics = [MetadataTopic(name=partition.topic.name)]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
        response = await self._ask(await self._anybody(), request)
        for one in response.topics[0].partitions:
            if one.partition_index == partition.index and one.leader_id >= 0:
                epochs = self._ledger.epochs
                epochs[partition] = max(epochs[partition], one.leader_epoch)
                return f"n{one.leader_id}"
        raise ConnectionLost(f"{partition} has no leader")

    async def _coordinator(self, kind: int, key: str) -> str:
        request = FindCoordinatorRequest(key=key, key_type=kind)
        response = await self._ask(await self._anybody(), request)
        if response.error_code:
            raise ConnectionLost(f"{key} has no coordinator: {Error(response.error_code).name}")
        return f"n{response.node_id}"
