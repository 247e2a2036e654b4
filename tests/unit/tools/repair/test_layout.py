"""The splits, partitions and counters that a repair derives from the service's logs [C454]."""

from dataclasses import replace

import pytest

from woodpecker.streaming.core.backup import repairing
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.records import Counters
from woodpecker.streaming.core.splits.layout import Attempt, LayoutRecord, Split, holders_of
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.tables.broadcasts import BroadcastTable
from woodpecker.streaming.core.tables.channels import ChannelTable, Vchannel


def split(parent, child, *, seq=10, slot=1):
    cession = Cession(parent=parent, child=child, below=9, slots=(slot,))
    return Split(cession=cession, seq=seq, low=seq, tick=1, term=1, log_id=child, node="")


def log(name, origin=None, *, is_used=True, vcids=(), deleted=(), **fields):
    table = ChannelTable({n: Vchannel(name=f"c{n}", seq=0, tick=0) for n in vcids}, deleted)
    fold = Fold(vchannels=table, **({"parent": origin.cession.parent} if origin else {}), **fields)
    return {name: repairing.summary_of(name, fold, origin, is_used=is_used)}


def attempt(*children):
    return Attempt(parent="p0", token=children[0], children=children)


def test_a_split_returns_with_all_its_children_and_every_other_attempt_is_cancelled():
    known, failed = split("p0", "p5000", seq=5), split("p0", "p5001", seq=7)
    used, sibling, of_child = split("p0", "p5002"), split("p0", "p5003"), split("p5002", "p5005")
    unused = split("p1", "p5004")
    logs = log("p5005", of_child) | log("p5002", used) | log("p5000", known) | log("p10000")
    for one in (failed, sibling, unused):
        logs |= log(one.cession.child, one, is_used=False)
    old = LayoutRecord(
        splits=(known,),
        cancelled=(attempt("p5001"),),
        attempts=(attempt("p5002", "p5003"), attempt("p5004")),
    )
    layout = repairing.recovered_layout(old, logs)
    assert layout == LayoutRecord(
        splits=(known, used, sibling, of_child),
        cancelled=(attempt("p5001"), attempt("p5004")),
        next_child=5006,
    )
    assert repairing.lost_children(layout, logs) == []
    later = replace(layout, next_child=5009)
    assert repairing.recovered_layout(later, logs) == later


def test_a_child_without_its_split_is_lost_if_its_parent_has_ceded_or_it_was_written_to():
    logs = log("p0", ceded=(split("p0", "p5000").cession,))
    for name, is_used in (("p5000", False), ("p5001", True), ("p5002", False)):
        logs |= log(name, parent="p0", is_used=is_used)
    layout = repairing.recovered_layout(LayoutRecord(), logs)
    assert repairing.lost_children(layout, logs) == ["p5000", "p5001"]


def test_a_partition_belongs_to_the_last_log_that_got_it_and_has_the_pin_of_the_first():
    splits = split("p20000", "p5000"), split("p5000", "p5001")
    logs = log("p5001", vcids=[1]) | log("p5000", vcids=[1]) | log("p20000", vcids=[1, 2])
    logs |= log("p0", vcids=[3])
    held = repairing.held_partitions(holders_of(LayoutRecord(splits=splits)), logs)
    assert {vcid: (one.name, one.pchannel, one.mode) for vcid, one in held.items()} == {
        1: ("c1", "p5001", "quorum"),
        2: ("c2", "p20000", "quorum"),
        3: ("c3", "p0", ""),
    }


@pytest.mark.parametrize(
    ("used", "next_vcid", "next_broadcast"),
    [
        ({"vcids": [8], "deleted": [3], "broadcasts": BroadcastTable({(6, 8): None}, 4)}, 9, 7),
        ({"vcids": [3], "deleted": [8], "broadcasts": BroadcastTable({}, 4)}, 9, 4),
        ({}, 2, 1),
    ],
)
def test_counters_pass_every_id_that_a_log_has_used_and_never_fall(used, next_vcid, next_broadcast):
    logs = log("p0", vcids=[1]) | log("p2") | log("p5000", **used)
    expected = Counters(pchannels=3, next_vcid=next_vcid, next_broadcast=next_broadcast)
    assert repairing.recovered_counters(Counters(), logs) == expected
    higher = Counters(pchannels=4, next_vcid=20, next_broadcast=20, homes=2, chosen=1)
    assert repairing.recovered_counters(higher, logs) == higher


def with_groups(homes, table):
    names = [f"g{number}" for number in range(40)]
    logs = {}
    for number in range(4):
        homed = dict.fromkeys(name for name in names if home_of(name, homes) == number)
        logs |= log(f"p{number}", **{table: homed})
    return logs


@pytest.mark.parametrize("table", ["groups", "share_groups", "transactional_ids"])
@pytest.mark.parametrize("homes", [1, 3, 4])
def test_groups_are_looked_for_in_the_logs_that_store_them(homes, table):
    logs = with_groups(homes, table)
    for known in (0, homes):
        assert repairing.recovered_counters(Counters(pchannels=known), logs).homes == homes


def test_the_number_of_logs_for_groups_stays_undecided_if_none_fits():
    assert repairing.recovered_counters(Counters(), with_groups(5, "groups")).homes == 0
