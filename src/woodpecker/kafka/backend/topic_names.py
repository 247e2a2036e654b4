"""Finds topics by the vcids of their partitions, under which groups store their offsets."""

from collections.abc import Collection

from woodpecker.kafka.backend.topics import Topics

DELETED = ""
SPARE_NAMES = 10_000


class TopicNames:
    """Remembers the topic of each vcid, which never changes. All connections share one."""

    def __init__(self) -> None:
        self._names: dict[int, str] = {}

    async def of(self, vcids: Collection[int], topics: Topics) -> list[str]:
        """Return the sorted names of the topics that have, or once had, these partitions.

        All topics are listed only if one of the vcids is new.

        Args:
            vcids: Each of them must have been a partition before this call.
            topics: All topics of the service, not only those that one user sees.

        Raises:
            KafkaRefusal: The topics cannot be listed.
        """
        if not all(vcid in self._names for vcid in vcids):
            listed = {
                partition.vcid: topic.name
                for topic in await topics.list(confirm=True)
                for partition in topic.partitions
            }
            # A partition that is no longer listed never comes back.
            deleted = [vcid for vcid, name in self._names.items() if name == DELETED]
            self._names = dict.fromkeys([*deleted[-SPARE_NAMES:], *vcids], DELETED) | listed
        return sorted({self._names[vcid] for vcid in vcids} - {DELETED})

    async def of_claimed(self, vcids: Collection[int], topics: Topics) -> list[str]:
        """Do the same for vcids that a client names, which may not have been given out yet."""
        if not all(vcid in self._names for vcid in vcids):
            listed = await topics.list(confirm=True)
            names = {
                partition.vcid: topic.name for topic in listed for partition in topic.partitions
            }
            is_full = len(self._names) > len(names) + SPARE_NAMES
            self._names = names if is_full else self._names | names
        return sorted({self._names.get(vcid, DELETED) for vcid in vcids} - {DELETED})
