"""The typed view of node records: one per LogStore node, changed by compare-and-swap only.

What administrators do with nodes is here as well: they write a record, and the node reads it with its
next beat.
"""

import logging
from collections.abc import Callable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    NotFound,
    WoodpeckerError,
)
from woodpecker.log.formats import keys, records
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.cas import Swap, Write
from woodpecker.log.rules import membership
from woodpecker.log.rules.membership import NodeRecord, NodeState

WATCH_MS = 500.0  # between looks at a node that may be alive
PRESENCE_MS = 5_000  # how long a node stays announced after its end

_log = logging.getLogger("woodpecker.logstore")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredNode:
    """A node's record as read, and its version. ``is_present``: the store says that its process lives."""

    record: NodeRecord
    version: str
    is_present: bool = False


class NodeRecords:
    """Records of all nodes of one store. Any number of tasks."""

    def __init__(self, store: MetadataStore, runtime: Runtime) -> None:
        self._store = store
        self._runtime = runtime
        self._unreadable: set[str] = set()

    async def load(self, node: str) -> StoredNode | None:
        """Linearizable read. Raises: Unavailable, Corrupt; InvalidRequest: newer format, bad name."""
        record = await self._store.get(keys.node(node))
        if record is None:
            return None
        where = f"{self._store.url}#{record.key}"
        return StoredNode(
            record=records.decode_node(record.value, where=where), version=record.version
        )

    async def all(self) -> Sequence[StoredNode]:
        """Every node that ever registered, by name; those forgotten too. Raises: Unavailable.

        A record that cannot be read (a newer format, damage) is left out, with a line in the log.
        """
        found: list[StoredNode] = []
        alive: set[str] = set()
        start_after = ""
        while page := await self._store.list(keys.NODES, start_after=start_after):
            for record in page:
                where = f"{self._store.url}#{record.key}"
                try:
                    node = records.decode_node(record.value, where=where)
                except (Corrupt, InvalidRequest) as error:
                    self._cannot_read(where, error)
                    continue
                if record.key.startswith(keys.NODES + keys.ALIVE):  # these come first
                    alive.add(node.token)
                    continue
                found.append(
                    StoredNode(record=node, version=record.version, is_present=node.token in alive)
                )
            start_after = page[-1].key
        return found

    async def is_present(self, record: NodeRecord) -> bool:
        """Whether the store says that the process of that record lives. Raises: as ``load``."""
        key = keys.node_alive(record.node)
        found = await self._store.get(key) if self._store.can_announce else None
        if found is None:
            return False
        where = f"{self._store.url}#{key}"
        return records.decode_node(found.value, where=where).token == record.token

    async def put(self, record: NodeRecord, *, expect: str | None) -> str:
        """Write under a condition, once; returns the new version.

        Raises: Conflict, OutcomeUnknown, Unavailable: as ``MetadataStore.put``.
        """
        data = records.encode_node(record)
        return await self._store.put(keys.node(record.node), data, expect=expect)

    async def change(
        self, node: str, decide: Callable[[NodeRecord | None], NodeRecord]
    ) -> StoredNode:
        """Write what ``decide`` makes of the node's record, unless it returns the record unchanged.

        Raises: as ``Swap.run``, and what ``decide`` raises.
        """

        async def read() -> tuple[NodeRecord | None, str | None]:
            seen = await self.load(node)
            return (None, None) if seen is None else (seen.record, seen.version)

        def write_over(found: NodeRecord | None) -> Write[NodeRecord | None] | None:
            wanted = decide(found)
            return None if wanted == found else Write(wanted, records.encode_node(wanted))

        record, version = await Swap(
            store=self._store,
            runtime=self._runtime,
            key=keys.node(node),
            read=read,
            decide=write_over,
            what=f"node {node}",
        ).run()
        assert record is not None
        assert version is not None
        return StoredNode(record=record, version=version)

    # --- what administrators do ---

    async def drain(self, node: str) -> NodeRecord:
        """Ask a node to hand over what it holds: no new segments, those it has are sealed.

        ``drained`` in its record says that it may be ended for good. Idempotent.
        Raises: NotFound; InvalidRequest: forgotten; Unavailable, OutcomeUnknown: call it again.
        """
        return await self._change(node, membership.draining, NodeState.DRAINING, NodeState.DRAINED)

    async def cancel_drain(self, node: str) -> NodeRecord:
        """Let a draining or drained node take part again. Idempotent. Raises: as ``drain``."""
        return await self._change(node, membership.active, NodeState.ACTIVE)

    async def forget(self, node: str) -> NodeRecord:
        """Take note that a node is gone for ever: nobody looks for it any more.

        Un-sealed segments that it was a member of live on in the other members.
        Raises: InvalidRequest: it lives. Others as ``drain``.
        """
        seen = await self._known(node)
        if seen.record.is_up and await self._moves(seen):
            raise InvalidRequest(
                f"node {node} is running at {seen.record.address}: drain it, then stop it, then forget it"
            )
        return await self._change(node, membership.forgotten, NodeState.FORGOTTEN)

    def _cannot_read(self, where: str, error: WoodpeckerError) -> None:
        if where not in self._unreadable:
            self._unreadable.add(where)
            _log.error("the record of a LogStore node is ignored: %s", error)

    async def _moves(self, seen: StoredNode) -> bool:
        """Watch for as long as a living node can be silent, and a dead one is announced."""
        until_ms = self._runtime.monotonic_ms() + seen.record.dead_after_ms
        while self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(WATCH_MS)
            if (await self._known(seen.record.node)).version != seen.version:
                return True
        return await self.is_present(seen.record)

    async def _known(self, node: str) -> StoredNode:
        seen = await self.load(node)
        if seen is None:
            raise self._unknown(node)
        return seen

    def _unknown(self, node: str) -> NotFound:
        return NotFound(f"no LogStore node {node!r} has ever registered in {self._store.url}")

    async def _change(
        self, node: str, make: Callable[[NodeRecord], NodeRecord], *wanted: NodeState
    ) -> NodeRecord:
        """Until the record read shows one of the states wanted, whoever brought that about."""

        def decide(found: NodeRecord | None) -> NodeRecord:
            if found is None:
                raise self._unknown(node)
            changed = found if found.state in wanted else make(found)
            if changed.state not in wanted:
                raise InvalidRequest(f"node {node} is {found.state}: start it again first")
            return changed

        return (await self.change(node, decide)).record
