"""Tracks which members serve Kafka and their advertised addresses, in one record in the store."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from msgspec import UNSET

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.connection.moves import Moves
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.codec.records import KAFKA_BROKERS
from woodpecker.streaming.core.backup.notes import only_ids, with_ids
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.records import KafkaBroker, KafkaBrokers
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.requests import DescribeCluster

FRESH_MS = 250
PATIENCE_MS = 1_000
RETRY_MS = 5_000
# A member publishes its addresses once, normally within this time after it has joined.
STARTING_MS = 30_000
# Where requests cost money, a coordinator looks for new members only every ten seconds.
NOTICE_MS = 15_000
POLL_MS = 20

_log = logging.getLogger("woodpecker.kafka")


class BrokerList:
    """Lists the live brokers for Kafka clients.

    Each member gets its broker id once. A request waits for a refresh if the list is older than
    ``FRESH_MS``, because members must agree: librdkafka drops a broker that a response omits, and a
    consumer that loses its Metadata request that way is stuck before joining its group. If
    the refresh takes longer than ``PATIENCE_MS``, requests get the last list until it ends. A
    refresh asks the coordinator, and reads the store only while it lacks a live process's addresses.

    A request also waits for moves of pchannels that are about to end. A client that is told again
    that a partition has no leader backs off for up to a second, however soon one is there.

    Call ``register``, then ``start``, and finally ``close``, all on one event loop.
    """

    def __init__(
        self,
        records: StreamRecords,
        env: Environment,
        node: str,
        of_other_stores: Callable[[Sequence[str]], Awaitable[set[str]]],
        notes: ServiceNotes | None = None,
        *,
        incarnation: str = "",
    ) -> None:
        self._incarnation = incarnation
        self._notes = notes
        self._of_other_stores = of_other_stores
        self._records = records
        self._env = env
        self._node = node
        probe = ReachabilityProbe(records, env.dialer, here="")
        self._reach = SharedQuestions(env.runtime, probe.reach)
        self._moves = Moves(env.routing, env.runtime)
        self._known = KafkaBrokers(cluster="")
        self._addresses: Sequence[tuple[str, str, int]] = ()
        self._alive = {node}
        self._incarnations: set[str] = set()  # those that the coordinator takes for alive
        self._zones: dict[str, str] = {}
        self._has_other_store: dict[str, bool] = {}  # Keyed by the member's incarnation.
        self._looked_ms = float("-inf")
        self._joined_ms = self._read_ms = float("-inf")
        self._wanted = asyncio.Event()
        self._refreshed = asyncio.Event()
        self._patient_until_ms: float | None = None  # set while requests wait for a refresh
        self._scope = Scope(env.runtime)

    @property
    def cluster_id(self) -> str:
        """The cluster id, which is the same for all members and never changes."""
        return self._known.cluster

    async def register(
        self, addresses: Sequence[tuple[str, str, int]], first_id: int = 1, cluster_id: str = ""
    ) -> None:
        """Publish this member's addresses, each as (listener, host, port).

        The first broker of a store gets ``first_id``, and stores ``cluster_id`` or a random one.

        Raises: Unavailable, OutcomeUnknown: the store is unreachable.
        """
        self._addresses = addresses
        token = cluster_id or self._env.runtime.token()
        earlier = await self._earlier_ids()

        def decide(before: KafkaBrokers | None) -> KafkaBrokers:
            known = with_ids(before, earlier) or KafkaBrokers(cluster=token)
            return with_broker(known, self._node, tuple(addresses), first_id, self._incarnation)

        seen = await self._records.load(KAFKA_BROKERS)
        if seen.record is not None and seen.record == decide(seen.record):
            # Write although nothing changes, to fence a coordinator that is forgetting us.
            with suppress(Conflict):
                await self._records.put(KAFKA_BROKERS, seen.record, expect=seen.version)
            seen = await self._records.load(KAFKA_BROKERS)
        self._known = (await self._records.change(KAFKA_BROKERS, decide, seen=seen)).record
        if self._notes is not None and only_ids(self._known) != earlier:
            self._notes.update_soon()

    async def _earlier_ids(self) -> KafkaBrokers | None:
        """Return the ids that old metadata may lack [C602]. Only a start needs the bucket."""
        if self._known.cluster:
            return only_ids(self._known)
        noted = await self._notes.settings() if self._notes else None
        return noted.kafka if noted else None

    async def register_again(self) -> None:
        """Publish the addresses that a forgotten member has lost. Raises: as ``register``."""
        if self._addresses:
            await self.register(self._addresses)
            # A refresh that is under way may still bring a list without them.
            self._joined_ms = self._env.runtime.monotonic_ms()

    def start(self) -> None:
        """Start tracking which members are alive."""
        self._scope.loop(self._follow, "kafka brokers")
        self._env.routing.watch(self._wanted.set)

    async def wait_until_listed(self, incarnation: str) -> None:
        """Wait until the other brokers name this one, so that it may accept clients.

        They learn of it from the coordinator. There may be none, so this gives up after ``NOTICE_MS``.
        """
        if not any(
            broker.addresses and broker.node != self._node for broker in self._known.brokers
        ):
            return
        runtime = self._env.runtime
        until_ms = runtime.monotonic_ms() + NOTICE_MS
        while incarnation not in self._incarnations and runtime.monotonic_ms() < until_ms:
            await self._wait_for_refresh()
            await runtime.sleep_ms(POLL_MS)
        if incarnation not in self._incarnations:
            _log.warning(
                "no coordinator has listed this member in %.0f s, so it serves Kafka's clients "
                "although the others may not name it. Check the cluster with `woodpecker status`",
                NOTICE_MS / 1000,
            )
        # The others may still answer from a list that is this old.
        await runtime.sleep_ms(FRESH_MS)

    async def close(self) -> None:
        """Stop the background refresh."""
        await self._scope.close()

    async def all(self, listener: str) -> Sequence[BrokerAddress]:
        """Return the live brokers with their addresses for the named listener."""
        await self._moves.wait()
        await self._wait_for_refresh()
        return [
            BrokerAddress(
                number=broker.number,
                node=broker.node,
                host=host,
                port=port,
                zone=self._zones.get(broker.node),
            )
            for broker in self._known.brokers
            if broker.node in self._alive
            for name, host, port in broker.addresses
            if name == listener
        ]

    async def has_other_members(self) -> bool:
        """Return whether a node is alive that is not a worker of this member."""
        await self._wait_for_refresh()
        return any(member_of(node) != member_of(self._node) for node in self._alive)

    async def answers(self, node: str) -> bool:
        """Return whether a member that leads a pchannel is reachable right now."""
        if node == self._node:
            return True
        entries = self._env.routing.map.entries.values()
        address = next((entry.address for entry in entries if entry.node == node), "")
        return bool(address) and (await self._reach(address)).is_there

    async def _wait_for_refresh(self) -> None:
        now_ms = self._env.runtime.monotonic_ms()
        if now_ms <= self._looked_ms + FRESH_MS:
            return
        if self._patient_until_ms is None:
            self._patient_until_ms = now_ms + PATIENCE_MS
            self._refreshed.clear()
            self._wanted.set()
        if now_ms < self._patient_until_ms:
            with suppress(TimeoutError):
                async with asyncio.timeout((self._patient_until_ms - now_ms) / 1000):
                    await self._refreshed.wait()

    async def _follow(self) -> None:
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            began_ms = self._env.runtime.monotonic_ms()
            try:
                await self._look()
                self._looked_ms = began_ms
            except WoodpeckerError as error:
                self._looked_ms = self._env.runtime.monotonic_ms() + RETRY_MS
                _log.warning(
                    "the list of members cannot be read, so Kafka's clients get the last known list: %s",
                    error,
                )
            if not self._wanted.is_set():
                self._patient_until_ms = None
                self._refreshed.set()

    async def _look(self) -> None:
        state = await ask_coordinator(self._env, DescribeCluster(), "look who is there")
        self._zones = {node.node: node.zone for node in state.nodes if node.zone}
        alive = [node for node in state.nodes if node.is_alive and node.node != self._node]
        # A sick member turns clients away once its logs have left.
        alive = [node for node in alive if node.pchannels or not node.sick]
        # A copy of a store names the original's members, and clients must not be sent there.
        known = self._has_other_store
        new = [node.address for node in alive if node.incarnation not in known]
        others = await self._of_other_stores(new)
        self._has_other_store = known = {
            node.incarnation: known.get(node.incarnation, node.address in others) for node in alive
        }
        self._alive = {node.node for node in alive if not known[node.incarnation]} | {self._node}
        self._incarnations = {node.incarnation for node in state.nodes if node.is_alive}
        now_ms = self._env.runtime.monotonic_ms()
        if new:
            self._joined_ms = now_ms
        wanted = {(node.node, node.incarnation) for node in alive if not known[node.incarnation]}
        published = {(one.node, one.incarnation) for one in self._known.brokers if one.addresses}
        if wanted | {(self._node, self._incarnation)} <= published:
            return
        # In case a member was slower than that, the pause between reads doubles from then on.
        age_ms = self._read_ms - self._joined_ms
        if alive and (age_ms < STARTING_MS or now_ms - self._read_ms >= age_ms):
            self._known = (await self._records.load(KAFKA_BROKERS)).record or self._known
            self._read_ms = now_ms


async def withdraw(records: StreamRecords, node: str) -> None:
    """Remove the addresses that an earlier process with this name left in the record.

    Raises: Unavailable, OutcomeUnknown.
    """
    seen = await records.load(KAFKA_BROKERS)
    known = seen.record
    if known is not None and any(
        broker.node == node and broker.addresses for broker in known.brokers
    ):
        await records.change(
            KAFKA_BROKERS, lambda now: with_broker(now or known, node, ()), seen=seen
        )


def with_broker(
    known: KafkaBrokers,
    node: str,
    addresses: tuple[tuple[str, str, int], ...],
    first_id: int = 1,
    incarnation: str = "",
) -> KafkaBrokers:
    """Return ``known`` with the addresses of ``node``, under its old broker id or the next one."""
    numbers = {broker.node: broker.number for broker in known.brokers}
    number = numbers.get(node, max(numbers.values(), default=first_id - 1) + 1)
    others = [broker for broker in known.brokers if broker.node != node]
    mine = KafkaBroker(
        number=number, node=node, addresses=addresses, incarnation=incarnation or UNSET
    )
    return replace(known, brokers=tuple(sorted((*others, mine), key=lambda broker: broker.number)))
