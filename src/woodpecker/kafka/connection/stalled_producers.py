"""Decides which connections to close, to wake transactional producers of librdkafka.

If the broker that coordinated its group is gone, librdkafka waits after AddOffsetsToTxn until one of
its connections changes state (its issue 5511). It waits in the same way after three lookups that
found no coordinator. Closing a connection makes it look again, provided that it still has an
ordinary one, which is not reserved for its transaction coordinator. Other clients just reconnect.
"""

import math
from collections.abc import Mapping
from typing import Protocol

from woodpecker.kafka.connection.session import KafkaConnectionState

STALL_MS = 10_000
# Just after a departure or a start, a stall is likely and is ended sooner. librdkafka looks at most
# once a second, so closing a connection even earlier would achieve nothing.
LIKELY_STALL_MS = 1_500
DEPARTURE_MS = 15_000
START_MS = 30_000  # clients take up to ten seconds to notice that their only broker is back
REPEAT_MS = 60_000  # librdkafka's default of transaction.timeout.ms


class _HasSession(Protocol):
    session: KafkaConnectionState


class StalledProducers:
    """Recognizes the connections of one producer by their host and client id.

    Several clients may share those. The others then lose only connections that they never used.
    """

    def __init__(self, started_ms: float) -> None:
        self._started_ms = started_ms
        self._woken_ms: dict[tuple[str, str], float] = {}

    def are_likely(self, now_ms: float, since_departure_ms: float) -> bool:
        """Return whether to look for stalls more often than usual."""
        return since_departure_ms < DEPARTURE_MS or now_ms < self._started_ms + START_MS

    def to_close[Connection: _HasSession](
        self, idle_ms: Mapping[Connection, int], now_ms: float, since_departure_ms: float
    ) -> tuple[list[Connection], list[Connection]]:
        """Return the connections to close in any case, and those to close if there are other brokers."""
        has_started = now_ms < self._started_ms + START_MS
        has_departed = LIKELY_STALL_MS <= since_departure_ms < DEPARTURE_MS
        is_likely = has_started or has_departed
        self._woken_ms = {key: at for key, at in self._woken_ms.items() if now_ms < at + REPEAT_MS}
        # A producer that looked for its coordinator may have dropped the connection with the mark.
        recent_ms = now_ms - DEPARTURE_MS if is_likely else now_ms
        looking = [
            connection
            for connection in idle_ms
            if connection.session.lacks_coordinator or connection.session.txn_lookup_ms > recent_ms
        ]
        suspects = {*self._woken_ms, *map(_client, looking)}
        # A stalled producer connects to its coordinator again, but sends no request there.
        to_coordinator = [
            connection
            for connection in idle_ms
            if connection.session.has_added_offsets
            or (not connection.session.was_admitted and _client(connection) in suspects)
        ]

        def is_due(connection: Connection) -> bool:
            is_early = has_departed or (has_started and not connection.session.has_new_producer)
            return idle_ms[connection] > (LIKELY_STALL_MS if is_early else STALL_MS)

        closed, ordinary = list(filter(is_due, to_coordinator)), []
        self._woken_ms |= {
            _client(connection): now_ms
            for connection in closed
            if connection.session.has_added_offsets
        }
        reachable = set(map(_client, to_coordinator))
        for connection in filter(is_due, looking):
            if connection.session.lacks_coordinator and _client(connection) not in reachable:
                closed.append(connection)
            # After a start, the other brokers may be this member's workers, which do the same.
            elif not has_started:
                ordinary.append(connection)
        return closed, ordinary


def may_matter(session: KafkaConnectionState) -> bool:
    """Return whether ``to_close`` needs to be told of a connection."""
    has_looked = session.lacks_coordinator or session.txn_lookup_ms > -math.inf
    return has_looked or session.has_added_offsets or not session.was_admitted


def _client(connection: _HasSession) -> tuple[str, str]:
    return connection.session.host, connection.session.client
