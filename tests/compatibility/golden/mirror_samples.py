"""The records that store mirrors, and what feature level 6 adds for reverting a promotion."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.write.admission import meta_of

_OFFSETS = ((20, Committed(offset=5_000_000_001, metadata="m", leader_epoch=-1)),)

# Each record with its vcid and its first offset.
HISTORY: list[tuple[kinds.Body, int, int]] = [
    (kinds.CreateMirror(name="copied", retention_age_s=60), 20, -1),
    (kinds.Gap(count=5_000_000_000, leader_epoch=3), 20, 0),
    (kinds.MirroredRecords(count=4, size_bytes=90, newest_ms=7, leader_epoch=4), 20, 5_000_000_000),
    (kinds.MirroredCommit(group="billing", offsets=_OFFSETS, subscribes=True), 0, -1),
    (kinds.MirrorComplete(complete_ms=1_700_000_000_000), 20, -1),
    (kinds.CreateMirror(name="promoted"), 21, -1),
    (kinds.Promote(), 21, -1),
]
COLUMNS = [
    kinds.StreamColumn(term=2, limit=90, low=5, body=body, vcid=vcid, offset=offset)
    for body, vcid, offset in HISTORY
]
REVERT_COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=kinds.Revert(), vcid=21)]
# A first copy that has begun, the lowest mark, the mark for holes below 5,000,000,004, the highest
# mark, and the earliest time.
HEALTH_COLUMNS = [
    kinds.StreamColumn(term=2, limit=90, low=5, body=kinds.MirrorComplete(complete_ms=one), vcid=20)
    for one in (1, 2, 5_000_000_006, 999_999_999_999, 1_000_000_000_000)
]


def folded() -> Fold:
    """Return the fold of a log with one promoted partition, and one that is a mirror again."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=6), 0),
        *((body, vcid) for body, vcid, _ in HISTORY),
        (kinds.Promote(), 20),
        (kinds.Revert(), 21),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
