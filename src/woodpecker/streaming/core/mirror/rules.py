"""The rules of a mirrored partition, which holds a copy of another cluster's at the same offsets.

As in ``admission.py``, each decision rests on the fold with all sequenced records applied.

- [C190] From its first record until its promotion, only copiers add offsets to such a partition.
  ``admission.write_refusal`` stops all other writers, and transactions write no markers there.
- [C191] Each copied batch and gap names the offset at which it begins, and is written only if the
  partition ends there. Retries and second copiers then double nothing, and a lost request cannot
  be mistaken for a gap.
- [C192] Promotion names the end that it expects, and no copier may append after it.
- [C193] A copier commits or removes a group's offset only in place of the one that it saw before
  it asked the source.
- [C270] A copier commits an offset only where the group has none or a copied one, so services that
  share a group id can move one by one.
- [C271] A copier removes an offset only while nobody else has used the group here. A consumer that
  has moved may depend on a copied offset for as long as its partition is idle.
- [C194] Age and size remove nothing before promotion (``expiry.limits_of``), and neither do users
  (``admission.trim_refusal``), because a consumer that moves here may need all that the source keeps.
- [C1400] What the source removed before it was copied counts as removed here. A reader that needs
  those messages is refused, as it would be in the source.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from woodpecker.streaming.core.batch_meta import ExactCut, Gap, MirroredRecords, Promote
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed, Group, changes
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.write.admission import absent

OFFSET_LIMIT = 1 << 61  # retention uses higher numbers to say that nothing is held


class Copied(NamedTuple):
    """A record that a copier asks for, with its first offset and the bytes of its batch."""

    offset: int
    body: MirroredRecords | Gap
    payload: bytes = b""


def with_gaps(batches: Iterable[Copied], first: int, end: int, leader_epoch: int) -> list[Copied]:
    """Return the records that fill a range of offsets. ``leader_epoch`` is that of its end.

    Raises: Refused (INVALID): the batches overlap, or do not lie within the range.
    """
    if not 0 <= first <= end < OFFSET_LIMIT:
        raise _invalid(f"offsets {first} to {end} are not a valid range")
    found, offset = [], first
    for batch in batches:
        if not offset <= batch.offset <= end - batch.body.count:
            raise _invalid(f"the batch at offset {batch.offset} is not within {offset} to {end}")
        if offset < batch.offset:
            gap = Gap(count=batch.offset - offset, leader_epoch=batch.body.leader_epoch)
            found.append(Copied(offset, gap))
        found.append(batch)
        offset = batch.offset + batch.body.count
    if offset < end:
        found.append(Copied(offset, Gap(count=end - offset, leader_epoch=leader_epoch)))
    return found


def cut_after_skip(fold: Fold, vcid: int, start: int) -> ExactCut:
    """Return the record that follows a gap which has skipped to the source's start [C1400].

    The skipped messages have no position here, so the cut itself stands for them.
    """
    end, offset = fold.next_seq + 1, min(start, fold.offsets[vcid].next)
    return ExactCut(before=end, offset=offset, removed_end=(end, 0))


def began_late(fold: Fold, vcid: int) -> bool:
    """Return whether a copy lacks the first offsets, for which versions up to 0.7.0 wrote no cut."""
    return (vcid in fold.mirrors or vcid in fold.promotions) and fold.offsets[vcid].start > 0


def copy_refusal(fold: Fold, vcid: int, offset: int) -> Refusal | None:
    """Return why a copier may not append at ``offset`` now, or None if it may [C191, C192]."""
    if vcid not in fold.vchannels:
        return absent(fold, vcid)
    name = fold.vchannels[vcid].name
    if vcid not in fold.mirrors:
        state = "was promoted" if vcid in fold.promotions else "is not a mirror"
        return Refusal(kind=ErrorCode.FENCED, message=f"channel {name!r} {state}: stop copying it")
    end = fold.offsets[vcid].next
    if offset != end:
        text = f"the mirror {name!r} ends at offset {end}, but {offset} was expected"
        return Refusal(kind=ErrorCode.CONDITION, message=text, actual=end)
    return None


def judge_promotion(fold: Fold, vcid: int, end: int | None) -> Promote | Refusal | None:
    """Return the record to write, or None if the partition is writable already [C192].

    Args:
        end: where the partition must end, or None to promote it in any case.
    """
    if vcid not in fold.mirrors:
        return None if vcid in fold.vchannels else absent(fold, vcid)
    return Promote() if end is None else copy_refusal(fold, vcid, end) or Promote()


def has_moved(fold: Fold, group: str) -> bool:
    """Return whether anybody but a copier has used a group here."""
    if group in fold.pending_offsets or group in fold.share_groups:
        return True
    return group in fold.groups and not fold.mirrored_groups.is_copy(group, fold.groups)


def is_followed(fold: Fold, group: str) -> bool:
    """Return whether copiers may commit for a group where it has no offset of its own [C270]."""
    return group not in fold.share_groups


def copies_of(fold: Fold, group: str) -> set[int]:
    """Return the vcids in which a group's offset is known to be a copier's [C270]."""
    if fold.mirrored_groups.is_copy(group, fold.groups):
        return {vcid for vcid, _ in fold.groups[group].offsets}
    return set(fold.groups[group].copied if group in fold.groups else ())


def offsets_to_remove(fold: Fold, group: str, seen: Mapping[int, int]) -> tuple[int, ...]:
    """Return those of the vcids in ``seen`` whose offsets a copier may remove [C193, C271]."""
    if has_moved(fold, group):
        return ()
    known = fold.groups.get(group, Group()).offsets
    return tuple(vcid for vcid, committed in known if seen.get(vcid) == committed.offset)


def offsets_to_copy(
    fold: Fold,
    group: str,
    offsets: Mapping[int, Committed],
    seen: Mapping[int, int],
    tick: int,
    *,
    subscribes: bool = False,
) -> tuple[tuple[int, Committed], ...]:
    """Return those of a copier's offsets that must be written [C193, C270].

    Args:
        seen: by vcid, the group's offset here before the copier asked the source, or -1.
        subscribes: whether the record will say so. If that is news, unchanged offsets count too.
    """
    if not is_followed(fold, group):
        return ()
    before = fold.groups.get(group)
    known = {vcid: offset.offset for vcid, offset in (before or Group()).offsets}
    own = known.keys() - copies_of(fold, group)
    own.update(offset.vcid for offset in fold.pending_offsets.get(group, ()))
    current = {
        vcid: offset
        for vcid, offset in offsets.items()
        if vcid not in own and known.get(vcid, -1) == seen[vcid]
    }
    gains_type = subscribes and before is not None and before.generation is None
    return changes(None if gains_type else before, current, tick)


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
