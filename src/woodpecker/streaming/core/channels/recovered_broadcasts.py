"""Rebuilds the records of broadcasts from their messages, after the metadata was lost.

- [C1402] A repair stores the key of each broadcast that it finds a message of. A message does not
  name its sender, so any user's repeat of that key counts as a repeat if it names such a channel.
- [C1403] A broadcast at or above the highest floor of all logs may be unfinished. A repair has the
  coordinator finish such a barrier in every channel that has a copy. Its other targets are unknown,
  so a repeat of its key goes to those that the logs have never given it to.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels.broadcasts import channel_of, partitions_of, settled
from woodpecker.streaming.core.records import (
    BroadcastOptions,
    BroadcastRecord,
    BroadcastResult,
    Life,
    VchannelRecord,
    partition_name,
    partition_number,
)

PREFIX = "recovered~"
# This ends the key in the record of a broadcast that may lack targets. Older versions ignore it.
_OPEN = "~open"
POSITION_LOST = "it has finished, but its position was lost with the metadata"


class Sighting(NamedTuple):
    """Where a partition has a broadcast. ``term`` is 0 if only the fold shows it."""

    vcid: int
    seq: int
    tick: int
    term: int = 0


def key_for(shown_key: str) -> str:
    """Return the key under which a repair stores a caller's key."""
    return PREFIX + hashlib.sha256(shown_key.encode()).hexdigest()[:32]


def rebuilt(
    copy: BroadcastCopy,
    sightings: Iterable[tuple[Sighting, tuple[int, ...]]],
    channels: Mapping[str, VchannelRecord],
    by_vcid: Mapping[int, VchannelRecord],
    *,
    may_be_unfinished: bool,
) -> BroadcastRecord:
    """Return the record of a broadcast. It is PENDING if a barrier lacks copies [C1403].

    Args:
        sightings: each copy with the partitions that it names, which only a barrier's does.
    """
    targets: dict[str, VchannelRecord] = {}
    results: dict[str, BroadcastResult] = {}
    for seen, numbers in sightings:
        part = by_vcid[seen.vcid]
        targets[part.name] = part
        results[part.name] = BroadcastResult(
            channel=part.name,
            seq=seen.seq,
            tick=seen.tick,
            partition=partition_number(part),
            term=seen.term,
        )
        for number in numbers if may_be_unfinished else ():
            other = channels.get(partition_name(channel_of(part), number))
            if other is not None and other.state is Life.ACTIVE:
                targets[other.name] = other
    record = BroadcastRecord(
        id=copy.id,
        key=key_for(copy.key or f"\0{copy.id}") + _OPEN * may_be_unfinished,
        targets=tuple((name, target.vcid) for name, target in targets.items()),
        payload=copy.payload,
        type=copy.type,
        results=tuple(results.values()),
        options=BroadcastOptions(
            shown_key=copy.key,
            properties=copy.properties,
            remember_s=copy.remember_s,
            partitions=partitions_of([*targets.values()]) if copy.partitions else (),
        ),
    )
    return record if len(results) < len(targets) else settled(record, (), {})


def with_earlier(record: BroadcastRecord, earlier: BroadcastRecord) -> BroadcastRecord:
    """Add the results of an earlier broadcast with the same key, which another user may have sent."""
    known, vcids = dict(record.targets), dict(earlier.targets)
    results = tuple(result for result in earlier.results if result.channel not in known)
    options = record.options
    if options is not None and options.partitions:
        options = replace(options, partitions=options.partitions + ((-1, 0),) * len(results))
    targets = tuple((result.channel, vcids[result.channel]) for result in results)
    return replace(
        record, targets=record.targets + targets, results=record.results + results, options=options
    )


def as_repeated(
    record: BroadcastRecord, key: str, targets: Sequence[VchannelRecord], *, is_barrier: bool
) -> tuple[BroadcastRecord, list[VchannelRecord]] | None:
    """Return what a repeat is told of a finished broadcast, and the targets that still lack it.

    Returns None if the broadcast went to other channels, and so was another user's [C1402].
    """
    known = set(record.targets)
    reached = {target.name: target for target in targets if (target.name, target.vcid) in known}
    if not reached:
        return None
    others = [target for target in targets if target.name not in reached]
    # A barrier is whole in each channel that has a copy, so its other partitions are newer.
    whole = set(map(channel_of, reached.values())) if is_barrier else set()
    lacking = [
        other for other in others if record.key.endswith(_OPEN) and channel_of(other) not in whole
    ]
    lost = [other for other in others if other not in lacking]
    results = [result for result in record.results if result.channel in reached]
    results += [BroadcastResult(channel=other.name, skipped=POSITION_LOST) for other in lost]
    told = tuple((target.name, target.vcid) for target in (*reached.values(), *lost))
    return replace(record, key=key, targets=told, results=tuple(results)), lacking
