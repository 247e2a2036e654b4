"""Describes topics, partitions and brokers, and says which names a topic may have. Pure."""

import re
from collections.abc import Mapping
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import MAX_NAME_CHARS

NAME_RULE = (
    f"a topic's name has 1 to {MAX_NAME_CHARS} letters, digits, '.', '_' and '-', "
    "and does not begin with '.' or '-'"
)
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")


def is_name(name: str) -> bool:
    """Return whether the name is valid both for a Kafka topic and for a channel."""
    return len(name) <= MAX_NAME_CHARS and _NAME.fullmatch(name) is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionInfo:
    """Describes one partition for a Metadata response.

    Attributes:
        vcid: The number of its channel, which is never reused. Committed offsets are keyed by it.
        leader: The name of the node that leads its log, or "" if none does at the moment.
        leader_epoch: Grows with each change of leader, and when the topic is deleted and recreated.
        first_epoch: Lower epochs are those of deleted topics of this name.
        is_restored: Whether it was created in the log of a restored channel.
    """

    index: int
    vcid: int
    leader: str
    leader_epoch: int
    first_epoch: int = 0
    is_restored: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """Describes one topic.

    Attributes:
        settings: The settings that were given explicitly, by Kafka's names (``retention.ms``).
        active: The names of those that were activated (``topic_settings.NEED_ACTIVATION``).
        inherited_retention_ms: The cluster's default, if the topic follows it.
        replication_factor: The factor that it has declared (``topics/replicas.py``).
        awaits_offsets: It is a mirror whose groups have not been copied yet.
        has_grown: Partitions were added to it, or to the topic that it is a copy of.
    """

    name: str
    partitions: tuple[PartitionInfo, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    active: frozenset[str] = frozenset()
    inherited_retention_ms: str | None = None
    replication_factor: int = 1
    awaits_offsets: bool = False
    has_grown: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerAddress:
    """Says where the clients of one listener reach a broker. ``number`` is its permanent id."""

    number: int
    node: str
    host: str
    port: int
    zone: str | None = None
