"""Tells other members where the partitions of a log end, so that they can measure lag."""

from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests.groups import ListEnds, PartitionEnds

CHANNELS_A_PAGE = 1_000


async def list_ends(leader: PchannelLeader, request: ListEnds) -> PartitionEnds:
    """Answer with one page of the log's channels."""
    fold = leader.sequencer.fold
    page = fold.vchannels.vcids_after(request.after, CHANNELS_A_PAGE + 1)
    following = [vcid for vcid in page if vcid in fold.offsets]
    vcids = following[:CHANNELS_A_PAGE]
    names = [fold.vchannels[vcid].name for vcid in vcids]
    starts = [leader.starts.durable(vcid).offset for vcid in vcids]
    ends, catalog = [fold.offsets[vcid].next for vcid in vcids], leader.context.catalog
    return PartitionEnds(
        vcids=vcids,
        topics=[await catalog.counted_under(*pair) for pair in zip(vcids, names, strict=True)],
        starts=starts,
        ends=ends,
        more=len(following) > len(vcids),
    )
