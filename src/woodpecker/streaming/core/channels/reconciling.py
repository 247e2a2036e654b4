"""Keeps the record of a channel and the logs of its partitions in agreement.

[C132] The record says what the logs should hold. Whenever they may differ, the record is marked as
CREATING, DELETING or unsettled, and the coordinator brings the logs into line. A change sets the
mark before it touches a log. A restore, whose logs are newer than its records, sets it afterwards.
At no moment does a log delete more than the record says.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import takewhile
from types import MappingProxyType
from typing import NamedTuple

from msgspec import structs

from woodpecker.streaming.core.archive.records import Policy
from woodpecker.streaming.core.backup.adoption import is_from_backup
from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name

ALIVE = (Life.CREATING, Life.ACTIVE)


class Retention(NamedTuple):
    """The settings by which a log deletes the messages of a partition."""

    age_s: int | None
    policy: Policy

    def with_version(self, version: int) -> Retention:
        """Return the same settings under another version."""
        return Retention(self.age_s, structs.replace(self.policy, version=version))


def retention_of(topic: VchannelRecord) -> Retention:
    """Return what the record of a topic asks of each partition."""
    return Retention(topic.retention_age_s, policy_of(topic.attributes, topic.policy_version))


def retention_in(fold: Fold) -> dict[int, Retention]:
    """Return by vcid what a log applies."""
    return {
        vcid: Retention(channel.retention_age_s, fold.policies.of(vcid))
        for vcid, channel in fold.vchannels.items()
    }


def needs_mark(before: VchannelRecord, after: VchannelRecord) -> bool:
    """Return whether a change must mark the record before it writes to a log."""
    return before.is_policy_unsettled or retention_of(before) != retention_of(after)


def steps_of(
    before: VchannelRecord, after: VchannelRecord
) -> list[tuple[VchannelRecord, Retention]]:
    """Return the steps of a change. Each stores a marked record, and then sends a retention.

    Deleted messages cannot be brought back. So what keeps more reaches the logs before the record
    shows it, and what deletes more reaches them afterwards.
    """
    old, new = retention_of(before), retention_of(after)
    both = keeping_both(old, new)
    if both == old:
        return [(after, new)]
    return [(before, both)] if both == new else [(before, both), (after, new)]


def keeping_both(old: Retention, new: Retention) -> Retention:
    """Return a retention that deletes only what both of these delete."""
    was, now = old.policy, new.policy
    size = _larger(was.retention_bytes, now.retention_bytes)
    policy = Policy(retention_bytes=size, version=now.version)
    if was.compact and now.compact:
        policy = structs.replace(
            now,
            delete=was.delete and now.delete,
            retention_bytes=size,
            min_compaction_lag_ms=max(was.min_compaction_lag_ms, now.min_compaction_lag_ms),
            max_compaction_lag_ms=max(was.max_compaction_lag_ms, now.max_compaction_lag_ms),
            delete_retention_ms=max(was.delete_retention_ms, now.delete_retention_ms),
        )
    return Retention(_larger(old.age_s, new.age_s), policy)


def _larger(first: int | None, other: int | None) -> int | None:
    return None if first is None or other is None else max(first, other)


def unsettled(topic: VchannelRecord, least_version: int) -> VchannelRecord:
    """Mark the record, with a version that makes the logs refuse delayed orders [C65]."""
    version = max(topic.policy_version + 1, least_version)
    return replace(topic, policy_version=version, is_policy_unsettled=True)


def marked_records(
    records: Iterable[VchannelRecord],
    held: Mapping[int, Retention],
    deleted: Container[int],
    cuts: Mapping[int, growth.Cuts] = MappingProxyType({}),
) -> Iterator[VchannelRecord]:
    """Yield all records of a backup, with a mark on those that its logs contradict.

    Args:
        held: the result of ``retention_in`` for all logs.
        deleted: the vcids that the logs have deleted.
        cuts: those of the partitions that have any, by vcid.
    """
    topics = defaultdict[str, dict[str, VchannelRecord]](dict)
    gone: dict[str, VchannelRecord] = {}
    for record in records:
        name = record.topic or record.name
        # The restore of a single topic that had not finished may lack records for its partitions.
        is_partial = record.state is Life.CREATING and is_from_backup(record)
        if record.state in ALIVE and record.vcid not in deleted and not is_partial:
            topics[name][record.name] = record
        else:
            gone[record.name] = record
            yield _deleting(record) if record.state in ALIVE else record
    for name, parts in topics.items():
        topic = parts.pop(name, None)
        if topic is not None and not _has_lost_a_partition(topic, gone):
            topic, *others = _marked_topic(topic, parts, held)
            kept = [partition for partition in (topic, *others) if partition.state in ALIVE]
            counts = (growth.last_count(cuts.get(partition.vcid, ())) for partition in kept)
            yield from (marked_if_growing(topic, counts), *others)
        else:
            # Partitions are deleted only with their topic, and a deletion cannot be undone [C11].
            yield from (
                _deleting(partition)
                for partition in (topic, *parts.values())
                if partition is not None
            )


def _has_lost_a_partition(topic: VchannelRecord, gone: Mapping[str, VchannelRecord]) -> bool:
    found = (gone.get(partition_name(topic.name, index)) for index in range(1, topic.partitions))
    # A lower vcid is the tombstone of an earlier topic with this name.
    return any(record is not None and record.topic and record.vcid > topic.vcid for record in found)


def _marked_topic(
    topic: VchannelRecord, parts: Mapping[str, VchannelRecord], held: Mapping[int, Retention]
) -> Iterator[VchannelRecord]:
    found = [held[record.vcid] for record in (topic, *parts.values()) if record.vcid in held]
    wanted = retention_of(topic)
    if not all(agrees(retention, wanted) for retention in found):
        topic = unsettled(topic, max(retention.policy.version for retention in found) + 1)
    names = (partition_name(topic.name, index) for index in range(1, topic.partitions))
    listed = set(takewhile(parts.__contains__, names))
    if topic.state is Life.ACTIVE and len(listed) + 1 < topic.partitions:
        # The topic grew while the backup was reading the records.
        count = len(listed) + 1
        topic = replace(topic, partitions=count, covered=min(topic.covered, count))
        parts = {name: part if name in listed else _deleting(part) for name, part in parts.items()}
    yield from (topic, *parts.values())


def marked_if_growing(topic: VchannelRecord, last_counts: Iterable[int]) -> VchannelRecord:
    """Mark the record if the last cuts of its partitions show an unfinished growth [C960]."""
    return replace(
        topic, growing_to=max(topic.growing_to, growth.unfinished(topic.partitions, last_counts))
    )


def _deleting(record: VchannelRecord) -> VchannelRecord:
    return replace(record, state=Life.DELETING)


def agrees(found: Retention, wanted: Retention) -> bool:
    """Return whether a log applies what a record asks for."""
    # A log got no policy below feature level 3, so its version may be behind the record's.
    version = max(found.policy.version, wanted.policy.version)
    return found.with_version(version) == wanted


def suspend_retention(fold: Fold, vcid: int) -> None:
    """Make a restored partition keep everything until the coordinator has settled its record."""
    fold.vchannels.set_retention(vcid, None)
    fold.policies.set(vcid, Policy(version=fold.policies.of(vcid).version))
