"""Checks the objects of pchannels against the checksums that the service has stored for them [C244]."""

from __future__ import annotations

from collections import defaultdict
from functools import partial

from woodpecker.client.export_output import Checks
from woodpecker.codec.block import Buffer
from woodpecker.streaming.codec.forks import decode_fork
from woodpecker.streaming.codec.slices import check_slice
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.node.upkeep import forks


class ObjectChecks:
    """Knows the slices in each object of the archives. A child's slices may be in its ancestors'.

    Checkpoints are not checked here, because a copy only lists those whose digest is right. A
    damaged part of the offset index is noticed when it is read, and only makes that slower.
    """

    def __init__(self) -> None:
        self._slices = defaultdict[tuple[str, str], dict[int, tuple[str, Slice]]](dict)

    def add(self, pchannel: str, fold: Fold) -> None:
        """Note the slices that a log lists."""
        for vcid, archive in fold.archives.items():
            for one in archive.slices:
                stored = fold.archive_objects[one.token]
                key = stored.stored_in or pchannel, name_of(stored)
                self._slices[key][one.at] = fold.vchannels[vcid].name, one

    def of(self, pchannel: str, name: str) -> Checks:
        """Return the checks for an object of a pchannel's log."""
        where = f"log {log_of(pchannel)!r} object {name}"
        if name.startswith(forks.PREFIX):
            return {0: partial(decode_fork, where=where)}
        return {
            at: partial(_check, one, f"channel {channel!r} is damaged in {where}")
            for at, (channel, one) in self._slices.get((pchannel, name), {}).items()
        }


def _check(one: Slice, where: str, data: Buffer) -> None:
    check_slice(memoryview(data)[one.at : one.at + one.size_bytes], one, where=where)
