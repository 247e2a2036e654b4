"""The context that request handlers get, and the interface through which they find brokers."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.kafka.backend.topic_names import TopicNames
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.connection.connection_order import ConnectionOrder
from woodpecker.kafka.connection.limit_log import LimitLog
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.group_coordinator.coordinator import GroupCoordinator
from woodpecker.kafka.group_coordinator.share_coordinator import ShareStates
from woodpecker.kafka.group_coordinator.share_session import ShareSessions
from woodpecker.kafka.group_coordinator.topic_matching import TopicMatcher
from woodpecker.kafka.ports import KafkaRefusal, Partitions, Topics
from woodpecker.kafka.share_ports import Queues
from woodpecker.kafka.topics.encoded_topics import EncodedTopics
from woodpecker.kafka.topics.topic_ids import Identified
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access.shares import Writer
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.quotas import Account

if TYPE_CHECKING:
    from woodpecker.kafka.group_ports import Groups
    from woodpecker.kafka.transaction_ports import Transactions


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerAddress:
    """Says where the clients of one listener reach a broker. ``number`` is its permanent id."""

    number: int
    node: str
    host: str
    port: int
    zone: str | None = None


class Brokers(Protocol):
    """Lists the members of the cluster that act as Kafka brokers."""

    @property
    def cluster_id(self) -> str:
        """The cluster id, which is the same on every broker and never changes."""

    async def all(self, listener: str) -> Sequence[BrokerAddress]:
        """Return the live brokers with their addresses for that listener, ordered by id."""

    async def answers(self, node: str) -> bool:
        """Return whether a node that leads a partition or a group is reachable right now."""


class ClientQuotas(Protocol):
    """Counts clients against the quotas on consumers, and gives each its share of a rate."""

    def wait_ms(self, writer: Writer, sizes: Mapping[Account, int]) -> int:
        """Return how long batches of these sizes must wait before this is asked again, or 0."""

    def charge_client(self, writer: Writer, sizes: Mapping[Account, int]) -> int:
        """Note that the client has written such batches, and return how long it should pause."""

    def fetched(self, client: Hashable, topic: str) -> Refusal | None:
        """Count the client as a consumer of the topic, or return why a quota forbids that."""

    def disconnected(self, client: Hashable) -> None:
        """Stop counting the client."""


class Administration(Protocol):
    """Serves the tools that administer the cluster. Its coroutines can raise KafkaRefusal."""

    async def default_retention_ms(self) -> int | None:
        """Return the cluster's default retention, or None if none is set."""

    async def set_default_retention_ms(self, retention_ms: int | None) -> None:
        """Set the default retention, or remove it with None."""

    async def mode_problem(self, mode: str) -> str:
        """Say why a new topic cannot have this mode, or return ""."""

    async def set_replication_factor(self, topic: str, factor: int) -> None:
        """Change the replication factor that a topic reports."""

    async def stored_bytes(self) -> Mapping[int, int]:
        """Return by vcid the size of each partition that this member leads."""


async def _no_wait(_leaders: Iterable[str]) -> bool:
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestContext:
    """Gives handlers the session of one connection, the back end's ports and the settings.

    ``report_producers`` tells the cluster which producers their own settings hold back at present.
    ``since_departure_ms`` returns how long ago the logs of a member that left got new leaders.
    ``wait_for_leaders`` waits for missing leaders right after the start, and returns whether it did.
    ``has_stepped_aside`` returns whether this member is sick or cut off, and serves no log.
    ``has_one_disk`` returns whether a topic with this mode, or "" for none, is in mode file.
    ``identified`` caches the topics that Produce and Fetch have named by id, for all connections.
    """

    session: KafkaConnectionState
    runtime: Runtime
    topics: Topics
    partitions: Partitions
    groups: Groups
    coordinator: GroupCoordinator
    brokers: Brokers
    authorizer: Authorizer
    access: AccessRecords | None = None
    quotas: ClientQuotas | None = None
    transactions: Transactions | None = None
    queues: Queues | None = None
    administration: Administration | None = None
    settings: BrokerSettings = DEFAULTS
    report_producers: Callable[[Sequence[HeldProducer]], None] = lambda _: None
    since_departure_ms: Callable[[], float] = lambda: math.inf
    wait_for_leaders: Callable[[Iterable[str]], Awaitable[bool]] = _no_wait
    has_stepped_aside: Callable[[], bool] = lambda: False
    has_one_disk: Callable[[str], bool] = lambda _: False
    memory: MemoryBudget = field(default_factory=MemoryBudget)
    scheduler: Scheduler = field(default_factory=Scheduler)
    limit_log: LimitLog = field(default_factory=LimitLog)
    connection_order: ConnectionOrder = field(default_factory=ConnectionOrder)
    topic_names: TopicNames = field(default_factory=TopicNames)
    identified: dict[str, Identified] = field(default_factory=dict)
    encoded_topics: EncodedTopics = field(default_factory=EncodedTopics)
    topic_matcher: TopicMatcher = field(default_factory=TopicMatcher)
    share_states: ShareStates = field(default_factory=ShareStates)
    share_sessions: ShareSessions = field(default_factory=ShareSessions)

    @property
    def admin(self) -> Administration:
        """The back end for administration. Raises: KafkaRefusal, if this server has none."""
        if self.administration is None:
            raise KafkaRefusal(Error.INVALID_REQUEST, "this server does not administer a cluster")
        return self.administration

    def warn(self, topic: str, error: Error, reason: str) -> None:
        """Log for the operator why this client's request about a topic was refused."""
        self.limit_log.write(self.runtime.monotonic_ms(), self.session, topic, error, reason)

    def warn_of(self, subject: str, error: Error, reason: str) -> None:
        """Log any other refusal that the operator should know about, such as ``group 'mailer'``."""
        self.limit_log.write_any(self.runtime.monotonic_ms(), self.session, subject, error, reason)
