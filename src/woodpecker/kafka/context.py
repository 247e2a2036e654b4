"""What the answers to requests are made with: the log's ports, who the brokers are, and a few settings."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

from woodpecker.kafka.coordinator import Coordinator
from woodpecker.kafka.limit_log import LimitLog
from woodpecker.kafka.ports import Groups, Partitions, Topics
from woodpecker.kafka.session import Session
from woodpecker.kafka.wire.errors import Error
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.auth.authorizer import Authorizer


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerAddress:
    """One broker as clients of one listener reach it. ``number``: its id, for ever."""

    number: int
    node: str
    host: str
    port: int
    zone: str | None = None


class Brokers(Protocol):
    """The members that speak Kafka."""

    @property
    def cluster_id(self) -> str:
        """The same for all of them, for ever."""

    def all(self, listener: str) -> Sequence[BrokerAddress]:
        """Those that are there now, with their addresses under that name of a listener, lowest number first."""

    async def answers(self, node: str) -> bool:
        """Whether a member that leads something can be reached at this moment."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestContext:
    """See the module; of one connection.

    ``auto_create``: topics make themselves when a client asks for them.
    """

    session: Session
    runtime: Runtime
    topics: Topics
    partitions: Partitions
    groups: Groups
    coordinator: Coordinator
    brokers: Brokers
    authorizer: Authorizer
    auto_create: bool = True
    limit_log: LimitLog = field(default_factory=LimitLog)

    def warn(self, topic: str, error: Error, reason: str) -> None:
        """Tell the operator why this client's request about a topic was refused."""
        self.limit_log.write(self.runtime.monotonic_ms(), self.session, topic, error, reason)
