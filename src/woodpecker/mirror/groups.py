"""Copies the committed offsets of consumer groups."""

from __future__ import annotations

from collections.abc import Mapping

from woodpecker.errors import WoodpeckerError
from woodpecker.mirror.link import AT_ONCE, Link
from woodpecker.mirror.source import SourceGroup
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.client.cluster.mirrors import GroupCopy
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.requests import Channel

IDLE_ROUNDS = 6

Key = tuple[str, int]
Ends = Mapping[Key, tuple[Channel, int]]
"""The channel and the durable end of each copied partition, by topic and number."""


async def wanted_offsets(link: Link, group: SourceGroup, ends: Ends) -> dict[Key, Committed]:
    """Return the offsets that a group should have here.

    An offset that the copy has not reached is lowered to its end. A consumer that found a higher
    one, or none, would reset itself and might skip messages.
    """
    found = {} if group.is_share_group else await link.source.committed(group)
    return {
        key: one if one.offset <= ends[key][1] else Committed(offset=ends[key][1])
        for key, one in found.items()
        if key in ends
    }


async def copy_group(
    link: Link, group: SourceGroup, ends: Ends
) -> tuple[GroupCopy, dict[Key, Committed]]:
    """Copy a group's offsets in these partitions. Return its state here, and the offsets that arrived."""
    # Reading our side first keeps a slow copier from overwriting newer offsets [C193].
    seen = await link.mirrors.group(group.name, [here for here, _ in ends.values()])
    if seen.has_moved:
        return seen, {}
    wanted = await wanted_offsets(link, group, ends)
    offsets = [(ends[key][0], one) for key, one in wanted.items()]
    seen = await link.mirrors.commit(seen, offsets, subscribes=group.subscribes)
    return seen, {
        key: one for key, one in wanted.items() if seen.offsets.get(ends[key][0].vcid) == one.offset
    }


class GroupCopier:
    """Keeps the groups' offsets up to date for a running mirror."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._copied: dict[str, dict[Key, Committed]] = {}
        self._rounds = 0

    @property
    def count(self) -> int:
        """The number of groups that have offsets in the copied partitions."""
        return sum(map(bool, self._copied.values()))

    def forget(self) -> None:
        """Assume nothing about the offsets here, because a topic has left the mirror."""
        self._copied.clear()

    async def copy(self, ends: Ends) -> None:
        """Copy each group once. The error of one group is raised after all the others are done."""
        errors = []
        # A group that is idle in the source may have been deleted here, or may have expired.
        includes_idle = self._rounds % IDLE_ROUNDS == 0
        self._rounds += 1

        async def copy(group: SourceGroup) -> None:
            try:
                wanted = await wanted_offsets(self._link, group, ends)
                if wanted and (includes_idle or wanted != self._copied.get(group.name)):
                    own = {key: ends[key] for key in wanted}
                    state, arrived = await copy_group(self._link, group, own)
                    self._copied[group.name] = wanted if state.has_moved else arrived
            except WoodpeckerError as error:
                errors.append(error)

        await self._link.source.router.metadata([])
        groups = await self._link.source.groups()
        self._copied = {one.name: self._copied.get(one.name, {}) for one in groups}
        await in_pool(copy, groups, AT_ONCE)
        if errors:
            raise errors[0]
