"""What the coordinator of one of Kafka's share groups stores, and its records.

The messages are in queues of the group's name, one in each partition. Members are not stored,
because all of them get all partitions. The fields below are a stored format.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

GROUPS_MAX = 20_000  # rows in one log; they never expire


class SharedTopic(Struct, frozen=True, kw_only=True, array_like=True):
    """Describes a topic in which the group may have queues.

    Attributes:
        vcid: That of its partition 0.
        partitions: How many partitions are known to have their queue. Only those are assigned, and
            any beyond them were added later [C93].
        applied: The group's settings as they were last copied to these queues.
    """

    vcid: int
    partitions: int = 0
    applied: dict[str, str] = {}


class ShareGroup(Struct, frozen=True, kw_only=True, array_like=True):
    """One row of the table. Its dictionaries are never changed.

    Attributes:
        is_created: False while the name only has settings, which can be given in advance.
        settings: Those that were given explicitly, by Kafka's names.
        topics: By name.
    """

    is_created: bool = False
    settings: dict[str, str] = {}
    topics: dict[str, SharedTopic] = {}


class SetShareSettings(Struct, frozen=True, kw_only=True):
    """Changes the named settings. None restores a default."""

    group: str
    changes: dict[str, str | None]


class CreateShareGroup(Struct, frozen=True, kw_only=True):
    """Makes the name that of a share group, so that no consumer group can have it."""

    group: str


class SetSharedTopic(Struct, frozen=True, kw_only=True):
    """Adds or replaces a topic of the group. With None, it removes the topic."""

    group: str
    name: str
    topic: SharedTopic | None


class DeleteShareGroup(Struct, frozen=True, kw_only=True):
    """Deletes the group with its settings. Its queues have been deleted before."""

    group: str


ShareRecord = SetShareSettings | CreateShareGroup | SetSharedTopic | DeleteShareGroup


def room_problem(groups: Mapping[str, ShareGroup], name: str, *, has_topics: bool) -> str | None:
    """Say why a log takes no row for this name, or return None if it does.

    A name without topics takes no permission at all, so such names get only half of the room.
    """
    if name in groups or len(groups) < (GROUPS_MAX if has_topics else GROUPS_MAX // 2):
        return None
    return (
        f"there is no room for share group {name!r}, because its coordinator stores "
        f"{len(groups):,} others: remove unused ones with `woodpecker group delete`, and the "
        "settings of groups that were never started with `kafka-configs`"
    )


def after_record(before: ShareGroup, record: ShareRecord) -> ShareGroup:
    """Return the row after a record."""
    match record:
        case SetShareSettings():
            settings = {**before.settings, **record.changes}
            return replace(before, settings={k: v for k, v in settings.items() if v is not None})
        case CreateShareGroup():
            return replace(before, is_created=True)
        case SetSharedTopic():
            topics = {**before.topics, record.name: record.topic}
            return replace(before, topics={k: v for k, v in topics.items() if v is not None})
        case DeleteShareGroup():
            return ShareGroup()
