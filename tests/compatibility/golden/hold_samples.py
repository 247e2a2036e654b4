"""What feature level 11 stores of the holds of replicas."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.core.write.admission import meta_of

RECORDS = [
    ChangeHold(channel=7, replica="search", is_whole=True, at=(2, 1)),
    ChangeHold(channel=7, replica="search", is_whole=False, at=(0, 0)),
    ChangeHold(channel=7, replica="audit", is_whole=True, at=None),
]
COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=body) for body in RECORDS]


def folded() -> Fold:
    """Return the fold of a log whose partition has two holds, and in which one was deleted."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=11), 0),
        (kinds.Create(name="orders"), 7),
        (kinds.Records(count=3, size_bytes=90, newest_ms=1), 7),
        *((body, 0) for body in RECORDS),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
