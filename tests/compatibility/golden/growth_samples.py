"""What feature level 11 stores of added partitions."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.write.admission import meta_of

COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=kinds.Grow(count=6), vcid=7)]
GROWING = VchannelRecord(
    name="orders",
    vcid=7,
    pchannel="p0",
    state=Life.ACTIVE,
    partitions=4,
    covered=4,
    first_partitions=2,
    growing_to=6,
)


def folded() -> Fold:
    """Return the fold of a log whose partition has two cuts, with three messages between them."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=11), 0),
        (kinds.Create(name="orders"), 7),
        (kinds.Grow(count=4), 7),
        (kinds.Records(count=3, size_bytes=90, newest_ms=1), 7),
        (kinds.Grow(count=6), 7),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    # Format 7 does not say where partitions were last written.
    fold.writes_from = -1
    fold.write_ends.clear()
    return fold
