"""Counts a node's consumers, sessions and new connections for ``core/cluster/client_load.py``."""

from collections import Counter
from collections.abc import Mapping, Sequence

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.streaming.core.cluster.client_load import (
    ClientLoad,
    LogClients,
    client_load,
    with_clients,
)
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.node.leader import NodeContext, PchannelLeader
from woodpecker.streaming.node.owner import PchannelOwner

COUNT_MS = 2_000.0
# Less time than this in a second is not worth a visit to every partition, or a longer report.
LEAST_US = 2_000
CONNECTING = (Kind.CONNECT, Kind.HANDSHAKE, Kind.LOGIN, Kind.METADATA)


class ClientMeter:
    """Gives the traffic of a node's logs, including the load of their clients.

    Attributes:
        load: as the last call of ``traffic`` has found it.
    """

    def __init__(self, context: NodeContext, owners: Mapping[str, PchannelOwner]) -> None:
        self._context, self._owners = context, owners
        self._counted_ms, self._work_us = context.runtime.monotonic_ms(), self._work_so_far()
        self.load = ClientLoad()

    def traffic(self) -> Sequence[LogTraffic]:
        """Return a report for each log that is not idle."""
        if (now_ms := self._context.runtime.monotonic_ms()) >= self._counted_ms + COUNT_MS:
            self._count((now_ms - self._counted_ms) / 1000)
            self._counted_ms = now_ms
        reports = [traffic for owner in self._owners.values() if (traffic := owner.traffic)]
        return with_clients(reports, self.load)

    def _count(self, seconds: float) -> None:
        before, self._work_us = self._work_us, self._work_so_far()
        rates = ((new - old) / seconds for old, new in zip(before, self._work_us, strict=True))
        empty_us, connection_us = (rate if rate >= LEAST_US else 0.0 for rate in rates)
        logs = {
            name: _clients_of(leader, counts_consumers=bool(empty_us))
            for name, owner in self._owners.items()
            if (leader := owner.serving) is not None
        }
        self.load = client_load(logs, empty_us=empty_us, connection_us=connection_us)

    def _work_so_far(self) -> tuple[int, int]:
        queues = self._context.scheduler.queues
        return queues[Kind.EMPTY_ANSWER].work_us, sum(queues[kind].work_us for kind in CONNECTING)


def _clients_of(leader: PchannelLeader, *, counts_consumers: bool) -> LogClients:
    fold, consumers = leader.sequencer.fold, Counter[int]()
    if counts_consumers:
        for by_vcid in (leader.listeners.watchers, leader.listeners.by_vcid):
            consumers.update({vcid: len(some) for vcid, some in by_vcid.items()})
    free = fold.limits.sessions
    sessions: Mapping[int, int] = (
        fold.kafka_sessions.counts if len(fold.kafka_sessions) > free else {}
    )
    return LogClients(consumers=consumers, sessions=sessions, free_sessions=free)
