"""A client's view of the LogStore nodes that are registered in a store.

``log/rules/membership.py`` decides which nodes are alive, and ``log/rules/placement.py`` which to choose.
"""

import asyncio
import logging
from collections.abc import Sequence
from collections.abc import Set as AbstractSet

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import Closed, Unavailable, WoodpeckerError
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.node_records import NodeRecords, StoredNode
from woodpecker.log.rules import membership
from woodpecker.log.rules.manifest import Ensemble, Manifest, Member
from woodpecker.log.rules.membership import GAP_LIMIT_MS, NodeRecord, NodeState, Sighting
from woodpecker.log.rules.placement import (
    Candidate,
    NodeFitness,
    Rule,
    choose,
    has_better_ensemble,
    rule_of,
)
from woodpecker.log.rules.quorum import ack_quorum

CHOOSE_AGE_MS = 1_000.0  # how old the view may be for a choice
RECHECK_AGE_MS = 500.0  # ... where a node is not found as it was expected
WANTED_AGE_MS = 5_000.0  # ... for the question whether a better ensemble is there
FAILING_MS = 10_000.0  # a node that failed for so long is no blip

_log = logging.getLogger("woodpecker.logstore")


class NodeDirectory:
    """Looks up the addresses of nodes and chooses ensembles. Use it on one event loop.

    It implements ``Nodes`` of ``segments/quorum/base.py``. The node records are cached, and are
    read again only when a lookup finds them too old.
    """

    def __init__(self, store: MetadataStore, runtime: Runtime) -> None:
        self._records = NodeRecords(store, runtime)
        self._runtime = runtime
        self._nodes: dict[str, NodeRecord] = {}
        self._sightings: dict[str, Sighting] = {}
        self._pressure: dict[str, int] = {}  # as told with an answer, newer than the record's
        self._read_ms: float | None = None
        self._scope = Scope(runtime)
        self._refreshing: asyncio.Task[None] | None = None
        self._judged: dict[tuple[Rule, tuple[Member, ...]], bool] = {}
        self._judged_ms = 0.0
        self._is_closed = False

    async def choose(
        self, manifest: Manifest, *, avoid: AbstractSet[str] = frozenset()
    ) -> Ensemble:
        """Nodes for the next segment of a log; see the port."""
        await self._refresh(CHOOSE_AGE_MS)
        candidates = self._candidates(avoid=avoid)
        chances = [self._runtime.random() for _ in candidates]
        chosen = choose(candidates, rule_of(manifest.options), chances)
        if isinstance(chosen, str):
            raise Unavailable(f"log {manifest.name!r}: {chosen}")
        members = tuple(Member(node=c.node, incarnation=c.incarnation) for c in chosen)
        return Ensemble(members=members, acks=ack_quorum(len(members)))

    async def address(self, member: Member) -> str:
        """Where the member is now; see the port. A past incarnation is found as well."""
        if not self._is_found(member):
            await self._refresh(RECHECK_AGE_MS)
        record = self._nodes.get(member.node)
        if record is None:
            raise Unavailable(f"node {member.node} is not registered in this store")
        if record.state is NodeState.FORGOTTEN:
            raise _gone(f"node {member.node} was removed with `woodpecker node forget`")
        if not record.speaks_for(member.incarnation):
            raise _gone(
                f"node {member.node} came back with an empty disk: incarnation "
                f"{member.incarnation} is gone, it is {record.incarnation} now"
            )
        if not record.is_up:
            raise Unavailable(f"node {member.node} ({record.address}) was stopped")
        return record.address

    async def addresses(self) -> Sequence[str]:
        """``host:port`` of all nodes that should be up. Raises: Unavailable: none was ever seen."""
        await self._refresh(CHOOSE_AGE_MS)
        return [
            record.address
            for node, record in self._nodes.items()
            if record.is_up and self._sightings[node].silent_ms < record.dead_after_ms
        ]

    async def members(self) -> Sequence[Member]:
        """Return all nodes that may hold blocks; see the port."""
        await self._refresh(CHOOSE_AGE_MS)
        return [
            Member(node=node, incarnation=record.incarnation)
            for node, record in sorted(self._nodes.items())
            if record.state not in (NodeState.FORGOTTEN, NodeState.DRAINED)
        ]

    def zone_of(self, node: str) -> str:
        """The zone of a node as last read; "" if unknown."""
        record = self._nodes.get(node)
        return "" if record is None else record.zone

    def wanted(self, ensemble: Ensemble, manifest: Manifest) -> bool:
        """Whether a better ensemble is available now. It is cheap, since every writer asks."""
        self._refresh_soon(WANTED_AGE_MS)
        now_ms = self._runtime.monotonic_ms()
        if now_ms - self._judged_ms > CHOOSE_AGE_MS:
            self._judged.clear()
            self._judged_ms = now_ms
        rule = rule_of(manifest.options)
        key = rule, ensemble.members
        if key not in self._judged:
            members = [(member.node, member.incarnation) for member in ensemble.members]
            # Do not leave a node because of a brief failure, nor move to a node that ``choose``
            # avoids.
            self._judged[key] = all(
                has_better_ensemble(self._candidates(failing_ms=failing_ms), rule, members)
                for failing_ms in (FAILING_MS, 0.0)
            )
        return self._judged[key]

    def failed(self, node: str) -> None:
        """The node did not answer: placement avoids it for a while."""
        sighting = self._sightings.get(node)
        if sighting is not None:
            self._sightings[node] = membership.failed(sighting, self._runtime.monotonic_ms())

    def answered(self, node: str, *, pressure: int = 0) -> None:
        """The node answered; ``pressure`` as in ``Appended``. Called for every block."""
        sighting = self._sightings.get(node)
        if sighting is not None:
            self._sightings[node] = membership.answered(sighting)
            self._pressure[node] = pressure

    async def close(self) -> None:
        """Stop a refresh under way."""
        self._is_closed = True
        await self._scope.close()

    # --- the view ---

    def _is_found(self, member: Member) -> bool:
        """Whether the cached view shows the replica as up, with no recent failed request."""
        record = self._nodes.get(member.node)
        return (
            record is not None
            and record.is_up
            and record.speaks_for(member.incarnation)
            and self._sightings[member.node].failures == 0
        )

    def _age_ms(self) -> float:
        if self._read_ms is None:
            return float("inf")
        return self._runtime.monotonic_ms() - self._read_ms

    async def _refresh(self, max_age_ms: float) -> None:
        """Make sure that the view is no older; while the store is away an old one must do.

        Raises: Unavailable: there has never been one.
        """
        if self._age_ms() <= max_age_ms:
            return
        self._refresh_soon(max_age_ms)
        if self._refreshing is None or self._is_closed:
            raise Closed("this client is closed; connect again")
        task = share_of(self._refreshing)
        (failure,) = await asyncio.gather(task, return_exceptions=True)
        if isinstance(failure, asyncio.CancelledError):
            raise Closed("this client was closed")
        if isinstance(failure, WoodpeckerError):
            if self._read_ms is None:
                raise Unavailable(f"the LogStore nodes are not known yet: {failure}") from failure
            _log.debug(
                "the list of nodes cannot be refreshed, and is %.0f ms old: %s",
                self._age_ms(),
                failure,
            )
        elif failure is not None:
            raise failure

    def _refresh_soon(self, max_age_ms: float) -> None:
        """Read the records in the background; one read serves all who wait."""
        is_running = self._refreshing is not None and not self._refreshing.done()
        if self._age_ms() <= max_age_ms or is_running or self._is_closed:
            return
        self._refreshing = self._scope.task(self._read(), "LogStore nodes")
        self._refreshing.add_done_callback(mark_error_seen)

    async def _read(self) -> None:
        began_ms = self._runtime.monotonic_ms()
        stored = await self._records.all()
        self._show(stored, began_ms)

    def _show(self, stored: Sequence[StoredNode], now_ms: float) -> None:
        for node in stored:
            name, before = node.record.node, self._sightings.get(node.record.node)
            if before is None or before.version != node.version:
                self._pressure.pop(name, None)
            if before is not None and self._nodes[name].boot != node.record.boot:
                before = membership.answered(before)  # started again: what failed was before that
            self._nodes[name] = node.record
            self._sightings[name] = membership.looked(
                before,
                node.version,
                now_ms,
                is_present=node.is_present,
                gap_limit_ms=max(GAP_LIMIT_MS, node.record.beat_ms),
            )
        self._read_ms = now_ms
        self._judged.clear()

    # --- what placement sees ---

    def _candidates(
        self, *, avoid: AbstractSet[str] = frozenset(), failing_ms: float = 0.0
    ) -> list[Candidate]:
        """List all nodes that are not forgotten. One is failing after ``failing_ms`` of errors."""
        now_ms = self._runtime.monotonic_ms()
        return [
            self._candidate(record, now_ms, avoid=node in avoid, failing_ms=failing_ms)
            for node, record in sorted(self._nodes.items())
            if record.state is not NodeState.FORGOTTEN
        ]

    def _candidate(
        self, record: NodeRecord, now_ms: float, *, avoid: bool, failing_ms: float
    ) -> Candidate:
        sighting, load = self._sightings[record.node], record.load
        pressure = self._pressure.get(record.node, load.pressure)
        standing, why = NodeFitness.FINE, ""
        if avoid or _is_avoided(sighting, now_ms, failing_ms):
            standing, why = NodeFitness.AVOIDED, "failed lately"
        if record.state is NodeState.DRAINING:
            standing, why = NodeFitness.DRAINING, "is draining"
        if pressure > 1:
            standing, why = NodeFitness.FULL, "has no room"
        if record.state is NodeState.DRAINED:
            standing, why = NodeFitness.OUT, "is drained"
        if sighting.silent_ms >= record.dead_after_ms:
            standing, why = (
                NodeFitness.OUT,
                f"has sent no heartbeat for {record.dead_after_ms / 1000:.0f} s or more",
            )
        if not record.is_up:
            standing, why = NodeFitness.OUT, "was stopped"
        return Candidate(
            node=record.node,
            incarnation=record.incarnation,
            zone=record.zone,
            group=record.group,
            standing=standing,
            pressure=pressure,
            unsealed_bytes=load.unsealed_bytes,
            unsealed_segments=load.unsealed_segments,
            why=why,
        )


def _is_avoided(sighting: Sighting, now_ms: float, failing_ms: float) -> bool:
    since_ms = sighting.failing_since_ms
    is_failing = since_ms is not None and now_ms - since_ms >= failing_ms
    return is_failing and now_ms < sighting.avoided_until_ms


def _gone(text: str) -> Unavailable:
    """Waiting does not help."""
    error = Unavailable(text)
    error.retryable = False
    return error
