"""The records of work queues, and a checkpoint of format 4."""

from tests.compatibility.golden import share_samples

from woodpecker.streaming.core.batch_meta import Create, StreamColumn, Term
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.records import (
    ConfigureQueue,
    DeleteQueue,
    QueueProgress,
    QueueSettings,
    Rejection,
    Return,
    StartQueue,
)
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.core.write.admission import meta_of

SETTINGS = QueueSettings(
    ack_wait_ms=5_000,
    max_deliveries=5,
    dead_letters="failed",
    is_ordered=True,
    where=Where(type="png", key=b"k", properties=((b"a", b"b"),)),
    is_committed=False,
    holds=False,
)
BODIES = [
    StartQueue(channel=7, name="resize", settings=QueueSettings(), first=3),
    ConfigureQueue(channel=7, name="resize", settings=SETTINGS),
    QueueProgress(
        channel=7,
        name="resize",
        generation=11,
        finished=((3, 5), (9, 12)),
        returned=((5, 7, Return(2, 1_700_000_000_000, suspicion=True)),),
        rejected=((7, 8, Rejection(1, "no image")),),
        dead=((20, 21),),
    ),
    DeleteQueue(channel=7, name="resize"),
]
COLUMNS = [StreamColumn(term=2, limit=90, low=5, body=body) for body in BODIES]


def _folded():
    """Return a fold with a row in each table of level 4, and every field of a queue in use."""
    fold = Fold()
    story = [
        (0, Term(incarnation="00ff", features=4)),
        (7, Create(name="images")),
        *((0, body) for body in (*BODIES[:3], *share_samples.BODIES)),
    ]
    # The queue is created at tick 11, which is the generation of its progress.
    for tick, (vcid, body) in enumerate(story, 9):
        fold.apply(meta_of(fold, body, tick=tick, limit=999, term=5, vcid=vcid))
    assert fold.queues[7, "resize"].rejected
    return fold


FOLD = _folded()
