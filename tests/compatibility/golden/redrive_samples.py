"""What feature level 12 stores of a redrive."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.records import QueueSettings, ReopenJobs, StartQueue
from woodpecker.streaming.core.write.admission import meta_of

RECORD = ReopenJobs(channel=7, name="billing", behind=12, jobs=((3, None), (5, (1 << 64) - 1)))
COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=RECORD)]


def folded() -> Fold:
    """Return the fold of a log in which an ordered queue has two redriven jobs."""
    fold, settings = Fold(), QueueSettings(is_ordered=True)
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        (kinds.Create(name="orders"), 7),
        (StartQueue(channel=7, name="billing", settings=settings, first=9), 0),
        (RECORD, 0),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
