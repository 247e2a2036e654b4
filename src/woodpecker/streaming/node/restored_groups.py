"""Tells the groups that a leader coordinates where they stood in a topic that is being restored."""

from woodpecker.streaming.core.batch_meta import Commit
from woodpecker.streaming.core.groups import share
from woodpecker.streaming.core.groups.records import Committed, Group, size_of_offset
from woodpecker.streaming.core.txn.records import in_parts
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.ownership import set_group_owner
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.requests import Done
from woodpecker.streaming.requests.backup import RestoreGroup, RestoreShareGroup


async def restore_group(leader: PchannelLeader, request: RestoreGroup) -> Done:
    """Commit the offsets. Raises: Refused."""
    leader.check_serving()
    name, known = (
        request.group,
        dict(leader.sequencer.fold.groups.get(request.group, Group()).offsets),
    )
    if leader.sequencer.fold.share_groups.get(name, share.ShareGroup()).is_created:
        raise invalid(f"{name!r} is a share group now")
    # A delayed repeat must not undo what a consumer has committed since.
    offsets = [
        (vcid, Committed(offset=offset, metadata=metadata, leader_epoch=-1))
        for vcid, offset, metadata in zip(
            request.vcids, request.offsets, request.metadata, strict=True
        )
        if vcid not in known
    ]
    parts = in_parts(offsets, size_of_offset)
    leader.write_records(Commit(group=name, offsets=part) for part in parts)
    _restore_owner(leader, request)
    await leader.settled()
    return Done()


async def restore_share_group(leader: PchannelLeader, request: RestoreShareGroup) -> Done:
    """Add the topic to the group, which is created if it has been deleted. Raises: Refused."""
    leader.check_serving()
    fold, name = leader.sequencer.fold, request.group
    found = fold.share_groups.get(name, share.ShareGroup())
    records: list[share.ShareRecord] = []
    if not found.is_created:
        if name in fold.groups:
            raise invalid(f"{name!r} is a consumer group now")
        if problem := share.room_problem(fold.share_groups, name, has_topics=True):
            raise invalid(problem)
        changes: dict[str, str | None] = {**dict(request.settings), **found.settings}
        records += (
            share.SetShareSettings(group=name, changes=changes),
            share.CreateShareGroup(group=name),
        )
    known = found.topics.get(request.topic)
    if known is None or known.vcid < request.first_vcid:
        topic = share.SharedTopic(
            vcid=request.first_vcid, partitions=request.partitions, applied=dict(request.applied)
        )
        records.append(share.SetSharedTopic(group=name, name=request.topic, topic=topic))
    leader.write_records(records)
    _restore_owner(leader, request)
    await leader.settled()
    return Done()


def _restore_owner(leader: PchannelLeader, request: RestoreGroup | RestoreShareGroup) -> None:
    if request.group not in leader.sequencer.fold.group_owners:
        set_group_owner(leader, request.group, request.owner)
