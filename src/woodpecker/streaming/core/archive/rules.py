"""The rules of the archive: what it needs from the log, and which changes to it are admitted.

- [C50] A slice holds what consumers are given, with offsets and positions unchanged. A native
  transaction is stored whole, at its commit.
- [C51] For a channel with uncopied messages the fold holds the ``low`` from which the log yields them
  whole. The end of the archive is not enough, because a native transaction may straddle it.
- [C52] An object is written and proven [C920] before a record names it. An extension is admitted only
  if the archive still ends where the round began. A replacement is admitted only if its slices are
  all still listed and the policy has not changed.
- [C53] A record raises a channel's start before anything is dropped or skipped for age or size.
- [C54] An object's name carries the tick at which its writer became leader, and only that leader may
  add it to the fold.

Readers may follow records that are sequenced but not yet acknowledged. Their objects exist and hold
only acknowledged messages. Reporting a new start [C121], trimming the log and deleting objects must
wait for more.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from woodpecker.streaming.core.archive.kept import size_of
from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    ChangeArchives,
    Extension,
    LinkArchives,
    Policy,
    Replacement,
)
from woodpecker.streaming.core.features import ARCHIVE
from woodpecker.streaming.core.fold import Fold

PREFIX = "archive/"
# One change may add and replace this many slices, so that it fits into the column of a batch.
MOST_SLICES = 256
# The fold forgets aborted transactions when the archive passes them, so more than these need one.
MOST_ABORTS = 50_000
# A slice with its object takes at most 195 bytes of a column, which has room for 64 KiB.
_SLICES_A_RECORD = 330
_NAME = re.compile(re.escape(PREFIX) + r"([0-9]{20})-([0-9a-f]{16})")

Change = Extension | Replacement


def name_of(stored: ArchiveObject) -> str:
    """Return the name of an object among the objects of its log [C54]."""
    return f"{PREFIX}{stored.leader_tick:020d}-{stored.token:016x}"


def parse_name(name: str) -> tuple[int, int] | None:
    """Return the leader's tick and the token in a name, or None if it is not of the archive."""
    found = _NAME.fullmatch(name)
    return None if found is None else (int(found[1]), int(found[2], 16))


def is_archived(fold: Fold) -> bool:
    """Return whether all of a log's messages are copied into archives.

    A log that has only ever had one channel is read and trimmed in place, unless its policy needs
    slices or it has too many aborted transactions. Once that copying has begun, the answer stays
    true, also for both sides of a split.
    """
    if fold.features < ARCHIVE:
        return False
    if len(fold.vchannels) > 1 or fold.deleted or fold.parent or fold.ceded:
        return True
    if fold.archives.follow_log or len(fold.aborted_txns) > MOST_ABORTS:
        return True
    return any(
        policy.compact or policy.retention_bytes is not None for policy in fold.policies.values()
    )


def has_archive(fold: Fold) -> bool:
    """Return whether a log may have slices, if only those of a trimmed segment."""
    return bool(fold.archives) or is_archived(fold)


def may_have_objects(fold: Fold) -> bool:
    """Return whether a round may have written objects, even if none was ever recorded."""
    return has_archive(fold) or any(vchannel.trim_before for vchannel in fold.vchannels.values())


def log_low(fold: Fold, vcid: int) -> int:
    """Return the seq from which the log yields what follows a channel's archive [C51].

    The channel delivers nothing between the end of its archive and this seq, so a reader skips that
    range. The result may lie beyond what is acknowledged, and below the end of the archive.
    """
    return fold.uncopied.get(vcid, fold.low)


def needed_from(fold: Fold) -> int:
    """Return the seq from which the log holds messages that are in no archive [C51]."""
    return min(fold.uncopied.values(), default=fold.low)


def uncopied_bytes(fold: Fold) -> int:
    """Return about how large the messages are that are in no archive."""
    return sum(size_of(fold.kept.get(vcid, ())) for vcid in fold.uncopied)


def may_extend(fold: Fold, change: Extension) -> bool:
    """Return whether a round's result for one channel may be recorded [C52]."""
    return (
        change.vcid in fold.vchannels
        and fold.archives.of(change.vcid).end_seq == change.from_seq <= change.end_seq
    )


def may_replace(fold: Fold, change: Replacement, policy: Policy) -> bool:
    """Return whether slices that were read under ``policy`` may be replaced [C52]."""
    archive = fold.archives.get(change.vcid)
    return (
        archive is not None
        and fold.policies.of(change.vcid) == policy
        and archive.find(change.old, change.slices) is not None
    )


def records_of(
    changes: Iterable[Change], objects: Mapping[int, ArchiveObject]
) -> Iterator[ChangeArchives]:
    """Pack changes into as few records as the size of a column allows.

    Args:
        objects: the new objects by token. Each record describes those that its slices name.
    """
    packed: list[Change] = []
    used = 0
    for change in changes:
        size = 1 + len(change.slices) + sum(len(slice_.files) for slice_ in change.slices)
        if isinstance(change, Replacement):
            size += len(change.old) // 8 + 1
        if packed and used + size > _SLICES_A_RECORD:
            yield _record(packed, objects)
            packed, used = [], 0
        packed.append(change)
        used += size
    if packed:
        yield _record(packed, objects)


def _record(changes: list[Change], objects: Mapping[int, ArchiveObject]) -> ChangeArchives:
    slices = [slice_ for change in changes for slice_ in change.slices]
    named = {token for slice_ in slices for token, _ in slice_.uses}
    kind = LinkArchives if any(slice_.links for slice_ in slices) else ChangeArchives
    return kind(
        objects=tuple(stored for token, stored in objects.items() if token in named),
        extensions=tuple(change for change in changes if isinstance(change, Extension)),
        replacements=tuple(change for change in changes if isinstance(change, Replacement)),
    )
