"""Decides which calls of a batch are written, if they depend on keys that must be unchanged.

- [C1230] A call is written only if none of its keys has been written beyond its bookmark. The leader
  decides in the step that sequences the batch [C5], so unacknowledged batches count, and so do the
  earlier calls of the same batch.
- [C1234] The fold has the end of each partition's last write. So a new table proves every bookmark
  since which nothing was written, without reading anything back.
- [C1235] A bookmark conflicts if it may date from before a restore, lies before the last cut of
  a growth, or lies beyond the first batch of an open Kafka transaction. Its writer cannot have seen
  all that precedes the write.
- [C1236] A batch with a conflict is written without the messages of those calls, but with their
  verdicts, even if no message is left. So a verdict is given only when it is durable with its cause
  [C6], a replaced leader gives none, and a retry gets the same one from any leader [C4].
- [C1237] A bookmark of another partition, or one that is ahead of the log, is refused as invalid.
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate, chain
from operator import add, gt

from msgspec import Struct, msgpack, structs

from woodpecker.streaming.core.backup.history import History, of_later_copy
from woodpecker.streaming.core.batch_meta import JudgedData
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import FOREIGN, ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import Admit
from woodpecker.streaming.core.write.condition_columns import (
    ALL_KEYS,
    MOST_CONDITIONS,
    MOST_KEYS,
    SHARED_MAX_BYTES,
    Conditions,
    Verdict,
    too_many_keys,
)
from woodpecker.streaming.core.write.recent_keys import (
    LEAST_KEYS,
    NEXT_SEQ,
    Digest,
    RecentKeys,
    end_at,
    message_before,
)

_VERDICTS = msgpack.Decoder(list[Verdict])


class Doubts(Struct, frozen=True, kw_only=True):
    """Which bookmarks conflict whatever their keys are.

    Attributes:
        below, above: those with an end below the first, or above the second.
        first_term: those with a lower term, which includes an unknown one after a restore.
    """

    below: int
    above: int
    first_term: int


def malformed(conditions: Conditions, count: int, size_bytes: int) -> Refusal | None:
    """Return a refusal unless these are valid conditions for a batch of ``count`` messages."""
    *columns, reads = structs.astuple(conditions)
    firsts, counts = conditions.firsts, conditions.counts
    if not 0 < len(firsts) <= MOST_CONDITIONS or len(set(map(len, columns))) > 1:
        text = f"a batch needs 1 to {MOST_CONDITIONS} conditions, in columns of equal length"
    elif count + len(reads) > MOST_KEYS:
        text = too_many_keys(count + len(reads))
    elif min(counts) < 1 or any(
        map(gt, chain([0], map(add, firsts, counts, strict=False)), [*firsts, count], strict=False)
    ):
        text = "each condition needs messages of its own in the batch, in ascending order"
    elif min(conditions.read_counts) < ALL_KEYS or not all(reads):
        text = "a key in reads is empty, or a number of them is negative"
    elif sum(conditions.read_counts) + conditions.read_counts.count(ALL_KEYS) != len(reads):
        text = "the numbers in read_counts do not add up to the keys in reads"
    elif min(*conditions.seqs, *conditions.indexes) < 0 or max(conditions.indexes) >= NEXT_SEQ:
        text = "the seq or index of a condition is out of range"
    elif counts[0] < count and size_bytes > SHARED_MAX_BYTES:
        # What is left of it is prepared again, in the same step as the verdicts.
        text = f"calls with conditions can share a batch of up to {SHARED_MAX_BYTES} bytes"
    else:
        return None
    return Refusal(kind=ErrorCode.INVALID, message=text)


def misplaced(fold: Fold, vcid: int, history: History, conditions: Conditions) -> Refusal | None:
    """Return a refusal if a bookmark cannot have come from this partition [C1237].

    It rests on what the fold lacks, so it needs a proof of ownership [C7].
    """
    channel, first_term = fold.vchannels[vcid], _first_term(history)
    vcids = {vcid, *history.originals_of(vcid)}
    origins = list(zip(conditions.vcids, conditions.created_ticks, strict=True))
    for origin in dict.fromkeys(origins):
        if origin[0] not in vcids or origin[1] not in (0, channel.tick):
            text = (
                f"unchanged_since does not belong to {channel.name!r}, which has these keys, but to "
                "another partition or channel, or to a deleted one with the same name. Nothing was "
                "written: give a bookmark of this channel, or a position of this partition"
            )
            at = origins.index(origin)
            return Refusal(kind=ErrorCode.INVALID, message=text, reason=FOREIGN, actual=at)
    # A client that does not know of a split gives the child's positions the parent's term [C212].
    term = max(conditions.terms)
    is_ahead = term > fold.term and (not fold.parent or of_later_copy(term, fold.term))
    if is_ahead or (
        max(conditions.seqs) >= fold.next_seq
        and any(
            own == vcid and term >= first_term and (seq, index) > (fold.next_seq, 0)
            for seq, index, term, own in _boundaries(conditions)
        )
    ):
        text = (
            f"unchanged_since is ahead of {channel.name!r}, so it comes from another store or a "
            "restored copy. Nothing was written: read again, and give the bookmark of what you read"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text)
    return None


def last_write(fold: Fold, vcid: int) -> int:
    """Return the end of a partition's last write, or 0 if the fold knows of none."""
    return end_at(*fold.write_ends.get(vcid, (0, 0)))


