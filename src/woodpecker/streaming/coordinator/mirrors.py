"""The coordinator's part in creating, changing, promoting and reverting mirrored topics."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.base.runtime.waves import together
from woodpecker.base.text import counted
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.channels.topic_attributes import Attributes
from woodpecker.streaming.core.mirror.source import (
    TOPIC_ID,
    MirrorSource,
    begins_mirrored,
    former_source_of,
    source_of,
)
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests.mirror import PromotePartitions, RevertMirror, RevertPartitions


def check_same_source(before: Attributes, after: Attributes) -> None:
    """Refuse a change that would make a topic's record disagree with its logs."""
    if dict(before).get(TOPIC_ID) != dict(after).get(TOPIC_ID):
        text = (
            f"the attribute {TOPIC_ID} cannot be changed: `woodpecker mirror run` creates a mirror, "
            "and `woodpecker mirror promote` makes it an ordinary channel"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


async def promote_partitions(
    owners: Owners,
    partitions: Sequence[VchannelRecord],
    ends: Sequence[int] | None,
    *,
    finish: bool = False,
) -> None:
    """Make partitions writable, provided that they end at ``ends`` if that is given [C192].

    Raises: Refused: CONDITION; UNKNOWN if a log has no leader.
    """
    if ends is not None and len(ends) != len(partitions):
        text = (
            f"the mirror has {counted(len(partitions), 'partition')}, but {len(ends)} were expected"
        )
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text, actual=len(partitions)))
    requests = [
        PromotePartitions(
            pchannel=pchannel,
            vcids=[partitions[at].vcid for at in numbers],
            ends=() if ends is None else [ends[at] for at in numbers],
            finish=finish,
        )
        for pchannel, numbers in _by_log(owners, partitions).items()
    ]
    # The first write makes a promotion final, so no log begins with it before all have agreed.
    await _send(owners, [replace(request, dry_run=True) for request in requests])
    await _send(owners, requests)


def check_revert(topic: VchannelRecord, request: RevertMirror) -> MirrorSource:
    """Return the source that a topic is to mirror again. Raises: Refused: INVALID, CONDITION."""
    known = source_of(topic.attributes) or former_source_of(topic.attributes)
    if not request.topic_id or (known is not None and known.topic_id != request.topic_id):
        text = f"{topic.name!r} was not copied from the topic with the id {request.topic_id!r}"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    if topic.partitions != request.partitions:
        text = f"it has {counted(topic.partitions, 'partition')}, but {request.partitions} were expected"
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text, actual=topic.partitions))
    return MirrorSource(servers=request.servers, topic_id=request.topic_id)


async def revert_partitions(
    owners: Owners, partitions: Sequence[VchannelRecord], *, is_promoted: bool, dry_run: bool
) -> None:
    """Make partitions read-only again, provided that nothing was written to them [C285] [C287].

    Args:
        is_promoted: whether the topic's record says so. A refusal then leaves it writable.

    Raises: Refused: CONDITION; UNKNOWN if a log has no leader.
    """
    requests = [
        RevertPartitions(pchannel=pchannel, vcids=[partitions[at].vcid for at in numbers])
        for pchannel, numbers in _by_log(owners, partitions).items()
    ]
    try:
        await _send(owners, [replace(request, dry_run=True) for request in requests])
        await _send(owners, [] if dry_run else requests)
    except Refused as error:
        # A producer came first in one log, and must be able to continue in the others.
        if error.refusal.kind is ErrorCode.CONDITION and is_promoted and not dry_run:
            await promote_partitions(owners, partitions, None)
        raise


async def align_added(
    owners: Owners, topic: VchannelRecord, added: Sequence[VchannelRecord]
) -> None:
    """Make added partitions accept the same writers as their topic.

    A growth that was interrupted before a promotion or a revert may have left them behind.
    """
    has_changed = former_source_of(topic.attributes) is not None
    if source_of(topic.attributes) is None:
        mirrored = [record for record in added if has_changed or begins_mirrored(record.attributes)]
        await promote_partitions(owners, mirrored, None)
    elif has_changed:
        await revert_partitions(owners, added, is_promoted=False, dry_run=False)


def _by_log(owners: Owners, partitions: Sequence[VchannelRecord]) -> dict[str, list[int]]:
    found = defaultdict[str, list[int]](list)
    for at, partition in enumerate(partitions):
        found[owners.holder(partition)].append(at)
    return found


async def _send(owners: Owners, requests: Sequence[PromotePartitions | RevertPartitions]) -> None:
    async def send(request: PromotePartitions | RevertPartitions) -> None:
        await owners.call(request.pchannel, lambda _: request)

    await together(send, requests)
