"""Stores the settings of the share groups that a leader coordinates."""

from __future__ import annotations

from woodpecker.streaming.core.groups.share import SetShareSettings, ShareGroup, room_problem
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.requests.groups import ConfigureShareGroup, ShareGroupSettings


async def configure_share_group(
    leader: PchannelLeader, request: ConfigureShareGroup
) -> ShareGroupSettings:
    """Apply changes that a Kafka server has validated, and return the durable settings.

    Raises: Refused (MOVED, LATER, UNAVAILABLE, INVALID).
    """
    if changes := dict.fromkeys(request.without) | dict(request.settings):
        leader.check_serving()
        groups = leader.sequencer.fold.share_groups
        if request.settings and (text := room_problem(groups, request.group, has_topics=False)):
            raise invalid(text)
        leader.write_record(SetShareSettings(group=request.group, changes=changes))
    group = leader.sequencer.fold.share_groups.get(request.group, ShareGroup())
    await leader.settled()
    await leader.prove()
    return ShareGroupSettings(
        settings=tuple(group.settings.items()),
        vcids=[topic.vcid for topic in group.topics.values()],
    )
