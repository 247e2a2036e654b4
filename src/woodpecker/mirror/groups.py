"""Copies the committed offsets of consumer groups."""

from __future__ import annotations

from collections.abc import Mapping

from woodpecker.mirror.link import Link
from woodpecker.mirror.source import SourceGroup
from woodpecker.streaming.client.cluster.mirrors import GroupCopy
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.requests import Channel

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
