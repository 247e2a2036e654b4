"""Checks the objects of pchannels against the checksums that the service has stored for them [C244]."""

from __future__ import annotations

from collections import defaultdict
from functools import partial

from woodpecker.client.large_objects import LARGE_BYTES, Check, Checks
from woodpecker.streaming.codec.forks import decode_fork
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.node.archive.checked_blocks import Kept, checking_slice, kept_in
from woodpecker.streaming.node.upkeep import forks


class ObjectChecks:
    """Knows the slices in each object of the archives. A child's slices may be in its ancestors'.

    Checkpoints are not checked here, because a copy only lists those whose digest is right. A
    damaged part of the offset index is noticed when it is read, and only makes that slower.
    """

    def __init__(self) -> None:
        # By pchannel and by the name of the object. A later fold's row replaces an earlier one's.
        self._slices = defaultdict[str, dict[str, list[tuple[str, Kept, Slice]]]](dict)

    def add(self, pchannel: str, fold: Fold) -> None:
        """Note the slices that a log lists."""
        for vcid, archive in fold.archives.items():
            if not archive.slices:
                continue
            channel, kept = fold.vchannels[vcid].name, kept_in(fold, vcid)
            for one in archive.slices:
                stored = fold.archive_objects[one.token]
                objects = self._slices[stored.stored_in or pchannel]
                objects.setdefault(name_of(stored), []).append((channel, kept, one))

    def of(self, pchannel: str, name: str) -> Checks:
        """Return the checks for an object of a pchannel's log."""
        where = f"log {log_of(pchannel)!r} object {name}"
        if name.startswith(forks.PREFIX):
            return {0: partial(_checking_fork, where)}
        return {
            one.at: partial(checking_slice, one, kept, f"channel {channel!r} is damaged in {where}")
            for channel, kept, one in self._slices[pchannel].get(name, ())
        }


def _checking_fork(where: str) -> Check:
    decode_fork((yield LARGE_BYTES), where=where)
