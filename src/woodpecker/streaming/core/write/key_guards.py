"""Keeps every key in its own partition, once a producer of the whole channel has sent a condition.

A leader compares a condition only with its own partition. That is enough for a program that places
its keys itself, but a producer of the whole channel relies on no other partition having the key.

[C1239] Such a condition is judged only once all partitions have *agreed* for their present number.
They agree after each has a *guard* in its log, which refuses the keys of the others, and has then
found no such *stray* key among the messages since its last cut. Older ones do no harm, because
readers hand them out first [C963], and no bookmark before a cut proves a condition [C1235].

A guard is never lifted, so a delayed order cannot undo an agreement. Each partition is therefore
read once before any gets its guard, and a channel with stray keys is left as it was. A cut keeps
the guard for the new number, and ends the agreement.
"""

from collections.abc import Sequence
from reprlib import repr as brief

from woodpecker.streaming.core.channels.growth import last_count
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import CONDITIONAL, STRAY_KEY, ErrorCode, Refusal
from woodpecker.streaming.core.tables.key_guards import GuardKeys, KeyGuard
from woodpecker.streaming.core.write.admission import write_refusal

KEY_WORK_BYTES = 32  # hashing so much of a key is about as much work as parsing a record
KAFKA_ADVICE = (
    "set partitioner=murmur2_random in librdkafka, or use the default partitioner of Kafka's Java "
    "client. If partitions were just added, send the record again"
)
NATIVE_ADVICE = "send it with channel.producer(), or use another channel for keys that you place"


def first_stray(keys: Sequence[bytes | None], number: int, count: int) -> bytes | None:
    """Return the first key that does not belong to this partition. A message may also have none."""
    if count > 1:
        for key in keys:
            if key and partition_of(key, count) != number:
                return key
    return None


def work_of(keys: Sequence[bytes | None]) -> int:
    """Return the work of ``first_stray``."""
    return len(keys) + sum(map(len, filter(None, keys))) // KEY_WORK_BYTES


def stray_refusal(topic: str, guard: KeyGuard, key: bytes, advice: str) -> Refusal:
    """Return the refusal for a batch with a key that the guard keeps out."""
    text = (
        f"channel {topic!r} has conditional writes, so the key {brief(key)} must go to partition "
        f"{partition_of(key, guard.count)} of {guard.count}, and not to {guard.number}. Nothing was "
        f"written: {advice}"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=STRAY_KEY, actual=guard.count)


def is_agreed(fold: Fold, vcid: int, count: int) -> bool:
    """Return whether a partition may judge the conditions of a producer of ``count`` partitions."""
    guard = fold.key_guards.get(vcid)
    return count == 1 or (guard is not None and guard.is_agreed and guard.count == count)


def lone_guard(fold: Fold, vcid: int) -> GuardKeys | None:
    """Return the record that a channel with one partition lacks, which only matters if it grows."""
    if vcid in fold.key_guards or order_refusal(fold, vcid, 1) or fold.vchannels[vcid].number:
        return None
    return GuardKeys(number=0, count=1, is_agreed=True)


def order_refusal(fold: Fold, vcid: int, count: int) -> Refusal | None:
    """Return why a partition takes no step towards an agreement for this number."""
    if refusal := write_refusal(fold, vcid):
        return refusal
    if last_count(fold.growths.of(vcid)) in (0, count):
        return None
    text = f"channel {fold.vchannels[vcid].topic!r} is gaining partitions"
    return Refusal(kind=ErrorCode.CONDITION, message=text)


def record_for(fold: Fold, vcid: int, wanted: GuardKeys) -> GuardKeys | None:
    """Return the record for an order that is not refused, or None if the log has it already."""
    known = fold.key_guards.get(vcid)
    if known is None or known.count != wanted.count:
        # After a revert or a restore, an agreement may arrive where its guard is gone.
        return None if wanted.is_agreed else wanted
    return wanted if wanted.is_agreed and not known.is_agreed else None


def checked_from(fold: Fold, vcid: int) -> int:
    """Return the offset from which a stray key forbids the agreement."""
    cuts = fold.growths.of(vcid)
    return cuts[-1].offset if cuts else 0


def has_unseen_keys(fold: Fold, vcid: int) -> bool:
    """Return whether a transaction may yet commit keys that the partition's guard has not seen."""
    began = fold.key_guards[vcid].seq
    return any(txn < began and found.vcid == vcid for txn, found in fold.open.items())


def existing_stray(topic: str, number: int, count: int, key: bytes, offset: int) -> Refusal:
    """Return the refusal for conditions in a channel that holds a stray key."""
    text = (
        f"channel {topic!r} has the key {brief(key)} in partition {number}, near offset {offset}, "
        f"although it belongs to partition {partition_of(key, count)}, so a condition could miss a "
        "change. Nothing was written. If you place keys yourself, send conditions with "
        "channel.partition(number).producer(). Otherwise correct the writer, which in librdkafka "
        "takes partitioner=murmur2_random, and then add a partition or trim its messages"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=CONDITIONAL)
