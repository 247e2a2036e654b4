"""A root, its child and its grandchild, which share the root's log and one archive object.

Each of three channels has a slice in that object, and a later message that is only in the log. A
channel gives up both when it is deleted. Splits are atomic here, as ``handover.py`` shows them to be.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import NamedTuple

from tests.kit.stream_model.splits.folds import (
    ROOT,
    VCIDS,
    Cutter,
    fold_of,
    split_off,
    with_channels,
    written,
)

from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    ChangeArchives,
    Extension,
    Slice,
)
from woodpecker.streaming.core.archive.rules import needed_from
from woodpecker.streaming.core.batch_meta import Delete, Records
from woodpecker.streaming.core.splits import needs
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.needs import Needs
from woodpecker.streaming.core.splits.records import Cede
from woodpecker.streaming.core.splits.slots import Cession

CHILD, GRANDCHILD = "p5000", "p5001"
CESSIONS = (
    Cession(parent=ROOT, child=CHILD, below=4, slots=(2, 3)),
    Cession(parent=CHILD, child=GRANDCHILD, below=4, slots=(3,)),
)
OBJECT = ArchiveObject(token=9, leader_tick=0, storage=0, size_bytes=len(VCIDS))


@cache
def _first_log() -> bytes:
    log, message = with_channels(), Records(count=1, size_bytes=1, newest_ms=0)
    extensions = []
    for at, vcid in enumerate(VCIDS):
        seq = fold_of(log).next_seq
        log = written(log, message, vcid)
        one = Slice(OBJECT.token, at, 1, 0, 0, 0, 1, seq, seq + 1, seq, seq, 0, 1, 1)
        extensions.append(Extension(vcid, 0, seq + 1, 1, seq + 1, (one,)))
    log = written(log, ChangeArchives(objects=(OBJECT,), extensions=tuple(extensions)))
    for vcid in VCIDS:
        log = written(log, message, vcid)
    return log


class Log(NamedTuple):
    """A log as it is now, as it is after a lost buffer, and as its newest report describes it."""

    name: str
    now: bytes
    safe: bytes
    first_seq: int = 0
    reported: bytes = b""


class Family(NamedTuple):
    """The logs in the order of their creation, and what is left in the root's storage."""

    logs: tuple[Log, ...]
    splits: tuple[Split, ...] = ()
    has_object: bool = True
    trimmed_to: int = 0

    @classmethod
    def unsplit(cls) -> Family:
        return cls((Log(ROOT, _first_log(), _first_log()),))

    @property
    def is_freed(self) -> bool:
        return not self.has_object and self.trimmed_to == fold_of(_first_log()).next_seq

    def with_log(self, log: Log) -> Family:
        return self._replace(logs=tuple(log if one.name == log.name else one for one in self.logs))

    def split(self, cut: Cutter = child_fold) -> Family:
        """Split the youngest log. Its ``Cede`` counts as safe, since a lost one is written again."""
        parent, cession = self.logs[-1], CESSIONS[len(self.splits)]
        split, child = split_off(parent.now, cession, cut)
        rest = written(parent.now, Cede(cession=cession))
        sides = parent._replace(now=rest, safe=rest), Log(cession.child, child, child, split.seq)
        return self._replace(logs=(*self.logs[:-1], *sides), splits=(*self.splits, split))

    def deletions(self, vcids: Sequence[int]) -> Iterator[tuple[str, Log]]:
        """Yield each log after it has deleted the first of these channels that it holds."""
        for log in self.logs:
            for vcid in [one for one in vcids if one in fold_of(log.now).vchannels][:1]:
                after = log._replace(now=written(log.now, Delete(), vcid))
                yield f"{log.name} deletes channel {vcid}", after

    def trimmed(self, layout: LayoutRecord, reports: Mapping[str, Needs]) -> Family:
        """Return the family after the root has trimmed its log as far as it believes it may."""
        point = min(needed_from(fold_of(self.logs[0].safe)), fold_of(_first_log()).next_seq)
        if (limit := needs.trim_limit(layout, ROOT, reports)) is not None:
            point = min(point, limit)
        return self._replace(trimmed_to=max(self.trimmed_to, point))

    def swept(self, layout: LayoutRecord, reports: Mapping[str, Needs]) -> Family:
        """Return the family after the root has deleted the object, if it believes it may."""
        is_own = OBJECT.token in fold_of(self.logs[0].safe).archive_objects
        if is_own or needs.is_needed(layout, ROOT, reports, OBJECT.token, OBJECT.leader_tick):
            return self
        return self._replace(has_object=False)

    def loss(self) -> str | None:
        """Say what a log needs and the root no longer stores, or return None."""
        for log in self.logs:
            fold = fold_of(log.now)
            if not self.has_object and any(one.slices for one in fold.archives.values()):
                return f"{log.name} has a slice in a deleted object"
            if needed_from(fold) < self.trimmed_to:
                return f"{log.name} has a message in the trimmed part of the root's log"
        return None


def reports_of(logs: Sequence[Log]) -> dict[str, Needs]:
    """Return the reports that these logs have published."""
    return {one.name: _needs(one.reported, one.first_seq) for one in logs if one.reported}


@cache
def _needs(log: bytes, first_seq: int) -> Needs:
    return needs.needs_of(fold_of(log), first_seq)
