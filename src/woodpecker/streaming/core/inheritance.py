"""Decides which subscriptions and queues an added partition inherits.

- [C150] Partition 0 defines a subscription. It belongs to the whole channel if the first partition
  that lacks it was added after the channel was created, unless it was made for partition 0 alone.
- [C151] New partitions get exactly those subscriptions before clients learn of them. Afterwards the
  coordinator adds any that were created meanwhile, and only then records the partitions as covered.
- [C152] A client that has created, changed or deleted a subscription in partition 0 waits until no
  copy is under way, and then does the same in all partitions that exist.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from woodpecker.streaming.core.records import Life, VchannelRecord

MOST_SINGLES = 1_000  # keeps the channel's record small

Definition = TypeVar("Definition")


def first_gap(name: str, partitions: Sequence[Container[str]]) -> int:
    """Return the first partition that lacks a subscription, or their number if none does."""
    return next((at for at, names in enumerate(partitions) if name not in names), len(partitions))


def of_whole_channel(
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


def outdated(found: Mapping[str, Definition], wanted: Mapping[str, Definition]) -> list[str]:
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
