"""The pure parts of a split: finding a holder, changing the layout, and cutting a fold."""

from dataclasses import fields, replace

import pytest
from hypothesis import given, settings
from tests.compatibility.golden import (
    queue_samples,
    split_samples,
    subscription_samples,
    txn_samples,
)
from tests.unit.streaming.core.kit import Pchannel
from tests.unit.streaming.core.stories import Act, acts, played

from woodpecker.streaming.codec import records
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.archive.rules import is_archived
from woodpecker.streaming.core.batch_meta import Close, Grant, StreamColumn
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import SHARED_TABLES, Fold
from woodpecker.streaming.core.splits import layout as splits
from woodpecker.streaming.core.splits.cutting import child_fold, split_refusal
from woodpecker.streaming.core.splits.layout import MOST_SPLITS, LayoutRecord, Split
from woodpecker.streaming.core.splits.needs import Needs, is_needed, trim_limit
from woodpecker.streaming.core.splits.records import MOST_SHARED, Cede, SharedBytes
from woodpecker.streaming.core.splits.slots import SLOTS, Cession, Holders
from woodpecker.streaming.core.subscriptions.records import SubscriptionsMigrated
from woodpecker.streaming.core.tables.base import Table
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import coordinator as txn_coordinator
from woodpecker.streaming.core.txn.records import Participant
from woodpecker.streaming.core.write.producer_names import in_channel

TABLES = [one.name for one in fields(Fold) if isinstance(getattr(Fold(), one.name), Table)]
DIVIDED = [name for name in TABLES if name not in SHARED_TABLES]


def cession(*slots: int, parent: str = "p0", child: str = "a", below: int = 1000) -> Cession:
    return Cession(parent=parent, child=child, below=below, slots=slots)


def split(ceded: Cession, seq: int = 10) -> Split:
    return Split(cession=ceded, seq=seq, low=seq - 5, tick=seq, term=1, log_id="f" * 32, node="n")


TREE = LayoutRecord(
    splits=(
        split(cession(0, 1, 2, below=300), 10),
        split(cession(2, 3, child="b"), 20),
        split(cession(1, parent="a", child="c"), 30),
    )
)


@pytest.mark.parametrize(
    ("vcid", "holder"),
    [(0, "p0"), (1, "c"), (2, "a"), (3, "b"), (4, "p0"), (251, "a"), (503, "p0"), (504, "b")],
)
def test_a_partition_follows_the_oldest_split_that_covers_it(vcid: int, holder: str) -> None:
    holders = splits.holders_of(TREE)
    assert holders.of("p0", vcid) == holders.of(holder, vcid) == holder
    assert holders.of("p1", vcid) == "p1"


def test_a_family_is_found_from_any_of_its_logs() -> None:
    holders = splits.holders_of(TREE)
    assert holders == Holders(holders.cessions)
    assert holders.children("p0") == ("a", "b")
    assert holders.family("c") == holders.family("p0") == ("p0", "a", "c", "b")
    assert holders.family("p1") == ("p1",)
    assert [one.seq for one in splits.ancestry(TREE, "c")] == [30, 10]


def test_a_descendant_needs_only_what_was_written_before_its_branch_left() -> None:
    reports = {name: Needs(seq=40, low=low, objects={}) for name, low in (("a", 10), ("b", 20))}
    assert trim_limit(TREE, "p0", {}) == 5
    assert trim_limit(TREE, "p0", reports) is None
    assert trim_limit(TREE, "a", reports) == 25
    assert is_needed(TREE, "p0", reports, token=1, leader_tick=10)
    assert not is_needed(TREE, "p0", reports, token=1, leader_tick=11)


def test_changes_of_the_layout_can_be_repeated_and_never_reuse_a_name() -> None:
    first = splits.begun(LayoutRecord(), "p0", "x", 2)
    assert splits.begun(first, "p0", "x", 2) == first
    second = splits.begun(first, "p0", "y", 1)
    assert [one.children for one in second.attempts] == [("p5002",)]
    assert second.cancelled == first.attempts
    assert splits.begun(second, "p0", "x", 2) == splits.decided(second, "x", TREE.splits) == second
    done = splits.decided(second, "y", TREE.splits[:1])
    assert (done.splits, done.attempts) == (TREE.splits[:1], ())
    assert splits.decided(done, "y", TREE.splits[:1]) == splits.cancelled(done, "y") == done


def test_the_largest_layout_and_the_largest_record_can_be_stored() -> None:
    almost = LayoutRecord(splits=(split(cession(*range(SLOTS))),) * (MOST_SPLITS - 1))
    full = splits.begun(almost, "p0", "x", 1)
    assert full.attempts
    assert splits.begun(full, "p1", "y", 1) == full
    assert records.decode(records.encode(full, nonce="n"), LayoutRecord, where="test") == full
    body = SharedBytes(others=((2**64 - 1, 2**40),) * MOST_SHARED)
    assert len(encode_column(StreamColumn(term=1, limit=1, low=0, body=body))) < 1 << 16


