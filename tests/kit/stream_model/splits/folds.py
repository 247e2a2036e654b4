"""Real folds as values. A state holds a log as its checkpoint, which is cheap to hash."""

from collections.abc import Callable
from functools import cache

from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core.batch_meta import Body, Create, Term
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import Split
from woodpecker.streaming.core.splits.needs import needs_of
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.write.admission import meta_of

ROOT = "p0"
VCIDS = (1, 2, 3)
TERM = Term(incarnation="i", features=LEVEL)
TICK_LIMIT = 1_000

Cutter = Callable[[Fold, Cession], Fold]


@cache
def fold_of(log: bytes) -> Fold:
    """Return a log's fold, which is shared and must not be changed."""
    return decode_checkpoint(log)


@cache
def written(log: bytes, body: Body, vcid: int = 0, term: int = 0) -> bytes:
    """Return the log after one more record, whose tick is its seq."""
    fold = fold_of(log).copy()
    fold.apply(meta_of(fold, body, tick=fold.next_seq, limit=TICK_LIMIT, vcid=vcid, term=term))
    return encode_checkpoint(fold)


def with_channels() -> bytes:
    """Return a log in its first term that has three empty channels."""
    log = written(encode_checkpoint(Fold()), TERM, term=1)
    for vcid in VCIDS:
        log = written(log, Create(name=f"c{vcid}"), vcid)
    return log


@cache
def split_off(log: bytes, cession: Cession, cut: Cutter) -> tuple[Split, bytes]:
    """Return the split at the end of a log, and the child's log."""
    child = cut(fold_of(log), cession)
    split = Split(
        cession=cession,
        seq=child.next_seq,
        low=needs_of(child, child.next_seq).low,
        tick=child.last_tick,
        term=child.term,
        log_id="",
        node="",
    )
    return split, encode_checkpoint(child)
