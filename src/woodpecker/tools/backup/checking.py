"""Checks the objects of pchannels against the checksums that the service has stored for them [C244].

An object of the archive holds the slices of many channels, and only a fold knows where each begins
and what its checksum is. So the folds are added first, and an object is then checked slice by slice
as its bytes pass, which also lets an error name the damaged channel. A linked file is a sealed
segment, whose blocks have checksums of their own.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from woodpecker.log.integrity.large_objects import LARGE_BYTES, Check, Checks
from woodpecker.log.integrity.passing_blocks import checking_blocks
from woodpecker.streaming.codec.forks import decode_fork
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.node.archive.checked_blocks import (
    MOST_NAMED,
    Kept,
    checking_stored,
    kept_in,
)
from woodpecker.streaming.node.upkeep import forks


class _ListedSlice(NamedTuple):
    """A slice, with the part of it that its channel still needs. Damage elsewhere loses nothing."""

    channel: str
    kept: Kept
    of: Slice


class ObjectChecks:
    """Knows the slices in each object of the archives. A child's slices may be in its ancestors'.

    Checkpoints are not checked here, because a copy only lists those whose digest is right. A
    damaged part of the offset index is noticed when it is read, and only makes that slower.
    """

    def __init__(self) -> None:
        # By the pchannel that stores the object, and then by the object's name.
        self._slices = defaultdict[str, dict[str, list[_ListedSlice]]](dict)
        self._linked: set[str] = set()  # the names of linked files

    def add(self, pchannel: str, fold: Fold) -> None:
        """Note the slices that a log lists."""
        for vcid, archive in fold.archives.items():
            if not archive.slices:
                continue
            channel, kept = fold.vchannels[vcid].name, kept_in(fold, vcid)
            for slice_ in archive.slices:
                listed = _ListedSlice(channel, kept, slice_)
                for token, _ in slice_.uses:
                    stored = fold.archive_objects[token]
                    objects = self._slices[stored.stored_in or pchannel]
                    objects.setdefault(name_of(stored), []).append(listed)
                    if stored.is_linked:
                        self._linked.add(name_of(stored))

    def of(self, pchannel: str, name: str) -> Checks:
        """Return the checks for an object of a pchannel's log."""
        where = f"log {log_of(pchannel)!r} object {name}"
        if name.startswith(forks.PREFIX):
            return {0: partial(_checking_fork, where)}
        if name in self._linked and (users := self._slices[pchannel].get(name)):
            return {0: partial(_checking_linked, users, where)}
        # If several folds list a slice, the key leaves only the check of the one added last.
        return {
            slice_.at: partial(
                checking_stored, slice_, kept, f"channel {channel!r} is damaged in {where}"
            )
            for channel, kept, slice_ in self._slices[pchannel].get(name, ())
        }


def _checking_linked(users: Sequence[_ListedSlice], where: str) -> Check:
    def is_needed(base_seq: int, end_seq: int) -> bool:
        return any(
            max(slice_.first_seq, kept.seq) < end_seq and base_seq < slice_.end_seq
            for _, kept, slice_ in users
        )

    names = sorted({user.channel for user in users})
    named = ", ".join(map(repr, names[:MOST_NAMED])) + (", ..." if names[MOST_NAMED:] else "")
    # The channels share the file's blocks, and most of them are probably whole.
    advice = " (`woodpecker channel verify` tells which of them are)" if names[1:] else ""
    return checking_blocks(is_needed, f"channel {named} may be damaged in {where}{advice}")


def _checking_fork(where: str) -> Check:
    """Ask for the whole object, which is small. Decoding it raises Corrupt if it is damaged."""
    decode_fork((yield LARGE_BYTES), where=where)