def test_every_table_says_where_its_rows_go() -> None:
    assert not [name for name in DIVIDED if type(getattr(Fold(), name)).vcid_of is Table.vcid_of]


def cut(whole: Fold, ceded: Cession) -> tuple[Fold, Fold]:
    """Return the parent and the child, after checking that each row is in exactly one of them."""
    before = encode_checkpoint(whole)
    parent, child = whole.copy(), child_fold(whole, ceded)
    parent.cede(ceded)
    assert encode_checkpoint(whole) == before
    for name in DIVIDED:
        rows, moved = getattr(whole, name).items(), getattr(child, name)
        assert list(moved.items()) == [row for row in rows if row[0] in moved]
        assert list(getattr(parent, name).items()) == [row for row in rows if row[0] not in moved]
    for side in (parent, child):
        assert side.deleted == whole.deleted
        assert sorted(txn for one in side.sessions.values() for txn in one.open) == list(side.open)
    return parent, child


@pytest.mark.parametrize("whole", [queue_samples.FOLD, subscription_samples.FOLD, txn_samples.FOLD])
def test_a_partition_takes_its_rows_along_and_groups_stay(whole: Fold) -> None:
    for vcid in whole.vchannels:
        parent, child = cut(whole, cession(0, vcid))
        assert list(child.vchannels) == [vcid]
        deleted = whole.copy()
        deleted.drop_channel(vcid, whole.last_tick)
        # A deletion leaves the channel's markers to expire.
        for name in set(DIVIDED) - {"closed_txns"}:
            assert getattr(parent, name) == getattr(deleted, name), name
        assert list(child.closed_txns) == [key for key in whole.closed_txns if key[0] == vcid]


def test_the_indexes_of_a_parent_forget_what_it_has_ceded() -> None:
    fold = subscription_samples.FOLD.copy()
    assert fold.subscriptions.keys_of(7)
    assert fold.vchannels.vcids_after(0, 1) == [7]
    fold.cede(cession(7))
    assert not fold.subscriptions.keys_of(7)
    assert fold.vchannels.vcids_after(0, 1) == [20]


@settings(max_examples=40, deadline=None)
@given(story=acts)
def test_ceding_before_the_record_gives_the_same_fold_as_replaying_it(story: list[Act]) -> None:
    log = played([*story, ("take over", 0, 0)], features=LEVEL)
    log.control(Close())
    replayed = log.fold
    log.fold, child = cut(replayed, cession(2))
    for meta in (log.take_over(), log.control(Cede(cession=cession(2)))):
        replayed.apply(meta)
    assert replayed == log.fold
    for side in (replayed, child):
        assert is_archived(side)
        assert decode_checkpoint(encode_checkpoint(side)) == side


def test_a_session_moves_with_its_channel_and_is_copied_if_it_names_none() -> None:
    log, first, second = Pchannel(features=LEVEL), in_channel("n", 1), in_channel("n", 2)
    for producer in (first, "n", second):
        log.control(Grant(producer=producer))
    parent, child = cut(log.fold, cession(2))
    assert (list(parent.sessions), list(child.sessions)) == ([first, "n"], ["n", second])


def test_an_object_stays_with_the_ancestor_that_wrote_it() -> None:
    parent, child = cut(split_samples.folded(), cession(2, parent="p5000"))
    (stored,) = child.archive_objects.values()
    assert (stored.stored_in, stored.live_bytes, stored.others_bytes) == ("p0", 100, 100)
    assert stored.dead_tick
    assert not parent.archive_objects


def test_an_upgraded_log_is_not_split_before_it_has_migrated() -> None:
    log = Pchannel()
    log.create(1)
    log.send(log.asked())
    log.features = LEVEL
    log.take_over()
    assert "fewer than two" in str(split_refusal(log.fold))
    log.create(2)
    assert "subscriptions" in str(split_refusal(log.fold))
    log.control(SubscriptionsMigrated())
    assert "archived" in str(split_refusal(log.fold))
    assert split_refusal(replace(log.fold, uncopied=Fold().uncopied)) is None


def test_a_participant_is_the_same_under_the_name_of_its_new_log() -> None:
    row = TransactionalId(
        1, 0, 1000, "log", phase=Phase.OPEN, participants=(Participant("p0", "c", 2),)
    )
    who, moved = txn_coordinator.Holder("t", 1, 0), [Participant("p5000", "c", 2)]
    assert not txn_coordinator.verify_write(row, who, moved)
    assert not txn_coordinator.add_participants(row, who, moved, log_id="log")
