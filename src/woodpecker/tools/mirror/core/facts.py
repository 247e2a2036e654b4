"""What is known about both clusters when the mirror decides whether topics are ready."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from enum import Enum, auto
from functools import cached_property

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.mirror.health import Health
from woodpecker.streaming.core.mirror.source import ReplicaKey
from woodpecker.tools.mirror.core.findings import Finding
from woodpecker.tools.mirror.core.rules import Comparison, copy_problem
from woodpecker.tools.mirror.core.settings import CopiedSettings

Key = tuple[str, int]
"""A topic and the number of a partition."""


class Stage(Enum):
    """Says what will still be copied before the topics are promoted."""

    PLAN = auto()  # everything
    COPY = auto()  # the latest settings, group offsets and ACLs
    FINAL = auto()  # nothing


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionFacts:
    """A partition on both sides.

    Attributes:
        unread_below: A group at this offset or above has no message left to read.
        size_bytes: The size of its copy. It is an estimate if nothing was copied yet.
        oldest_ms: No message of its copy arrived before this time. It is 0 without messages.
        kept_from: The start of a copy whose promotion was reverted, and 0 for any other.
        removed_bytes: An estimate of what the source has below ``kept_from``.
    """

    offsets: Comparison
    unread_below: int
    size_bytes: int = 0
    oldest_ms: int = 0
    kept_from: int = 0
    removed_bytes: int = 0
    copied_ms: int = 0
    health: Health = Health()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReaderFacts:
    """The native readers of a topic, which only a Woodpecker has.

    Attributes:
        saved_there, saved_here: The replicas that have snapshots in the source, and here.
        unfinished: How many subscriptions and queues have messages left in the source.
        has_broadcast_keys: Whether only the source would recognize the repeat of a broadcast.
        is_finished: Whether the source takes no more messages, so that those readers end.
    """

    saved_there: Sequence[ReplicaKey] = ()
    saved_here: Sequence[ReplicaKey] = ()
    unfinished: int = 0
    has_broadcast_keys: bool = False
    is_finished: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicFacts:
    """A topic that is a mirror, or that the user has selected in the source.

    Attributes:
        refusal: Why it cannot be copied, apart from what its offsets show.
        error: Why it cannot be checked at the moment, such as a partition without a leader.
        settings: Those that it has in the source, which promotion copies.
        partitions: Those that could be compared, from partition 0 on.
    """

    name: str
    is_mirror: bool
    partitions_here: int
    partitions_there: int
    refusal: str = ""
    error: str = ""
    allows_gaps: bool = False
    settings: CopiedSettings = field(default_factory=lambda: CopiedSettings({}))
    partitions: Sequence[PartitionFacts] = ()
    readers: ReaderFacts = field(default_factory=ReaderFacts)

    @property
    def stop_reason(self) -> str:
        """Why copying cannot begin or continue, or ""."""
        return self.refusal or first_problem(
            copy_problem(partition.offsets, allow_gaps=self.allows_gaps)
            for partition in self.partitions
        )

    @property
    def lag(self) -> int | None:
        """The number of offsets that remain to be copied, or None if that is unknown."""
        is_whole = 0 < len(self.partitions) == self.partitions_there
        return sum(partition.offsets.lag for partition in self.partitions) if is_whole else None


@dataclass(frozen=True, kw_only=True)
class GroupFacts:
    """A group that the source lists, or that has copied offsets here.

    Attributes:
        there: Its offsets in the source, in all topics.
        here: Its offsets here, in the topics that are checked.
        own: Where its offset here is not known to be a copy.
        is_followed: Whether offsets can be copied where it has none of its own [C270].
        has_copies: Whether it has copied offsets here, which is known even after an ``error``.
        subscribed: The topics of its members in the source, or None if they are not known.
        pending: The topics in which an open transaction is about to move its offsets.
        shared: For a share group, the topics in which it has a position.
        error: Why its offsets could not be read.
        is_denied: Whether that is because the source's user may not describe it.
        copy_error: Why its offsets could not be copied for the last time.
    """

    name: str
    there: Mapping[Key, int] = field(default_factory=dict)
    here: Mapping[Key, int] = field(default_factory=dict)
    own: frozenset[Key] = frozenset()
    has_moved: bool = False
    is_followed: bool = True
    has_members: bool = False
    subscribed: frozenset[str] | None = None
    pending: frozenset[str] = frozenset()
    shared: frozenset[str] = frozenset()
    has_copies: bool = False
    error: str = ""
    is_denied: bool = False
    copy_error: str = ""

    @cached_property
    def moved_in(self) -> frozenset[str]:
        """The topics in which the group has committed here."""
        return frozenset(name for name, _ in self.own)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """One look at both clusters.

    Attributes:
        unmirrored: The topics of the source that are no mirrors here, and never were.
        of_acls: The findings about users, with ``--acls``.
        earlier: The look before this one, which shows what is still changing.
    """

    stage: Stage
    now_ms: int
    topics: Mapping[str, TopicFacts]
    groups: Mapping[str, GroupFacts]
    unmirrored: frozenset[str] = frozenset()
    of_acls: Sequence[Finding] = ()
    earlier: Facts | None = None

    def partition(self, key: Key) -> PartitionFacts | None:
        """Return a partition, unless it is not checked or could not be compared."""
        partitions = self.topics[key[0]].partitions if key[0] in self.topics else ()
        return partitions[key[1]] if key[1] < len(partitions) else None

    def checked(self, offsets: Mapping[Key, int]) -> dict[Key, int]:
        """Return those of a group's offsets that lie in compared partitions."""
        return {key: offsets[key] for key in sorted(offsets) if self.partition(key)}

    def unread(self, key: Key, offset: int) -> int:
        """Return how many offsets of a partition are left to read from this one on."""
        partition = self.partition(key)
        return (
            max(0, partition.unread_below - max(offset, partition.offsets.start))
            if partition
            else 0
        )

    def changed(self, group: GroupFacts) -> list[Key]:
        """Return the partitions in which a group has committed in the source since the earlier look."""
        if self.earlier is None:
            return []
        before = self.earlier.groups.get(group.name, GroupFacts(name=group.name)).there
        return [
            key for key, offset in self.checked(group.there).items() if before.get(key) != offset
        ]

    def unmirrored_topics(self, group: GroupFacts) -> list[str]:
        """Return the topics in which a group has offsets that nothing copies."""
        return sorted({name for name, _ in group.there} & self.unmirrored - self.topics.keys())


def first_problem(problems: Iterable[str]) -> str:
    """Return the first problem of a topic's partitions with its number, or ""."""
    return next(
        (f"partition {at}: {problem}" for at, problem in enumerate(problems) if problem), ""
    )
