"""The context that request handlers get, and the interface through which they find brokers."""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import field
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.kafka.backend.administration import ClusterAdministration
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.native_readers import NativeReaders
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.backend.topic_names import TopicNames
from woodpecker.kafka.backend.topics import Topics
from woodpecker.kafka.backend.transactions import LedTransactions
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.connection.connection_order import ConnectionOrder
from woodpecker.kafka.connection.limit_log import LimitLog
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.fetch.empty_answer import Lull
from woodpecker.kafka.group_coordinator.coordinator import GroupCoordinator
from woodpecker.kafka.group_coordinator.share_coordinator import ShareStates
from woodpecker.kafka.group_coordinator.share_session import ShareSessions
from woodpecker.kafka.group_coordinator.topic_matching import TopicMatcher
from woodpecker.kafka.topics.encoded_topics import EncodedTopics
from woodpecker.kafka.topics.topic_ids import Identified
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.quotas import Quotas


class Brokers(Protocol):
    """Lists the members of the cluster that act as Kafka brokers.

    ``backend/brokers.py`` implements it. The simulator and the benchmarks give a fixed list instead.
    """

    @property
    def cluster_id(self) -> str:
        """The cluster id, which is the same on every broker and never changes."""

    async def all(self, listener: str) -> Sequence[BrokerAddress]:
        """Return the live brokers with their addresses for that listener, ordered by id."""

    async def answers(self, node: str) -> bool:
        """Return whether a node that leads a partition or a group is reachable right now."""


async def _no_wait(_leaders: Iterable[str]) -> bool:
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestContext:
    """Gives handlers the session of one connection, the back end and the settings.

    ``report_producers`` tells the cluster which producers their own settings hold back at present.
    ``since_departure_ms`` returns how long ago the logs of a member that left got new leaders.
    ``wait_for_leaders`` waits for missing leaders right after the start, and returns whether it did.
    ``wait_for_successors`` does so for leaders that have just left or died.
    ``wait_for_map`` waits until a log changes its leader, for at most so many milliseconds.
    ``has_stepped_aside`` returns whether this member is sick or cut off, and serves no log.
    ``has_one_disk`` returns whether a topic with this mode, or "" for none, is in mode file.
    ``resuming`` counts the Metadata requests that have waited for a leader, by their topics.
    ``identified`` caches the topics that Produce and Fetch have named by id, for all connections.
    """

    session: KafkaConnectionState
    runtime: Runtime
    topics: Topics
    partitions: LedPartitions
    groups: LedGroups
    coordinator: GroupCoordinator
    brokers: Brokers
    authorizer: Authorizer
    quotas: Quotas
    transactions: LedTransactions
    queues: ShareQueues
    readers: NativeReaders
    admin: ClusterAdministration
    wait_for_map: Callable[[float], Awaitable[None]]
    access: AccessRecords | None = None
    settings: BrokerSettings = DEFAULTS
    report_producers: Callable[[Sequence[HeldProducer]], None] = lambda _: None
    since_departure_ms: Callable[[], float] = lambda: math.inf
    wait_for_leaders: Callable[[Iterable[str]], Awaitable[bool]] = _no_wait
    wait_for_successors: Callable[[Iterable[str]], Awaitable[bool]] = _no_wait
    has_stepped_aside: Callable[[], bool] = lambda: False
    has_one_disk: Callable[[str], bool] = lambda _: False
    memory: MemoryBudget = field(default_factory=MemoryBudget)
    scheduler: Scheduler = field(default_factory=Scheduler)
    lull: Lull = field(default_factory=Lull)
    resuming: Counter[tuple[str, ...]] = field(default_factory=Counter)
    limit_log: LimitLog = field(default_factory=LimitLog)
    connection_order: ConnectionOrder = field(default_factory=ConnectionOrder)
    topic_names: TopicNames = field(default_factory=TopicNames)
    identified: dict[str, Identified] = field(default_factory=dict)
    encoded_topics: EncodedTopics = field(default_factory=EncodedTopics)
    topic_matcher: TopicMatcher = field(default_factory=TopicMatcher)
    share_states: ShareStates = field(default_factory=ShareStates)
    share_sessions: ShareSessions = field(default_factory=ShareSessions)

    def warn(self, topic: str, error: Error, reason: str) -> None:
        """Log for the operator why this client's request about a topic was refused."""
        self.limit_log.write(self.runtime.monotonic_ms(), self.session, topic, error, reason)

    def warn_of(self, subject: str, error: Error, reason: str) -> None:
        """Log any other refusal that the operator should know about, such as ``group 'mailer'``."""
        self.limit_log.write_any(self.runtime.monotonic_ms(), self.session, subject, error, reason)
