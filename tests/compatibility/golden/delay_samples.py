"""What feature level 12 stores of delayed jobs and of suspects."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.records import (
    QueueProgress,
    QueueSettings,
    Return,
    StartQueue,
)
from woodpecker.streaming.core.write.admission import meta_of

RECORD = QueueProgress(
    channel=7,
    name="billing",
    generation=2,
    finished=((5, 8),),
    returned=(
        (3, 5, Return(0, 1_700_000_060_000)),
        (8, 9, Return(2, 1_700_000_000_000)),
        (9, 13, Return(3, 0, (2, 2))),
    ),
)


def folded() -> Fold:
    """Return the fold of a log in which a queue has a timetable and suspects."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        (kinds.Create(name="orders"), 7),
        (StartQueue(channel=7, name="billing", settings=QueueSettings(), first=3), 0),
        (RECORD, 0),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    assert fold.queues[7, "billing"].delayed
    return fold