def new_table(fold: Fold, vcid: int, least: int = LEAST_KEYS, digest: Digest = hash) -> RecentKeys:
    """Return the table of a partition whose keys have not been followed so far [C1234]."""
    last = last_write(fold, vcid)
    floor = last or (end_at(fold.writes_from, 0) if fold.offsets[vcid].next else 0)
    return RecentKeys(floor, last, least=least, digest=digest)


def doubts_of(fold: Fold, vcid: int, history: History, table: RecentKeys) -> Doubts:
    """Return which bookmarks of a partition cannot be proven now [C1231, C1235]."""
    cuts, txns = fold.growths.of(vcid), fold.open_txns.get(vcid)
    return Doubts(
        below=max(table.floor, end_at(cuts[-1].seq, 1) if cuts else 0),
        above=end_at(txns[0].seq if txns else fold.next_seq, 0),
        first_term=_first_term(history),
    )


def judge_calls(
    fold: Fold, vcid: int, history: History, table: RecentKeys, conditions: Conditions,
    keys: Sequence[bytes],
) -> list[Verdict]:  # fmt: skip
    """Return the conflicts of an admitted batch that is not ``misplaced`` [C1230].

    It changes nothing, because the log may still refuse the batch.

    Args:
        table: has followed the fold.
        keys: that of each message, or b"" for one without a key.
    """
    doubts, verdicts = doubts_of(fold, vcid, history, table), list[Verdict]()
    accepted = RecentKeys()  # the earlier messages of this batch
    seq, at = fold.next_seq, 0
    for number, (first, count, read, (since_seq, index, term, origin)) in enumerate(
        zip(
            conditions.firsts,
            conditions.counts,
            _reads(conditions),
            _boundaries(conditions),
            strict=True,
        )
    ):
        if first > at:
            accepted.add(keys[at:first], seq)
            seq += first - at
        at, since = first + count, end_at(since_seq, index)
        covered = written = keys[first:at]
        if read:
            covered = [*written, *read]
        if origin != vcid or term < doubts.first_term:
            verdicts.append((number, -1, 0))
        elif (end := accepted.last_of(covered) or table.last_of(covered)) > since:
            verdicts.append((number, *message_before(end)))
        elif not doubts.below <= since <= doubts.above:
            verdicts.append((number, -1, 0))
        else:
            accepted.add(written, seq)
            seq += count
    return verdicts


def kept_messages(conditions: Conditions, verdicts: Sequence[Verdict], count: int) -> list[int]:
    """Return the indexes of the messages that are written in spite of these conflicts."""
    kept, at = list[int](), 0
    for number, _, _ in verdicts:
        kept += range(at, conditions.firsts[number])
        at = conditions.firsts[number] + conditions.counts[number]
    return [*kept, *range(at, count)]


def keys_of_call(conditions: Conditions, number: int, keys: Sequence[bytes]) -> list[bytes]:
    """Return the keys that one call covers. An empty one stands for all."""
    first = conditions.firsts[number]
    return [*keys[first : first + conditions.counts[number]], *_reads(conditions)[number]]


def with_verdicts(
    admit: Admit, verdicts: Sequence[Verdict], *, count: int, size_bytes: int, type_: str
) -> Admit:
    """Return what is written of a batch with conflicts, of which ``count`` messages are left."""
    fields = structs.asdict(admit.data)
    fields.update(size_bytes=size_bytes, type=type_, hollow=not count)
    data = JudgedData(**fields, conflicts=msgpack.encode(verdicts))
    # Without messages it belongs to no channel, so no reader ever looks at it [C1236].
    return Admit(data=data, vcid=admit.vcid if count else 0, count=max(count, 1))


def verdicts_in(stored: bytes) -> list[Verdict]:
    """Return the verdicts that ``with_verdicts`` has stored."""
    return _VERDICTS.decode(stored)


def _first_term(history: History) -> int:
    return max((fork.next_term for fork in history.forks), default=0)


def _boundaries(conditions: Conditions) -> Iterator[tuple[int, int, int, int]]:
    columns = conditions.seqs, conditions.indexes, conditions.terms, conditions.vcids
    return zip(*columns, strict=True)


def _reads(conditions: Conditions) -> list[Sequence[bytes]]:
    """Return the keys that each call has read. For all of them, that is one empty key."""
    counts, reads = conditions.read_counts, conditions.reads
    if not any(counts):
        return [()] * len(counts)
    ends = accumulate(max(count, 0) for count in counts)
    return [
        (b"",) if count == ALL_KEYS else reads[end - count : end]
        for count, end in zip(counts, ends, strict=True)
    ]
