"""Rules of restores and repairs for states that only a badly timed copy or crash leaves."""

import pytest

from woodpecker.streaming.core.backup import repairing, restoring
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.values import Position

CESSION = Cession(parent="p0", child="p5000", below=9, slots=(1,))
SPLIT = Split(cession=CESSION, seq=10, low=10, tick=1, term=1, log_id="child", node="")


@pytest.mark.parametrize("is_used", [False, True])
@pytest.mark.parametrize("ceded", [(), (CESSION,)])
def test_a_repair_keeps_a_split_that_either_log_relies_on(ceded, is_used):
    logs = {
        "p0": repairing.summary_of("p0", Fold(ceded=ceded), None, is_used=True),
        "p5000": repairing.summary_of("p5000", Fold(parent="p0"), SPLIT, is_used=is_used),
    }
    layout = repairing.recovered_layout(LayoutRecord(), logs)
    assert layout.splits == ((SPLIT,) if ceded or is_used else ())


def test_a_restored_subscription_has_acknowledged_nothing_beyond_the_logs_end():
    kept, lost = (Position(3), Position(4)), (Position(10), Position(12))
    record = CursorRecord(done=Position(1), ranges=(kept, lost))
    assert restoring.subscription_within(record, Fold(next_seq=10)).ranges == (kept,)


@pytest.mark.parametrize(("copied", "missing"), [({"a", "b"}, None), ({"a"}, "object b of p0")])
def test_a_childs_copy_needs_each_object_that_it_shares_with_its_parent(copied, missing):
    borrowed = restoring.Borrowed(low=10, objects={"a": "p0", "b": "p0"})
    copies = {"p0": restoring.Contents(earliest=0, objects=copied)}
    layout = LayoutRecord(splits=(SPLIT,))
    assert restoring.missing_in_ancestors(layout, "p5000", borrowed, copies) == missing
