"""How the record of a topic says that it is a mirror, and of what.

Two attributes hold the source, from the topic's creation until all its partitions are promoted.
They tell the coordinator to create each partition as a mirrored one. Whether a partition accepts a
write is decided by its log alone (``core/mirror/rules.py``).

Promotion moves the source into two other attributes, so that it can be reverted [C286].
"""

from collections.abc import Iterable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels.topic_attributes import Attributes

MIRROR_PREFIX = "woodpecker.mirror."
SERVERS = "woodpecker.mirror.servers"
TOPIC_ID = "woodpecker.mirror.topic-id"
FORMER_SERVERS = "woodpecker.mirror.former-servers"
FORMER_TOPIC_ID = "woodpecker.mirror.former-topic-id"
# The record of a partition above 0 keeps this attribute after promotion.
_BEGAN_MIRRORED = ("woodpecker.mirror.partition", "created as a mirror")
# This partition is newer than the mirror, so none of its messages may be skipped [C196].
ADDED = ("woodpecker.mirror.added", "after the mirror was created")
# [C1102] A copier creates a topic with this attribute, and removes it once it has copied all groups.
# Until then, a consumer that finds no offset must wait, because a reset might skip messages.
OFFSETS_PENDING = ("woodpecker.mirror.offsets", "not copied yet")
# [C1405] Kafka's protocol cannot say where added partitions have cut a topic. A Woodpecker shows
# this read-only setting for a topic that has grown, and the copier then gives the copy the
# attribute. No replica of it starts unless it accepts that a moved key's messages have no order.
HAS_GROWN = "woodpecker.has.grown"
WITHOUT_CUTS = ("woodpecker.cuts", "not copied")
# [C1400] Nor can it show replicas and subscriptions, which a promotion would leave behind. These
# read-only settings take requests to other members, so a client gets them only by their names.
# The first has a list of ``ReplicaKey`` in JSON. The second is a count, because a user who may read
# a topic may not see the names of all its subscriptions.
SAVED_REPLICAS = "woodpecker.saved.replicas"
UNFINISHED_SUBSCRIPTIONS = "woodpecker.unfinished.subscriptions"
# This one says whether a repeat of a broadcast would be recognized in the source, but not in a copy.
HAS_BROADCAST_KEYS = "woodpecker.has.broadcast.keys"
IS_FINISHED = "woodpecker.is.finished"
# A copier gives a mirror this attribute, because a forced promotion cannot ask the source.
SOURCE_FINISHED = ("woodpecker.mirror.source", "finished")

ReplicaKey = tuple[str, int | None]
"""The name of a replica, and the one partition that it follows, or None if it follows all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorSource:
    """The topic that a mirror copies. It holds no credentials.

    Attributes:
        servers: the bootstrap addresses of its cluster, separated by commas. They may be changed.
        topic_id: any text that tells it from other topics of that name. It never changes.
    """

    servers: str
    topic_id: str

    @property
    def attributes(self) -> Attributes:
        """The attributes that make a new topic a mirror of this one."""
        return (SERVERS, self.servers), (TOPIC_ID, self.topic_id)


def source_of(attributes: Iterable[tuple[str, str]]) -> MirrorSource | None:
    """Return the source of a topic, or None if it is an ordinary one or was promoted."""
    found = dict(attributes)
    if TOPIC_ID not in found:
        return None
    return MirrorSource(servers=found.get(SERVERS, ""), topic_id=found[TOPIC_ID])


def awaits_offsets(attributes: Attributes) -> bool:
    """Return whether a group that has no offset in a topic may still get its first copy [C1102]."""
    return OFFSETS_PENDING in attributes and source_of(attributes) is not None


def former_source_of(attributes: Iterable[tuple[str, str]]) -> MirrorSource | None:
    """Return the source from which a topic was last promoted. Releases before 0.2.0 kept none."""
    found = dict(attributes)
    if FORMER_TOPIC_ID not in found:
        return None
    return MirrorSource(servers=found.get(FORMER_SERVERS, ""), topic_id=found[FORMER_TOPIC_ID])


def without_source(attributes: Attributes) -> Attributes:
    """Return the attributes of a topic after its promotion."""
    source = source_of(attributes)
    dropped = (SERVERS, TOPIC_ID, OFFSETS_PENDING[0], SOURCE_FINISHED[0])
    kept = {name: value for name, value in attributes if name not in dropped}
    return tuple((kept if source is None else kept | _as_former(source)).items())


def with_source(attributes: Attributes, source: MirrorSource) -> Attributes:
    """Return the attributes of a topic after its promotion was reverted."""
    return tuple((dict(attributes) | _as_former(source) | dict(source.attributes)).items())


def _as_former(source: MirrorSource) -> dict[str, str]:
    return {FORMER_SERVERS: source.servers, FORMER_TOPIC_ID: source.topic_id}


def partition_attributes(of_topic: Attributes, *, is_added: bool) -> Attributes:
    """Return the attributes for a new partition of a topic."""
    if source_of(of_topic) is None:
        return ()
    return (ADDED, _BEGAN_MIRRORED) if is_added else (_BEGAN_MIRRORED,)


def begins_mirrored(attributes: Attributes) -> bool:
    """Return whether the log must create a topic or a partition as a mirrored one [C190]."""
    return _BEGAN_MIRRORED in attributes or source_of(attributes) is not None
