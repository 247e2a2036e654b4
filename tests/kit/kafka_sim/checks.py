"""Judges a partition's ledger. The rules are stated here without any of the product's code.

A transaction counts as committed as soon as any part of it was seen. So a torn transaction shows up
as a record that is missing.
"""

from collections.abc import Iterator

from tests.kit.kafka_sim.ledger import Partition, Scan, Write

# The server counts a record's size with its framing, which takes at most this much.
FRAMING_BYTES = 150
CLOCK_SLACK_S = 0.01


def faults_of(partition: Partition, final: Scan | None, tombstone_s: float) -> Iterator[str]:
    """Yield everything that is wrong with what clients saw of a partition.

    Args:
        final: a scan of the whole partition after all writing has ended, or None if it was deleted.
        tombstone_s: the topic's ``delete.retention.ms`` in seconds.
    """
    visible = [one for one in partition.writes.values() if one.is_visible]
    for scan in partition.scans:
        yield from _skipped(partition, scan, visible, tombstone_s)
    for start, told_s in partition.starts.items():
        for write in visible:
            is_hidden = write.offset is not None and write.offset < start
            if is_hidden and not _may_be_gone(partition, write, told_s, tombstone_s):
                yield f"{partition} began at {start} at {told_s:.3f} s, too early for {write}"
    yield from _wrong_lookups(partition, visible)
    yield from _out_of_order(partition, visible)
    if final is not None:
        yield from _lost(partition, final, visible, tombstone_s)


def _skipped(
    partition: Partition, scan: Scan, visible: list[Write], tombstone_s: float
) -> Iterator[str]:
    """Only compaction may leave a committed record out of a scan."""
    for write in visible:
        if write.offset is None or not scan.begin <= write.offset < scan.end:
            continue
        if write.number in scan.seen:
            continue
        if not _may_be_compacted(partition, write, scan.ended_s, tombstone_s):
            yield f"{scan.reader} read {scan.begin} to {scan.end} of {partition} without {write}"
        elif _revives_key(partition, scan, write, tombstone_s):
            yield f"{scan.reader} saw a deleted value in {partition}, but not its tombstone {write}"


def _revives_key(partition: Partition, scan: Scan, missed: Write, tombstone_s: float) -> bool:
    """A scan that takes less than the tombstones' retention must not end up with a deleted value."""
    if missed.value is not None or scan.ended_s - scan.began_s >= tombstone_s:
        return False
    same = [one for one in partition.writes.values() if one.key == missed.key]
    if any(_may_follow(one, missed, scan.ended_s) for one in same):
        return False
    seen = [one for one in same if one.number in scan.seen and one.is_visible]
    return bool(seen) and max(seen, key=lambda one: one.offset or 0).value is not None


def _lost(
    partition: Partition, final: Scan, visible: list[Write], tombstone_s: float
) -> Iterator[str]:
    """Check the writes that no scan covers, because they are at the end or have no known offset."""
    for write in visible:
        if write.number in final.seen or (write.offset is not None and write.offset < final.end):
            continue
        if write.offset is not None or not _may_be_gone(
            partition, write, final.ended_s, tombstone_s
        ):
            yield f"{partition} ends at {final.end} and lacks {write}"


def _wrong_lookups(partition: Partition, visible: list[Write]) -> Iterator[str]:
    if partition.topic.is_compacted or partition.topic.loses_its_start:
        return
    for time_ms, offset in partition.lookups:
        for write in visible:
            if write.offset is not None and write.offset < offset and write.time_ms >= time_ms:
                yield f"{partition}: time {time_ms} was found at {offset}, which is after {write}"


def _out_of_order(partition: Partition, visible: list[Write]) -> Iterator[str]:
    newest: dict[str, int] = {}
    for write in visible:
        if write.offset is None:
            continue
        if write.offset < newest.get(write.writer, -1):
            yield f"{partition}: {write} overtook an earlier write of its producer"
        newest[write.writer] = write.offset


def _may_be_gone(partition: Partition, write: Write, now_s: float, tombstone_s: float) -> bool:
    topic = partition.topic
    if partition.cut_below > (write.offset or 0):
        return True
    age_s = now_s - write.sent_s + CLOCK_SLACK_S
    if topic.retention_ms is not None and age_s >= topic.retention_ms / 1000:
        return True
    if topic.retention_bytes is not None:
        later = (one for one in partition.writes.values() if _may_be_later(one, write, now_s))
        if sum(len(one.value or b"") + FRAMING_BYTES for one in later) >= topic.retention_bytes:
            return True
    return _may_be_compacted(partition, write, now_s, tombstone_s)


def _may_be_compacted(partition: Partition, write: Write, now_s: float, tombstone_s: float) -> bool:
    if not partition.topic.is_compacted:
        return False
    if write.value is None and now_s - write.sent_s + CLOCK_SLACK_S >= tombstone_s:
        return True
    same = (one for one in partition.writes.values() if one.key == write.key)
    return any(_may_follow(one, write, now_s) for one in same)


def _may_follow(other: Write, write: Write, now_s: float) -> bool:
    """Whether ``other`` may have replaced ``write``. An aborted record replaces nothing."""
    is_aborted = other.transaction is not None and not other.transaction.is_committed
    return not is_aborted and _may_be_later(other, write, now_s)


def _may_be_later(other: Write, write: Write, now_s: float) -> bool:
    if other is write or other.sent_s > now_s:
        return False
    if other.offset is not None and write.offset is not None:
        return other.offset > write.offset
    return other.writer != write.writer or other.number > write.number
