"""What feature level 12 stores of a channel's idle time."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.idleness import Elapsed
from woodpecker.streaming.core.write.admission import Admit, data_meta, meta_of

RECORDS = [Elapsed(passed_ms=0, restarts=True), Elapsed(passed_ms=60_000)]
COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=body) for body in RECORDS]


def folded() -> Fold:
    """Return the fold of a log whose channel has been idle for a minute."""
    fold = Fold()
    fold.apply(meta_of(fold, kinds.Term(incarnation="i", features=12), tick=0, limit=90, vcid=0))
    fold.apply(meta_of(fold, kinds.Create(name="chat"), tick=1, limit=90, vcid=7))
    admit = Admit(data=kinds.Data(producer="p", epoch=0, sequence=0), vcid=7, count=1)
    fold.apply(data_meta(fold, admit, tick=2, limit=90))
    for tick, body in enumerate(RECORDS, 3):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=0))
    return fold
