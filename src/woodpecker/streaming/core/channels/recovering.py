"""Derives the records of channels from logs that are newer than the metadata.

[C455] After a restore of a backup, the logs follow the records. After a repair it is the other way
round: every channel in a log gets a record, which deletes no more than that log does already. No
deletion is begun, so a record can only become a tombstone when its channel is gone from its log.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import reduce

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels import growth, reconciling
from woodpecker.streaming.core.channels.default_retention import without_mark
from woodpecker.streaming.core.channels.modes import MODE, with_mark
from woodpecker.streaming.core.channels.reconciling import Retention
from woodpecker.streaming.core.channels.tombstones import tombstone_of
from woodpecker.streaming.core.channels.topic_attributes import PREFIX, RETENTION
from woodpecker.streaming.core.channels.topic_policy import with_policy
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.mirror import source
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name

UNKNOWN_SOURCE = source.MirrorSource(servers="unknown", topic_id="unknown")

Records = Mapping[str, VchannelRecord]


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A partition as its log shows it. ``mode`` is the pin of that log."""

    name: str
    vcid: int
    pchannel: str
    retention: Retention
    mode: str = ""
    is_mirror: bool = False
    is_empty: bool = False
    is_finished: bool = False
    divided_by: int = 0  # the number of its last cut


def found_in(pchannel: str, fold: Fold) -> Iterator[Found]:
    """Yield the partitions of a log."""
    for vcid, retention in reconciling.retention_in(fold).items():
        yield Found(
            name=fold.vchannels[vcid].name,
            vcid=vcid,
            pchannel=pchannel,
            retention=retention,
            is_mirror=vcid in fold.mirrors,
            is_empty=vcid in fold.offsets and not fold.offsets[vcid].next,
            is_finished=vcid in fold.finished,
            divided_by=growth.last_count(fold.growths.of(vcid)),
        )


def generated_names(records: Records, found: Mapping[int, Found]) -> dict[int, str]:
    """Return new names, by vcid, for the partitions whose names others have taken.

    That happens if an earlier release went on with old metadata, and created a topic again.
    """
    owners = {partition.name: vcid for vcid, partition in sorted(found.items())}
    owners |= {name: record.vcid for name, record in records.items() if record.vcid in found}
    return {
        vcid: f"recovered-{vcid}"
        for vcid, partition in found.items()
        if owners[partition.name] != vcid
    }


def recovered(
    records: Records, found: Mapping[int, Found], is_gone: Callable[[VchannelRecord], bool]
) -> dict[str, VchannelRecord]:
    """Return all records as the logs require them.

    Args:
        found: the partitions in all logs, by vcid. Their names are distinct.
        is_gone: says whether the log of a record that is not among them has deleted its channel.
    """
    after = {
        name: tombstone_of(record, 0) if record.vcid not in found and is_gone(record) else record
        for name, record in records.items()
    }
    # A topic has a lower vcid than its partitions, so it gets its record first.
    for vcid, partition in sorted(found.items()):
        before = after.get(partition.name)
        if before is None or before.vcid != vcid or before.state is Life.DELETED:
            after[partition.name] = _new_record(partition, after)
    for topic in list(after.values()):
        if topic.vcid in found and not topic.topic and topic.state in reconciling.ALIVE:
            after[topic.name] = _following_logs(topic, after, found)
    for name, part in after.items():
        if part.topic and part.vcid in found and _is_hidden(part, after, found[part.vcid]):
            after[name] = _following_logs(replace(part, topic=""), after, found)
    return after


def _new_record(partition: Found, records: Records) -> VchannelRecord:
    name, _, number = partition.name.rpartition(":")
    topic = records.get(name)
    is_partition = (
        topic is not None
        and not topic.topic
        and topic.state in reconciling.ALIVE
        and topic.vcid < partition.vcid
        and number.isdecimal()
        and partition_name(name, int(number)) == partition.name
    )
    attributes = with_mark(((PREFIX + MODE, partition.mode),) if partition.mode else ())
    if topic is not None and is_partition:
        is_added = 0 < topic.first_partitions <= int(number)
        attributes += source.partition_attributes(topic.attributes, is_added=is_added)
    return VchannelRecord(
        name=partition.name,
        vcid=partition.vcid,
        pchannel=partition.pchannel,
        state=Life.ACTIVE,
        retention_age_s=partition.retention.age_s,
        attributes=attributes,
        topic=name if is_partition else "",
        covered=1,
    )


def _is_hidden(part: VchannelRecord, records: Records, found: Found) -> bool:
    """Whether a partition must become a channel of its own, because its topic does not show it."""
    topic = records.get(part.topic)
    if topic is None or topic.state is Life.DELETED or topic.vcid > part.vcid:
        return True
    # An empty one is left by an interrupted growth, whose repetition uses it.
    return int(part.name.rpartition(":")[2]) >= topic.partitions and not found.is_empty


def _following_logs(
    topic: VchannelRecord, records: Records, found: Mapping[int, Found]
) -> VchannelRecord:
    # A finished channel never grows, whatever partitions an interrupted attempt has left [C1803].
    if is_finished := topic.vcid in found and found[topic.vcid].is_finished:
        topic = replace(topic, may_be_finished=True)
    parts = [topic]
    while (
        not is_finished
        and (part := records.get(partition_name(topic.name, len(parts))))
        and part.topic == topic.name
        and part.vcid > topic.vcid
        and part.state is not Life.DELETED
    ):
        parts.append(part)
    held = [found[partition.vcid] for partition in parts if partition.vcid in found]
    topic = replace(topic, partitions=len(parts), covered=min(topic.covered, len(parts)))
    topic = reconciling.marked_if_growing(topic, [partition.divided_by for partition in held])
    return _with_retention(_with_source(topic, held), [partition.retention for partition in held])


def _with_source(topic: VchannelRecord, held: Sequence[Found]) -> VchannelRecord:
    attributes = topic.attributes
    if not any(partition.is_mirror for partition in held):
        attributes = source.without_source(attributes)
    elif source.source_of(attributes) is None:
        former = source.former_source_of(attributes)
        attributes = source.with_source(attributes, former or UNKNOWN_SOURCE)
    return replace(topic, attributes=attributes)


def _with_retention(topic: VchannelRecord, held: Sequence[Retention]) -> VchannelRecord:
    stored = reconciling.retention_of(topic)
    version = max(retention.policy.version for retention in held)
    # The last step of a creation sends the policy, which the logs may therefore still lack.
    is_creating = topic.state is Life.CREATING and not version
    if all(
        retention.age_s == stored.age_s if is_creating else reconciling.agrees(retention, stored)
        for retention in held
    ):
        return topic
    wanted = reduce(reconciling.keeping_both, held)
    attributes = with_policy(topic.attributes, wanted.policy)
    if wanted.age_s != stored.age_s:
        # The cluster's default may be old too, so the topic must not follow it.
        attributes = tuple(
            attribute
            for attribute in without_mark(attributes)
            if attribute[0] != PREFIX + RETENTION
        )
    return replace(
        reconciling.unsettled(topic, version + 1),
        state=Life.ACTIVE,
        attributes=attributes,
        retention_age_s=wanted.age_s,
    )
