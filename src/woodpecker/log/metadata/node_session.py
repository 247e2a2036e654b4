"""The session of a LogStore node: it registers the node's record and then sends heartbeats.

A node starts in this order. It calls ``look``, decides whether its disk is the newest one, stores
its boot number durably, and then calls ``register`` and ``start``. The token in the record shows
which process the record belongs to.

If the store has leases (``presence.py``), a heartbeat reads the record and writes it only when
there is news. If each write costs money, there is one heartbeat every ten seconds.

A node whose record is missing or from an earlier run registers again, once the metadata has
its store's marker. That follows a loss or a restore, after which the repair needs this node.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import decode_store_marker, encode_node
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.beats import Heartbeat
from woodpecker.log.metadata.node_records import PRESENCE_MS, NodeRecords, StoredNode
from woodpecker.log.metadata.presence import Presence
from woodpecker.log.rules.membership import (
    Load,
    NodeRecord,
    NodeState,
    beaten,
    is_news,
    is_outdated,
)
from woodpecker.log.rules.node_disk import SyncedRecord

BEAT_MS = 1_500.0
SLOW_BEAT_MS = 10_000.0


class NodeSession(Heartbeat[NodeRecord]):
    """Registers a LogStore node and keeps its record fresh. Use it on one event loop.

    Args:
        report: returns what the node holds. Every heartbeat calls it, so it must be cheap.
        on_state: is called when an administrator changes the node's state, or a drain finishes.
        on_lost: is called once, with the reason, if the record is lost. The node must then stop.
        beat_ms: the average time between heartbeats.
    """

    LOG = logging.getLogger("woodpecker.logstore")
    RETRY_FIRST_MS, RETRY_LIMIT_MS = 200.0, 2_000.0

    def __init__(
        self,
        store: MetadataStore,
        runtime: Runtime,
        node: str,
        *,
        report: Callable[[], Load],
        on_state: Callable[[NodeState], None],
        on_lost: Callable[[str], None],
        beat_ms: float = BEAT_MS,
    ) -> None:
        presence = Presence(store, keys.node_alive(node), PRESENCE_MS)
        super().__init__(runtime, presence, f"node {node}", on_lost)
        self._records = NodeRecords(store, runtime)
        self._store = store
        self._store_id = ""
        self._url = store.url
        self._node = node
        self._report = report
        self._on_state = on_state
        self._beat_ms = beat_ms
        self._token = runtime.token()
        self.progress: SyncedRecord = ("", 0)  # of the node's journal, as ``look`` has found it

    async def look(self, boot: int) -> int:
        """The boot number in the node's record, 0 if it never registered.

        Where it is above ``boot``, the last one on this node's disk (0 for an empty disk), this is not the
        disk that the node was last seen with.
        Raises: Conflict: another process lives as this node. Unavailable, Corrupt, InvalidRequest.
        """
        self._store_id = await self._read_store_id()
        seen = await self._records.load(self._node)
        if seen is None:
            return 0
        self.progress = seen.record.incarnation, seen.record.load.synced
        if seen.record.boot != boot and seen.record.is_up:
            await self._watch_for_namesake(seen)
        return seen.record.boot

    async def register(
        self,
        *,
        boot: int,
        incarnation: str,
        past: Sequence[str] = (),
        address: str,
        http: str = "",
        zone: str = "",
        group: str = "",
        version: str = "",
    ) -> NodeState:
        """Make the record this process's, under a boot number above all before; what is to be done.

        Raises: Conflict: another process of this node was started meanwhile. Unavailable,
        OutcomeUnknown: not within 30 s.
        """
        mine = NodeRecord(
            node=self._node,
            boot=boot,
            token=self._token,
            incarnation=incarnation,
            past=tuple(past),
            address=address,
            http=http,
            zone=zone,
            group=group,
            version=version,
            started_at_ms=self._runtime.now_us() // 1000,
            beat_ms=int(self._beat_ms),
        )
        seen = await self._records.change(self._node, partial(self._registered, mine))
        self._record, self._version = seen.record, seen.version
        self._proven_ms = self._runtime.monotonic_ms()
        self._on_state(self.record.state)
        return self.record.state

    def start(self) -> None:
        """Start sending heartbeats."""
        self._scope.loop(self._run, f"session of node {self._node}")

    async def stop(self) -> None:
        """Mark the node as down if the store answers soon, so that placement skips it at once."""
        await self._stop(_goodbye, check=False)

    # --- registering ---

    async def _watch_for_namesake(self, seen: StoredNode) -> None:
        """A living one shows itself within three beats."""
        until_ms = self._runtime.monotonic_ms() + 3 * max(BEAT_MS, seen.record.beat_ms)
        while self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(BEAT_MS / 4)
            now = await self._records.load(self._node)
            if now is None or not now.record.is_up:
                return
            if now.version != seen.version:
                raise self._is_in_use(now)
        while await self._records.is_present(seen.record):
            if self._runtime.monotonic_ms() > until_ms + PRESENCE_MS:
                raise self._is_in_use(seen)
            await self._runtime.sleep_ms(BEAT_MS / 4)

    def _is_in_use(self, seen: StoredNode) -> Conflict:
        return Conflict(
            f"node name {self._node!r} is in use: its record in {self._url} shows a process "
            f"that is running at {seen.record.address}; give each node a name of its own"
        )

    def _registered(self, mine: NodeRecord, found: NodeRecord | None) -> NodeRecord:
        """The record once this process has registered over ``found``. Raises: Conflict."""
        if found is not None and found.token == self._token:
            return found  # an earlier try came through
        if found is not None and found.boot >= mine.boot:
            raise Conflict(
                f"node {self._node!r} was started a second time meanwhile (boot {found.boot}, at "
                f"{found.address}): this process, boot {mine.boot}, stops"
            )
        if found is not None:
            mine = replace(mine, state=found.state, beat=found.beat)
        return beaten(mine, self._report(), now_ms=self._runtime.now_us() // 1000)

    # --- heartbeats ---

    def _interval_ms(self) -> float:
        return self.record.beat_ms

    async def _beat(self) -> str | None:
        is_present = await self._presence.show(encode_node(self.record))

        def renewed(record: NodeRecord) -> NodeRecord | None:
            full = beaten(record, self._report(), now_ms=self._runtime.now_us() // 1000)
            return None if is_present and not is_news(record, full) else full

        return await self._write(renewed, reload=self._is_unsure or is_present)

    async def _reload(self) -> str | None:
        seen = await self._records.load(self._node)
        if is_outdated(seen.record if seen else None, self.record):
            seen = await self._register_again() or seen
        if seen is None:
            return (
                f"its record vanished from {self._url}: the metadata store was emptied or replaced"
            )
        if seen.record.token != self._token:
            return (
                f"another process runs as this node: boot {seen.record.boot} at "
                f"{seen.record.address}, this one is boot {self.record.boot}"
            )
        self._adopt(seen.record, seen.version)
        return None

    async def _register_again(self) -> StoredNode | None:
        """Return the record after that, or None if the metadata is another store's."""
        store_id = await self._read_store_id()
        if self._store_id and not store_id:
            raise Unavailable(f"{self._url} is empty: restore it, or run `woodpecker repair`")
        if not store_id or store_id != self._store_id:
            return None
        self.LOG.warning(
            "node %s registers again, because %s has lost its record", self._node, self._url
        )
        mine = self.record
        return await self._records.change(
            self._node, lambda found: found if found and not is_outdated(found, mine) else mine
        )

    async def _read_store_id(self) -> str:
        record = await self._store.get(keys.METADATA_MARKER)
        return "" if record is None else decode_store_marker(record.value).store_id

    async def _put(self, record: NodeRecord) -> str:
        version = await self._records.put(record, expect=self._version)
        self._proven_ms = self._runtime.monotonic_ms()
        return version

    def _adopt(self, record: NodeRecord, version: str) -> None:
        before = self._record
        super()._adopt(record, version)
        if before is not None and record.state is not before.state:
            self.LOG.info("node %s is %s", self._node, record.state)
            self._on_state(record.state)


def _goodbye(record: NodeRecord) -> NodeRecord | None:
    return replace(record, is_up=False, beat=record.beat + 1) if record.is_up else None
