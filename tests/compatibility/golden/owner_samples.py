"""What feature level 12 stores of the owners of subscriptions, groups and replicas."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.access.grants import Grant, Right, Rules, User
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.records import QueueSettings, StartQueue
from woodpecker.streaming.core.replicas.records import ReplicaRecord
from woodpecker.streaming.core.tables.owners import SetOwner
from woodpecker.streaming.core.write.admission import meta_of

RECORDS = [
    SetOwner(channel=7, name="billing", owner="1700000000000000:ann"),
    SetOwner(channel=0, name="warehouse", owner=":@pods/shop"),
    SetOwner(channel=0, name="gone", owner=""),
]
COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=body) for body in RECORDS]
REPLICA = ReplicaRecord(name="search", id="1" * 32, owner="1700000000000000:ann")
RULES = Rules(
    users={
        "ann": User(
            name="ann",
            grants=(Grant(right=Right.SAVE, names="orders"), Grant(right=Right.USE, names="bill*")),
            created_us=1_700_000_000_000_000,
        ),
        "bob": User(name="bob", grants=(Grant(right=Right.READ, names="orders*"),)),
    },
    demands_secret=True,
    reserving={"bob": ("orders*",)},
)


def folded() -> Fold:
    """Return the fold of a log in which a queue and a group have owners."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        (kinds.Create(name="orders"), 7),
        (StartQueue(channel=7, name="billing", settings=QueueSettings(), first=0), 0),
        *((body, 0) for body in RECORDS),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
