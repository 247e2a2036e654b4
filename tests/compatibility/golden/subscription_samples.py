"""The records and the checkpoint of feature level 5 that store ordinary subscriptions."""

from tests.compatibility.golden import mirror_samples

from woodpecker.streaming.core.batch_meta import Body, Create, ExactCut, StreamColumn, Term
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.subscriptions.records import (
    Acknowledged,
    DeleteSubscription,
    SetSubscription,
    SubscriptionProgress,
    SubscriptionRow,
    SubscriptionsMigrated,
)
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.core.write.admission import meta_of

ROW = SubscriptionRow(
    generation=3,
    holder="host-1",
    nonce="0123",
    where=Where(type="order", key=b"k", properties=((b"region", b"eu"),)),
    acknowledged=Acknowledged((2, 0, -1, 1, 1), ()),
)
PROGRESS = Acknowledged((20, 3, 77, 18, 2), ((21, 0, 22, 4), (25, 0, 25, 0)))
BODIES: list[Body] = [
    SetSubscription(channel=7, name="mailer", row=ROW),
    SetSubscription(channel=7, name="audit", row=ROW),
    SubscriptionsMigrated(),
    SubscriptionProgress(channel=7, name="mailer", acknowledged=PROGRESS),
    DeleteSubscription(channel=7, name="audit"),
]
COLUMNS = [StreamColumn(term=2, limit=90, low=5, body=body) for body in BODIES]


def _fold() -> Fold:
    """Return an upgraded fold with a row in each table of level 5."""
    history: list[tuple[Body, int]] = [
        (Term(incarnation="a", features=4), 0),
        (Create(name="orders"), 7),
        (Term(incarnation="a", features=5), 0),
        (ExactCut(before=3, offset=0, removed_end=(2, 0)), 7),
        *((body, 0) for body in BODIES),
        *((body, vcid) for body, vcid, _ in mirror_samples.HISTORY),
    ]
    fold = Fold()
    for tick, (body, vcid) in enumerate(history):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold


FOLD = _fold()
