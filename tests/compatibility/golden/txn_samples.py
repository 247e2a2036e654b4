"""The records of Kafka's transactions, and a checkpoint that holds their tables."""

from woodpecker.streaming.core.batch_meta import Create, Term, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.txn import records as txn
from woodpecker.streaming.core.write.admission import meta_of

_ID, _PRODUCER = {"transactional_id": "pay-é"}, 1 << 62
_BATCH = {"count": 2, "size_bytes": 90, "newest_ms": 5, "producer": _PRODUCER, "epoch": 3}
_OFFSET = txn.PendingOffset(_PRODUCER, 8, 41, 2, "half")
_PARTICIPANTS = txn.Participant("p1", "orders:1", 1), txn.Participant("p2", "readers")
_STORY = [
    (0, Term(incarnation="00ff", features=3)),
    (1, Create(name="orders:1")),
    (0, txn.TxnEpoch(transactional_id="old", producer=1, epoch=0, timeout_ms=1, log_id="ab")),
    (0, txn.TxnForget(transactional_id="old")),
    (
        0,
        txn.TxnEpoch(
            **_ID, producer=_PRODUCER, epoch=3, timeout_ms=9, log_id="ab", replaces=(7, 2)
        ),
    ),
    (0, txn.TxnAdd(**_ID, participants=_PARTICIPANTS)),
    (1, TxnRecords(**_ID, **_BATCH, sequence=0, number=105)),
    (0, txn.TxnDecision(**_ID, is_commit=False)),
    (1, txn.Marker(producer=_PRODUCER, number=105, is_commit=False, first_offset=0, first_seq=6)),
    (0, txn.GroupMarker(group="readers", producer=_PRODUCER, number=105, is_commit=False)),
    (0, txn.TxnComplete(**_ID)),
    (0, txn.TxnAdd(**_ID, participants=_PARTICIPANTS)),
    (1, TxnRecords(**_ID, **_BATCH, sequence=2, number=111)),
    (
        0,
        txn.TxnOffsets(
            **_ID, group="readers", producer=_PRODUCER, epoch=3, number=111, offsets=(_OFFSET,)
        ),
    ),
    (0, txn.TxnDecision(**_ID, is_commit=True)),
]


def _folded():
    fold, columns = Fold(), []
    for tick, (vcid, body) in enumerate(_STORY, 100):
        meta = meta_of(fold, body, tick=tick, limit=999, term=5, vcid=vcid)
        fold.apply(meta)
        columns.append(meta.column)
    return fold, columns


FOLD, COLUMNS = _folded()
