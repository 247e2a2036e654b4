"""What feature level 12 stores of a redrive."""

from msgspec import msgpack

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.copies import staging
from woodpecker.streaming.core.queues.records import (
    Content,
    Copy,
    QueueSettings,
    ReopenJobs,
    StartQueue,
)
from woodpecker.streaming.core.write.admission import meta_of

CONTENT = msgpack.encode(Content(payload=b"p", key=b"k", type="t", properties=((b"n", b"v"),)))
(STAGED,) = staging(7, "billing", [(3, 4, Copy(1_000, 8, 2, CONTENT))])
RECORD = ReopenJobs(
    channel=7, name="billing", behind=12, jobs=((3, None), (5, (1 << 64) - 1)), has_copies=True,
    letters=(-4, 6), stored=(2,), sent_back=0,
)  # fmt: skip
COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=body) for body in (STAGED, RECORD)]


def folded() -> Fold:
    """Return the fold of a log in which an ordered queue has two redriven jobs, one with a copy."""
    fold, settings = Fold(), QueueSettings(is_ordered=True)
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        (kinds.Create(name="orders"), 7),
        (StartQueue(channel=7, name="billing", settings=settings, first=9), 0),
        (STAGED, 0),
        (RECORD, 0),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
