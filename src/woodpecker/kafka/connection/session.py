"""The state that is kept for each Kafka connection."""

import asyncio
from collections.abc import Callable
from dataclasses import field
from itertools import count
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.backend.catch_up import CatchUpPace
from woodpecker.kafka.batches import Connection
from woodpecker.kafka.connection.response_memory import ResponseMemory
from woodpecker.kafka.connection.running_changes import RunningChanges
from woodpecker.kafka.fetch.empty_answer import EmptyAnswer
from woodpecker.kafka.fetch.fetch_session import FetchSession
from woodpecker.kafka.fetch.idle_partitions import IdlePartitions
from woodpecker.kafka.fetch.read_turns import ReadTurns
from woodpecker.kafka.group_coordinator.held_heartbeats import HeldHeartbeats
from woodpecker.kafka.group_coordinator.share_session import NO_SESSION, ShareSession
from woodpecker.streaming.auth.authorizer import Principal, ScramLogin
from woodpecker.streaming.node.memory import MemoryBudget

# Responses to reads can be large, so only this many are prepared for one connection at a time.
READS_AT_ONCE = 64


@dataclass(slots=True, kw_only=True)
class KafkaConnectionState:
    """Remembers who the client of one connection is, and the order of its producers' batches.

    Attributes:
        listener: The name of the listener that the client connected to. It selects the broker
            addresses that the client gets.
        host: The client's address.
        number: Grows with each connection that is accepted.
        client: The client id from the request header.
        version: The version of the request that is starting. Requests start one at a time.
        principal: Who logged in, or None. No login is needed while the service has no users.
        was_admitted: Whether it has made a request that needs a login, or a service without users.
        is_changing_passwords: Whether such a request is running. It checks the login at its end.
        is_private: Whether the connection uses TLS.
        mechanism, scram: The state of a login in progress.
        objection: Why its token was refused. The client learns that after its next message.
        is_bare: Whether that login's messages have no header, as after SaslHandshake version 0.
        certified: The common names in the client's certificate, if it was asked for one.
        producers: What the back end remembers about this connection.
        set_offsets: The (group, topic) pairs for which the audit log already says that this client
            commits offsets without being a group member.
        has_new_producer: Whether a transactional producer has got its first epoch through it.
        has_added_offsets: Whether an AddOffsetsToTxn has succeeded, and no EndTxn has followed.
        carries_records: Whether it has been used to produce or to fetch.
        quiet_since_ms: When its last Fetch with records began, or else its first Fetch.
        lacks_coordinator: Whether the last FindCoordinator for a group found none available.
        txn_lookup_ms: When it last asked for the coordinator of a transactional id.
        free_connection: Lets later requests start as soon as the calling handler has to wait. The
            responses keep their order. A handler calls it in its own task, and awaits nothing
            between that and its last change. Afterwards, ``version`` may be another request's.
        tasks: The handlers that have done so. They end with the connection.
        changes: Those of these handlers that change topics or groups.
        heartbeats: Those that wait behind slow requests.
        on_close: Is called when the connection has ended, to release what it holds.
        pace: Where the client's lagging partitions are in their logs.
        fetch_session: The partitions of a client that sends incremental Fetch requests.
        idle_partitions: The Fetch responses for partitions that have not changed.
        empty_answer: The end of a Fetch without records, which a busy server delays.
        read_turns: The connection's turns under the quotas on reading.
        responses: The memory for the records that it fetches.
        share_session: The one that a member of a share group has opened on this connection.
        early: The first batch that was refused because its partition was not served here yet. It
            maps (topic, partition, producer id) to the batch's epoch and sequence, and the time
            until which later batches must wait for it.
    """

    listener: str
    host: str
    number: int = field(default_factory=count().__next__)
    client: str = ""
    version: int = 0
    principal: Principal | None = None
    was_admitted: bool = False
    is_changing_passwords: bool = False
    is_private: bool = False
    mechanism: str = ""
    scram: ScramLogin | None = None
    objection: str = ""
    is_bare: bool = False
    certified: tuple[str, ...] = ()
    producers: Connection = field(default_factory=Connection)
    set_offsets: set[tuple[str, str]] = field(default_factory=set)
    has_new_producer: bool = False
    has_added_offsets: bool = False
    carries_records: bool = False
    quiet_since_ms: float | None = None
    lacks_coordinator: bool = False
    txn_lookup_ms: float = float("-inf")
    free_connection: Callable[[], None] = lambda: None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    changes: RunningChanges = field(default_factory=RunningChanges)
    heartbeats: HeldHeartbeats = field(default_factory=HeldHeartbeats)
    on_close: Callable[[], None] = lambda: None
    pace: CatchUpPace = field(default_factory=CatchUpPace)
    fetch_session: FetchSession = field(default_factory=FetchSession)
    idle_partitions: IdlePartitions = field(default_factory=IdlePartitions)
    empty_answer: EmptyAnswer = field(default_factory=EmptyAnswer)
    read_turns: ReadTurns = field(init=False)
    responses: ResponseMemory = field(default_factory=lambda: ResponseMemory(MemoryBudget(), str))
    share_session: ShareSession = NO_SESSION
    early: dict[tuple[str, int, int], tuple[int, int, float]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.read_turns = ReadTurns(self.idle_partitions.changed.set)

    def describe(self) -> str:
        """Name the client for an operator."""
        return f"Kafka client {self.client!r} at {self.host}"

    def free_for_read(self) -> None:
        """Free the connection for a request that changes nothing, unless too many are running."""
        if len(self.tasks) < READS_AT_ONCE:
            self.free_connection()
