"""The session of a streaming node: its record, and the heartbeats that show that it is alive."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, Corrupt, InvalidRequest, Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import decode_node, decode_store_marker
from woodpecker.log.rules.membership import NodeState
from woodpecker.streaming.codec.records import FEATURES, KAFKA_BROKERS, NODES
from woodpecker.streaming.core.cluster.forgetting import Affiliation, obstacle_to_return
from woodpecker.streaming.core.cluster.workers import INFIX, member_of, split_name
from woodpecker.streaming.core.records import Features, NodeRecord
from woodpecker.streaming.metadata.heartbeat_session import HeartbeatSession
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import StreamSettings, slow_ttl_ms

NO_INCARNATION = "0" * 32
READ_TRIES = 8

_log = logging.getLogger("woodpecker.streaming")


class StreamNodeSession:
    """Registers a node under its name and sends its heartbeats. Use it on one event loop.

    A process that starts under a node's name takes the record over at once, with a new incarnation.
    If the previous process is still alive, it finds out at its next heartbeat and stops. Safety
    never depends on this, because the fences of the logs provide it.

    A node that was forgotten while it was paused or cut off registers again if its name is free.

    Args:
        on_change: is called when a coordinator has changed ``draining`` or ``frozen``.
        on_lost: is called once, with the reason, if the record is lost. The node must stop at once.

    Attributes:
        on_return: are awaited after the node has registered again, and repeated if one fails.
        obstacle: why it could not register again although its name was free, or "".
    """

    def __init__(
        self,
        records: StreamRecords,
        runtime: Runtime,
        node: str,
        *,
        settings: StreamSettings,
        on_change: Callable[[NodeRecord], None],
        on_lost: Callable[[str], None],
    ) -> None:
        self.node = node
        self.incarnation = runtime.token()
        self.on_return: list[Callable[[], Awaitable[None]]] = []
        self.obstacle = ""
        self._records = records
        self._runtime = runtime
        self._affiliation = Affiliation(store_id="", member="")
        self._is_returning = False
        self._heartbeats = HeartbeatSession(
            records,
            runtime,
            NODES.key(node),
            what=f"streaming node {node}",
            holder=self.incarnation,
            ttl_ms=settings.session_ttl_ms,
            is_mine=lambda record: (
                record.incarnation == self.incarnation and not record.is_forgotten
            ),
            beaten=lambda record, ttl_ms: replace(record, beat=record.beat + 1, ttl_ms=ttl_ms),
            on_change=on_change,
            on_lost=on_lost,
            beat_ms=settings.beat_ms,
            slow_ttl_ms=slow_ttl_ms(settings, records.store.url),
            recover=self._register_again,
            after_beat=self._finish_return,
        )

    @property
    def record(self) -> NodeRecord:
        """As last written or read."""
        return self._heartbeats.record

    @property
    def beat_age_ms(self) -> float:
        """Time since the last beat that was surely written; grows while the metadata store is away."""
        return self._heartbeats.proof_age_ms

    @property
    def is_overdue(self) -> bool:
        """Whether a heartbeat should have succeeded by now. One that hangs has no ``fault`` yet."""
        return self._heartbeats.is_overdue

    @property
    def fault(self) -> str:
        """Why the last few heartbeats have failed, or ""."""
        return self._heartbeats.fault

    async def register(
        self,
        *,
        address: str,
        zone: str = "",
        version: str = "",
        features_min: int = 1,
        features_max: int = 1,
        host: str = "",
        token_prefixes: tuple[str, ...] = (),
        claim: str = "",
        check: Callable[[NodeRecord | None], None] | None = None,
    ) -> NodeRecord:
        """Make the record this process's and begin to beat. Serve ManagerService at ``address`` before.

        A drain outlives a crash of the node, and ends with a stop in good order.

        Args:
            claim: incarnation under which this process has taken the name before; "": it ousts whoever has it.
            check: gets the record that would be replaced, and raises to prevent that.
        Raises: Unavailable, OutcomeUnknown: not within 30 s. InvalidRequest, Corrupt: the name, the record.
        Conflict: another process has taken the name since it was claimed.
        """

        def decide(before: NodeRecord | None) -> NodeRecord:
            if before is not None and before.incarnation == self.incarnation:
                return before
            if check is not None:
                check(before)
            if claim and (before is None or before.incarnation != claim):
                raise Conflict(
                    f"another process has taken the name {self.node}: start this one again"
                )
            return NodeRecord(
                node=self.node,
                incarnation=self.incarnation,
                address=address,
                zone=zone,
                version=version,
                features_min=features_min,
                features_max=features_max,
                draining=before is not None and before.draining and before.is_up,
                frozen=before is not None and before.frozen,
                beat=0 if before is None else before.beat + 1,
                host=host,
                token_prefixes=token_prefixes,
            )

        self._affiliation = await with_retries(
            self._runtime, self._read_affiliation, Unavailable, tries=READ_TRIES
        )
        return await self._heartbeats.take(decide)

    async def _read_affiliation(self) -> Affiliation:
        store_id = incarnation = ""
        if (marker := await self._records.store.get(keys.METADATA_MARKER)) is not None:
            store_id = decode_store_marker(marker.value, where=keys.METADATA_MARKER).store_id
        if (member := member_of(self.node)) != self.node:
            record = (await self._records.load(NODES.key(member))).record
            incarnation = "" if record is None or record.is_forgotten else record.incarnation
        return Affiliation(store_id=store_id, member=incarnation)

    async def _register_again(self) -> bool:
        """Put a forgotten record back [C401], or return False if the node must stop.

        Raises: Conflict, OutcomeUnknown, Unavailable: try again.
        """
        key = NODES.key(self.node)
        seen = await self._records.load(key)
        if seen.record is not None and not seen.record.is_forgotten:
            # An earlier try may have landed late.
            return seen.record.incarnation == self.incarnation
        level = ((await self._records.load(FEATURES)).record or Features()).level
        now = await self._read_affiliation()
        self.obstacle = obstacle_to_return(self.record, self._affiliation, now, level)
        if self.obstacle:
            return False
        if now != self._affiliation:
            raise Unavailable("it was forgotten, and waits for its member to register again")
        self._is_returning = True
        await self._records.put(key, self.record, expect=seen.version)
        return True

    async def _finish_return(self) -> None:
        if self._is_returning:
            for listener in self.on_return:
                await listener()
            self._is_returning = False
            _log.warning(
                "node %s was forgotten while it was paused or cut off, and has registered again",
                self.node,
            )

    async def stop(self) -> None:
        """Say goodbye, when nothing is served any more: nobody waits for this node then."""
        await self._heartbeats.stop(
            lambda record: replace(record, is_up=False, beat=record.beat + 1)
        )

    async def abandon(self) -> None:
        """End the beats without a word, as a crash would."""
        await self._heartbeats.stop()


async def has_journal(records: StreamRecords, member: str) -> bool:
    """Return whether a member may have a journal that no operator has given up.

    It reads the journal's own record, because the list of journals leaves out unreadable ones.

    Raises: Unavailable.
    """
    try:
        found = await records.store.get(keys.node(member))
        return found is not None and decode_node(found.value).state is not NodeState.FORGOTTEN
    except Corrupt, InvalidRequest:
        return True


async def forget_node(records: StreamRecords, record: NodeRecord, version: str) -> None:
    """Remove a node's record, or mark it as forgotten in a store that has no conditional removal.

    Raises: Conflict: the record was written after ``version``. OutcomeUnknown, Unavailable.
    """
    key = NODES.key(record.node)
    if not await records.remove(key, expect=version):
        gone = replace(record, is_up=False, address="", draining=False, frozen=False)
        # A process of an older version would adopt a record that has its incarnation [C401].
        await records.put(key, replace(gone, incarnation=NO_INCARNATION), expect=version)


async def forget_addresses(records: StreamRecords) -> None:
    """Remove the Kafka addresses of all forgotten nodes, which keep their broker ids.

    A node that returns registers first, and then writes the brokers' record. This reads them in the
    opposite order, so it either sees the node or loses the compare-and-swap.

    Raises: Conflict, OutcomeUnknown, Unavailable: try again.
    """
    seen = await records.load(KAFKA_BROKERS)
    if seen.record is None:
        return
    brokers = []
    for broker in seen.record.brokers:
        # A listing may lag on a network file system, so each record is read.
        node = (await records.load(NODES.key(broker.node))).record if broker.addresses else None
        brokers.append(broker if node and not node.is_forgotten else replace(broker, addresses=()))
    wanted = replace(seen.record, brokers=tuple(brokers))
    if wanted != seen.record:
        await records.put(KAFKA_BROKERS, wanted, expect=seen.version)


async def forget_workers(records: StreamRecords, member: str, *, above: int) -> None:
    """Remove the records of a member's workers with higher numbers, which it no longer runs.

    Raises: OutcomeUnknown, Unavailable.
    """
    for stored in await records.page(NODES, prefix=member + INFIX):
        owner, number = split_name(stored.record.node)
        if owner == member and number > above and not stored.record.is_forgotten:
            # A worker that is still shutting down keeps its record, which expires after a day.
            with suppress(Conflict):
                await forget_node(records, stored.record, stored.version)
