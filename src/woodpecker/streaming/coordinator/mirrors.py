"""The coordinator's part in creating, changing and promoting mirrored topics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.runtime.waves import together
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.channels.topic_attributes import Attributes
from woodpecker.streaming.core.features import MIRRORS
from woodpecker.streaming.core.mirror.source import TOPIC_ID, begins_mirrored
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.features import find_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests.mirror import PromotePartitions


async def check_mirror_level(records: StreamRecords, attributes: Attributes) -> None:
    """Refuse a new mirror in a store that older members may have to read [C49]."""
    if begins_mirrored(attributes) and await find_level(records) < MIRRORS:
        text = (
            f"a mirror needs feature level {MIRRORS}: raise it with `woodpecker cluster upgrade` "
            "once all members are upgraded"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


def check_same_source(before: Attributes, after: Attributes) -> None:
    """Refuse a change that would make a topic's record disagree with its logs."""
    if dict(before).get(TOPIC_ID) != dict(after).get(TOPIC_ID):
        text = (
            f"the attribute {TOPIC_ID} cannot be changed: `woodpecker mirror run` creates a mirror, "
            "and `woodpecker mirror promote` makes it an ordinary channel"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


async def promote_partitions(
    owners: Owners, partitions: Sequence[VchannelRecord], ends: Sequence[int] | None
) -> None:
    """Make partitions writable, provided that they end at ``ends`` if that is given [C192].

    Raises: Refused: CONDITION; UNKNOWN if a log has no leader.
    """
    if ends is not None and len(ends) != len(partitions):
        text = f"the mirror has {len(partitions)} partitions, but {len(ends)} were expected"
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text, actual=len(partitions)))
    by_log = defaultdict[str, list[int]](list)
    for at, partition in enumerate(partitions):
        by_log[owners.holder(partition)].append(at)
    requests = [
        PromotePartitions(
            pchannel=pchannel,
            vcids=[partitions[at].vcid for at in numbers],
            ends=() if ends is None else [ends[at] for at in numbers],
        )
        for pchannel, numbers in by_log.items()
    ]

    async def send(request: PromotePartitions) -> None:
        await owners.call(request.pchannel, lambda _: request)

    # A promotion cannot be undone, so no log begins with it before all have agreed.
    await together(send, [replace(one, dry_run=True) for one in requests])
    await together(send, requests)
