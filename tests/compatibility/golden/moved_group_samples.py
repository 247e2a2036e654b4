"""A fold of feature level 6 with a group that has moved here, and still has two copied offsets."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.write.admission import meta_of


def folded() -> Fold:
    def offsets(*vcids: int) -> tuple[tuple[int, Committed], ...]:
        return tuple(
            (vcid, Committed(offset=vcid * 10, leader_epoch=-1, metadata="")) for vcid in vcids
        )

    fold = Fold()
    history: list[kinds.Body] = [
        kinds.Term(incarnation="i", features=6),
        kinds.MirroredCommit(group="billing", offsets=offsets(1, 2)),
        kinds.Commit(group="billing", offsets=offsets(1)),
        kinds.MirroredCommit(group="billing", offsets=offsets(3)),
    ]
    for tick, body in enumerate(history):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=0))
    assert fold.groups["billing"].copied == (2, 3)
    return fold
