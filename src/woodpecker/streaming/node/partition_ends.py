"""Tells other members where the partitions of a log end, so that they can measure lag."""

from __future__ import annotations

from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests.groups import ListEnds, PartitionEnds

CHANNELS_A_PAGE = 1_000


def topic_of(channel: str) -> str:
    """Return the topic under which a channel is counted.

    An ordinary channel named ``db:5432`` is counted under ``db``. Only its record tells it from a
    partition, and reading that would cost a request to the store for each channel.
    """
    return possible_topic(channel) or channel


async def list_ends(leader: PchannelLeader, request: ListEnds) -> PartitionEnds:
    """Answer with one page of the log's channels."""
    fold = leader.sequencer.fold
    page = fold.vchannels.vcids_after(request.after, CHANNELS_A_PAGE + 1)
    following = [vcid for vcid in page if vcid in fold.offsets]
    vcids = following[:CHANNELS_A_PAGE]
    return PartitionEnds(
        vcids=vcids,
        topics=[topic_of(fold.vchannels[vcid].name) for vcid in vcids],
        starts=[leader.starts.durable(vcid).offset for vcid in vcids],
        ends=[fold.offsets[vcid].next for vcid in vcids],
        more=len(following) > len(vcids),
    )
