"""Removes the records of departed nodes, as ``core/cluster/forgetting.py`` decides."""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.membership import LOOK_MS, Membership
from woodpecker.streaming.core.cluster import forgetting
from woodpecker.streaming.core.cluster.fleet import Node, NodeHealth
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.records import PchannelRecord
from woodpecker.streaming.metadata.node_session import forget_addresses, forget_node, has_journal

_log = logging.getLogger("woodpecker.streaming")


@dataclass(slots=True, kw_only=True)
class _Watch:
    """A node as it was last seen, and since when it has been gone and silent."""

    node: Node
    gone_since_ms: float
    silent_since_ms: float
    has_journal: bool | None = None


class Forgetter:
    """Watches the nodes that are gone. While there are none, it makes no requests.

    Use it on one event loop.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        membership: Membership,
        pchannels: Callable[[], Mapping[str, PchannelRecord]],
    ) -> None:
        self._context = context
        self._runtime = context.runtime
        self._membership = membership
        self._pchannels = pchannels
        self._watches: dict[str, _Watch] = {}
        self._has_leftovers = False

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self._runtime.sleep_ms(LOOK_MS)
            self._observe()
            try:
                for watch in self._watches.values():
                    await self._judge(watch)
                await self._tidy()
            except WoodpeckerError as error:
                _log.debug("departed nodes cannot be forgotten yet: %s", error)

    def is_dispensable(self, name: str) -> bool:
        """Return whether a node is gone, and nobody needs to bring it back."""
        watch = self._watches.get(name)
        return watch is not None and forgetting.is_dispensable(self._absence(watch))

    def _is_gone(self, name: str) -> bool:
        node = self._membership.fleet.nodes.get(name)
        return (
            not node or self._membership.standing(name, node.record.incarnation) is NodeHealth.GONE
        )

    def _observe(self) -> None:
        now_ms, nodes = self._runtime.monotonic_ms(), self._membership.fleet.nodes
        before, self._watches = self._watches, {}
        for name in filter(self._is_gone, nodes):
            node, watch = nodes[name], before.get(name)
            if watch is None or watch.node.record.incarnation != node.record.incarnation:
                watch = _Watch(node=node, gone_since_ms=now_ms, silent_since_ms=now_ms)
            has_written = watch.node.sighting.version != node.sighting.version
            has_lease = self._membership.announced.get(name) == node.record.incarnation
            # If our own heartbeats fail, the store may be down for the node as well.
            if has_written or has_lease or not self._context.may_decide():
                watch.silent_since_ms = now_ms
            watch.node = node
            self._watches[name] = watch

    def _absence(self, watch: _Watch) -> forgetting.Absence:
        now_ms, record = self._runtime.monotonic_ms(), watch.node.record
        owners = [pchannel.owner for pchannel in self._pchannels().values()]
        is_sick = bool(self._membership.fleet.sickness(record.node)) and not watch.node.deserted
        return forgetting.Absence(
            record=record,
            gone_ms=now_ms - watch.gone_since_ms,
            silent_ms=now_ms - watch.silent_since_ms,
            has_journal=watch.has_journal,
            leads=not owners or any(owner and owner.node == record.node for owner in owners),
            is_sick=is_sick,
            may_return=not self._is_gone(member_of(record.node)),
        )

    def _is_due(self, watch: _Watch) -> bool:
        return self._context.may_decide() and forgetting.should_forget(self._absence(watch))

    async def _judge(self, watch: _Watch) -> None:
        """Look for a journal when a node has just gone, and again before it is forgotten."""
        if watch.has_journal is not None and not self._is_due(watch):
            return
        record = watch.node.record
        watch.has_journal = await has_journal(self._context.records, member_of(record.node))
        if self._is_due(watch):
            self._has_leftovers = True
            # A conflict means that it has just come back.
            with suppress(Conflict):
                await forget_node(self._context.records, record, watch.node.sighting.version)
                _log.info("member %s has left the cluster, and is forgotten", record.node)

    async def _tidy(self) -> None:
        if self._has_leftovers:
            await self._membership.look()
            await forget_addresses(self._context.records)
            self._has_leftovers = False
