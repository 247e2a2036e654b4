"""What feature levels 11 and 12 store of conditional writes."""

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.tables.key_guards import GuardKeys
from woodpecker.streaming.core.write.admission import Admit, data_meta, meta_of
from woodpecker.streaming.core.write.conditions import with_verdicts


def _admitted(sequence: int) -> Admit:
    return Admit(data=kinds.Data(producer="p", epoch=0, sequence=sequence), vcid=7, count=3)


def _story() -> tuple[Fold, list[kinds.StreamColumn]]:
    """Write a batch whole, one without its second call, and one without any of its calls."""
    fold, columns = Fold(), []
    for tick, (body, vcid) in enumerate(
        [(kinds.Term(incarnation="i", features=11), 0), (kinds.Create(name="orders"), 7)]
    ):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    for admit in (
        _admitted(0),
        with_verdicts(_admitted(1), [(1, 4, 0)], count=2, size_bytes=20, type_="row"),
        with_verdicts(_admitted(2), [(0, 6, 0), (1, -1, 0)], count=0, size_bytes=0, type_=""),
    ):
        fold.apply(meta := data_meta(fold, admit, tick=fold.last_tick + 1, limit=90))
        columns.append(meta.column)
    return fold, columns[1:]


FOLD, COLUMNS = _story()

GUARDS = [GuardKeys(number=1, count=4), GuardKeys(number=1, count=4, is_agreed=True)]
GUARD_COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=body, vcid=7) for body in GUARDS]


def guarded() -> Fold:
    """Return the fold of a log in which a partition has agreed to take only its own keys."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        *((body, 7) for body in (kinds.Create(name="orders:1"), *GUARDS)),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold


FINISH_COLUMNS = [kinds.StreamColumn(term=2, limit=90, low=5, body=Finish(), vcid=7)]


def finished() -> Fold:
    """Return the fold of a log with a finished channel."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        *((body, 7) for body in (kinds.Create(name="chat"), Finish())),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    return fold
