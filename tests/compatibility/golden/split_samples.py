"""The records of feature level 5 that store splits."""

from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    ChangeArchives,
    Extension,
    Slice,
)
from woodpecker.streaming.core.batch_meta import Body, Create, Records, StreamColumn, Term
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import Attempt, LayoutRecord, Split
from woodpecker.streaming.core.splits.records import Cede, SharedBytes
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.write.admission import meta_of

_CHILD = Cession(parent="p0", child="p5000", below=4, slots=(2, 3, 250))
_GRANDCHILD = Cession(parent="p5000", child="p5002", below=4, slots=(3,))
_BODIES: list[Body] = [Cede(cession=_GRANDCHILD), SharedBytes(others=((77, 100),))]

COLUMNS = [StreamColumn(term=2, limit=90, low=5, body=body) for body in _BODIES]
LAYOUT = LayoutRecord(
    splits=(Split(cession=_CHILD, seq=8, low=6, tick=7, term=1, log_id="a" * 32, node="n2"),),
    attempts=(Attempt(parent="p5000", token="c", children=("p5002",)),),
    cancelled=(Attempt(parent="p0", token="b", children=("p5001",)),),
    next_child=5003,
)


def _write(fold: Fold, body: Body, vcid: int = 0) -> None:
    fold.apply(meta_of(fold, body, tick=fold.next_seq, limit=90, vcid=vcid))


def folded() -> Fold:
    """Return the fold of a log that shares an archive object with its parent and its child."""
    fold, extensions = Fold(), []
    _write(fold, Term(incarnation="i", features=5))
    for vcid in (1, 2, 3):
        _write(fold, Create(name=f"c{vcid}"), vcid)
        seq = fold.next_seq
        _write(fold, Records(count=1, size_bytes=70, newest_ms=1), vcid)
        one = Slice(77, 100 * (vcid - 1), 100, 20, 9, 0, 1, seq, seq + 1, seq, seq, 1, 1, 70)
        extensions.append(Extension(vcid, 0, 7, 1, 7, (one,)))
    objects = (ArchiveObject(77, 0, 0, 300),)
    _write(fold, ChangeArchives(objects=objects, extensions=tuple(extensions)))
    child = child_fold(fold, _CHILD)
    for body in _BODIES:
        _write(child, body)
    return child
