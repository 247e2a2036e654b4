"""Finds the topics that requests name by id (KIP-516), with the permissions of their names.

[C750] An id leads to a name, and a recreated topic has the same one. So a partition is used only if
its vcid is among those that were found together with the id.

A topic that is hidden from the client has an unknown id, and no response reveals its name.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

from woodpecker.kafka.api.group_access import all_topics
from woodpecker.kafka.api.login import note, refusal
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.topic_ids import FOREIGN, Identified, topic_id, vcid_in
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action

IDENTIFIED_MAX_COUNT = 50_000
# After a move, a client still has many requests on their way to the old leader. They share one check
# of whether the topic still exists.
FRESH_MS = 500.0
_UNKNOWN = Error.UNKNOWN_TOPIC_ID, "no topic has this id"


async def _current_topics(context: RequestContext, ids: Collection[bytes]) -> dict[bytes, Topic]:
    """Return the topics that have these ids now, even hidden ones. Raises: KafkaRefusal."""
    cluster, topics = context.brokers.cluster_id, all_topics(context)
    vcids = {vcid_in(cluster, identity) for identity in ids} - {FOREIGN}
    found = await topics.find(await context.topic_names.of_claimed(vcids, topics), for_offsets=True)
    by_id = {topic_id(cluster, topic.partitions[0].vcid): topic for topic in found}
    return {identity: by_id[identity] for identity in ids if identity in by_id}


async def visible_topics(
    context: RequestContext, ids: Collection[bytes], action: Action
) -> dict[bytes, Topic]:
    """Return the topics that have these ids now. An attempt on a hidden one is audited.

    The caller must still check the permission for those that are returned.

    Raises: KafkaRefusal.
    """
    visible = {}
    for identity, topic in (await _current_topics(context, ids)).items():
        refused = refusal(context, action, topic.name)
        if refused is not None and refused.reason is Error.UNKNOWN_TOPIC_OR_PARTITION:
            note(context, action, topic.name, refused=refused.message)
        else:
            visible[identity] = topic
    return visible


def without_name(
    context: RequestContext, name: str, refused: KafkaRefusal, *, was_open: bool
) -> KafkaRefusal:
    """Return a refusal as a client may get it that has named the topic by id.

    Args:
        was_open: The partition had been found. If it is unknown now, its topic was deleted.
    """
    is_seen = refusal(context, Action.SEE, name) is None
    is_gone = refused.reason is Error.UNKNOWN_TOPIC_OR_PARTITION and (was_open or not is_seen)
    if is_gone or refused.reason is Error.UNKNOWN_TOPIC_ID:
        return KafkaRefusal(*_UNKNOWN)
    return refused if is_seen else KafkaRefusal(refused.reason, "")


class TopicsById:
    """Opens the partitions of one Produce or Fetch request, whose caller checks the permissions.

    Its methods take ids in hexadecimal, so that these can stand in for names.
    """

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._found: dict[str, Identified | tuple[Error, str]] = {}
        self._confirmed: set[str] = set()

    def knows(self, identity: str) -> bool:
        """Return whether an id needs no ``look_up``."""
        if identity not in self._found and identity in self._context.identified:
            self._found[identity] = self._context.identified[identity]
        return identity in self._found

    async def look_up(self, ids: Iterable[str]) -> None:
        """Find the ids that are not known yet, all at once."""
        if missing := [identity for identity in dict.fromkeys(ids) if not self.knows(identity)]:
            try:
                await self._refresh(missing)
            except KafkaRefusal as refused:
                self._found |= dict.fromkeys(
                    missing, (refused.reason, "topics cannot be found now")
                )

    def name_or_nothing(self, identity: str) -> str:
        """Return the name of a known id's topic, or "" if it has none."""
        found = self._found[identity]
        return found.name if isinstance(found, Identified) else ""

    def topic(self, identity: str) -> Identified:
        """Return the topic of a known id. Raises: KafkaRefusal."""
        found = self._found[identity]
        if not isinstance(found, Identified):
            raise KafkaRefusal(*found)
        return found

    async def open(self, identity: str, index: int) -> LedPartition:
        """Do what ``LedPartitions.open`` does, for a known id. Raises: KafkaRefusal."""
        context, topic = self._context, self.topic(identity)
        try:
            partition = await context.partitions.open(topic.name, index)
        except KafkaRefusal as refused:
            is_fresh = context.runtime.monotonic_ms() < topic.found_ms + FRESH_MS
            if refused.reason is Error.UNKNOWN_TOPIC_OR_PARTITION or not is_fresh:
                await self._confirm(identity)
            raise
        vcid = partition.vcid
        if not (topic.has(index, vcid) or (await self._confirm(identity)).has(index, vcid)):
            text = "this broker has another topic of that name: refresh the metadata"
            raise KafkaRefusal(Error.NOT_LEADER_OR_FOLLOWER, text)
        return partition

    async def _confirm(self, identity: str) -> Identified:
        """Find out whether a topic has grown or gone, once for the request. Raises: KafkaRefusal."""
        if identity not in self._confirmed:
            self._confirmed.add(identity)
            # Its other partitions can still be served with what is known.
            with suppress(KafkaRefusal):
                await self._refresh([identity])
        return self.topic(identity)

    async def _refresh(self, ids: list[str]) -> None:
        context, shared = self._context, self._context.identified
        topics = await _current_topics(context, [*map(bytes.fromhex, ids)])
        if len(shared) + len(topics) > IDENTIFIED_MAX_COUNT:
            shared.clear()
        for identity in ids:
            if (topic := topics.get(bytes.fromhex(identity))) is None:
                self._found[identity] = _UNKNOWN
                shared.pop(identity, None)
            else:
                vcids = tuple(partition.vcid for partition in topic.partitions)
                found = Identified(topic.name, vcids, context.runtime.monotonic_ms())
                self._found[identity] = shared[identity] = found
