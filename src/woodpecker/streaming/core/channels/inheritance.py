"""Decides which subscriptions and queues an added partition inherits.

- [C150] Partition 0 defines a subscription. It belongs to the whole channel if the first partition
  that lacks it was added after the channel was created, unless it was made for partition 0 alone.
- [C151] New partitions get exactly those subscriptions before clients learn of them. Afterwards the
  coordinator adds any that were created meanwhile, and only then records the partitions as covered.
- [C152] A client that has created, changed or deleted a subscription in partition 0 waits until no
  copy is under way, and then does the same in all partitions that exist. It repeats a creation
  until the number of partitions stays the same.
- [C153] After a restore, a share group that begins at the latest message has a queue in each of its
  partitions. One that the backup lacks begins at the restored end.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import replace

from woodpecker.streaming.core.groups.share import ShareGroup
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name

MOST_SINGLES = 1_000  # keeps the channel's record small
OFFSET_RESET = "share.auto.offset.reset"
# A group applies its own settings when its first member returns.
SHARE_DEFAULTS = QueueSettings(max_deliveries=5, holds=False)


def first_gap(name: str, partitions: Sequence[Container[str]]) -> int:
    """Return the first partition that lacks a subscription, or their number if none does."""
    return next((at for at, names in enumerate(partitions) if name not in names), len(partitions))


def of_whole_channel[Definition](
    record: VchannelRecord, partitions: Sequence[Mapping[str, Definition]], original: Container[int]
) -> dict[str, Definition]:
    """Return the subscriptions that every partition should have [C150].

    Args:
        partitions: the subscriptions of each partition that clients know.
        original: the partitions that were created together with the channel. Only the first gap of
            each subscription is looked up in it.
    """

    def is_whole(name: str) -> bool:
        gap = first_gap(name, partitions)
        if gap == 1 and (record.covered > 1 or name in record.single_subscriptions):
            return False
        return gap not in original

    return {name: definition for name, definition in partitions[0].items() if is_whole(name)}


def outdated[Definition](
    found: Mapping[str, Definition], wanted: Mapping[str, Definition]
) -> list[str]:
    """Return what an interrupted growth has left in a partition and is no longer right [C151]."""
    return [name for name, definition in found.items() if wanted.get(name) != definition]


def needs_cover(record: VchannelRecord) -> bool:
    """Return whether a partition that clients know may lack a subscription [C151]."""
    return record.state is Life.ACTIVE and record.partitions > max(record.covered, 1)


def covered(record: VchannelRecord, count: int) -> VchannelRecord:
    """Return the record once ``count`` partitions, at least two, have their subscriptions.

    From then on, a subscription of partition 0 alone is known by its absence from partition 1.
    """
    return replace(record, covered=max(record.covered, count), single_subscriptions=())


def scoped(record: VchannelRecord, name: str, *, is_single: bool) -> VchannelRecord:
    """Return the record after a client has said which partitions a subscription is for [C150]."""
    names = set(record.single_subscriptions) - {name}
    if is_single and record.covered <= 1:
        names.add(name)
    return replace(record, single_subscriptions=tuple(sorted(names)))


def missing_queues(
    groups: Mapping[str, ShareGroup],
    queues: Mapping[tuple[int, str], QueueSettings],
    channels: Mapping[str, VchannelRecord],
) -> dict[tuple[int, str], QueueSettings]:
    """Return the queues that a restore must create at the end of their partitions [C153].

    A group that started during a backup is missing from the logs that were copied before. It would
    create those queues only when a member returns, and skip what was sent until then.
    """
    missing: dict[tuple[int, str], QueueSettings] = {}
    for name, group in groups.items():
        if group.settings.get(OFFSET_RESET, "latest").strip().lower() != "latest":
            continue
        for topic, known in group.topics.items():
            first = channels.get(topic)
            if first is None or first.vcid != known.vcid:
                continue
            names = [
                partition_name(topic, at) for at in range(known.partitions or first.partitions)
            ]
            keys = [
                (channels[partition].vcid, name) for partition in names if partition in channels
            ]
            settings = next((queues[key] for key in keys if key in queues), SHARE_DEFAULTS)
            # A queue of native workers is completed from the beginning of a partition [C93].
            if not settings.holds:
                missing |= {key: settings for key in keys if key not in queues}
    return missing
