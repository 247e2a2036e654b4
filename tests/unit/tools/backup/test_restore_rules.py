"""What a restore takes from the folds of a backup [C248], and which age limits it removes [C247]."""

from dataclasses import replace

import pytest

from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.backup import extracting
from woodpecker.streaming.core.backup.expiry import AgeLimits, span_of
from woodpecker.streaming.core.batch_meta import TxnRecords
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.groups.records import Committed, Group
from woodpecker.streaming.core.mirror.source import FORMER_TOPIC_ID, TOPIC_ID
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.tables.participants import AbortedTxn, OpenTxn
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn.records import PendingOffset

OLD, NEW, SECOND_US = 7, 70, 1_000_000
TOPIC = VchannelRecord(name="t", vcid=OLD, pchannel="p0", state=Life.ACTIVE, retention_age_s=100)


def a_slice(first, end):
    """Its offsets and seqs are equal, and its ticks are ten times as large."""
    return Slice(
        1, first, 10, 1, 0, first, end, first, end, 10 * first, 10 * end, 0, end - first, 5
    )


def a_source(**offsets):
    fold = Fold(next_seq=50, last_tick=900, features=LEVEL)
    fold.vchannels[OLD] = Vchannel(name="t", seq=2, tick=20)
    if offsets:
        fold.offsets[OLD] = Offsets(**offsets)
    return fold


def open_txn(producer, number):
    return OpenTxn("id", producer, 0, number, 0, 0, 0, 0)


def test_a_transaction_is_committing_from_its_decision_on_even_under_a_new_producer_id():
    fold = Fold()
    for phase in Phase:
        for is_commit in (False, True):
            fold.transactional_ids[f"{phase}{is_commit}"] = TransactionalId(
                99, 0, 1, "", phase=phase, number=phase, opened_by=(5 + is_commit, 1),
                is_commit=is_commit,
            )  # fmt: skip
    assert extracting.committing(fold) == {(6, Phase.EMPTY), (6, Phase.ENDING), (6, Phase.ENDED)}


def test_a_batch_is_copied_if_its_transaction_has_committed_or_is_decided_to():
    fold = Fold()
    fold.aborted_txns[OLD, 1, 10] = AbortedTxn(0, 1, 1)
    fold.open_txns[OLD] = open_txn(1, 12), open_txn(2, 12)
    copied = {
        (producer, number)
        for producer in (1, 2, 3)
        for number in (10, 11, 12)
        if extracting.is_committed(
            fold,
            OLD,
            TxnRecords(
                count=1, size_bytes=1, newest_ms=1, producer=producer, number=number,
                transactional_id="id",
            ),
            decided={(2, 12)},
        )
    }  # fmt: skip
    assert copied == {(1, 11)} | {(one, number) for one in (2, 3) for number in (10, 11, 12)}


@pytest.mark.parametrize("is_mirror", [False, True])
def test_groups_get_their_own_offsets_and_those_of_decided_transactions(is_mirror):
    def at(offset):
        return Committed(offset, -1, "")

    fold = Fold()
    for name in ("plain", "copy", "decided", "undecided"):
        fold.groups[name] = Group(offsets=((1, at(1)), (2, at(2)), (9, at(9))), tick=5)
    fold.groups["moved"] = replace(fold.groups["plain"], copied=(1,))
    fold.groups["elsewhere"] = Group(offsets=((9, at(9)),))
    fold.mirrored_groups["copy"] = 5
    for name, producer in {"decided": 1, "undecided": 2, "new": 1}.items():
        fold.open_txns[name] = (open_txn(producer, 10),)
        fold.pending_offsets[name] = (PendingOffset(producer, 2, 20),)
    before, both = fold.copy(), {1: at(1), 2: at(2)}
    assert dict(extracting.offsets_of_groups(fold, {1, 2}, {(1, 10)}, is_mirror=is_mirror)) == {
        "plain": both,
        "decided": {1: at(1), 2: at(20)},
        "undecided": both,
        "new": {2: at(20)},
        **({"moved": {2: at(2)}} if is_mirror else {"moved": both, "copy": both}),
    }
    assert fold == before


@pytest.mark.parametrize(
    ("level", "counts", "subscribes"), [(1, 0, 0), (2, 1, 0), (4, 1, 0), (5, 1, 1)]
)
def test_a_new_log_continues_all_its_sources_with_the_features_of_its_level(
    level, counts, subscribes
):
    sources = [Fold(next_seq=9, last_tick=5, limit=6, term=1), Fold(next_seq=3, limit=80, term=4)]
    fold = extracting.fold_after(sources, level)
    extracting.add_empty(fold, NEW, "t", 60)
    expected = Fold(next_seq=10, last_tick=80, limit=81, term=4, features=level, is_closed=True)
    expected.vchannels[NEW] = Vchannel(name="t", seq=9, tick=80, retention_age_s=60)
    if counts:
        expected.counted_from, expected.offsets[NEW] = 0, Offsets()
    if subscribes:
        expected.subscriptions.subscriptions_from = 0
    assert fold == expected


@pytest.mark.parametrize("has_rows", [False, True])
@pytest.mark.parametrize("mark", [TOPIC_ID, FORMER_TOPIC_ID, "team"])
def test_a_partition_is_mirrored_or_promoted_only_if_its_topic_says_so(mark, has_rows):
    source, fold, last = a_source(), Fold(), LastCopy(5, 3) if has_rows else LastCopy()
    if has_rows:
        source.mirrors[OLD], source.promotions[OLD] = last, 12
    topic = replace(TOPIC, name="copy", attributes=((mark, "x"),))
    extracting.add_partition(fold, topic, NEW, 2, source, OLD)
    assert dict(fold.vchannels) == {
        NEW: Vchannel(name="copy:2", seq=2, tick=20, retention_age_s=100)
    }
    assert dict(fold.mirrors) == ({NEW: last} if mark == TOPIC_ID else {})
    assert dict(fold.promotions) == ({NEW: 12} if mark == FORMER_TOPIC_ID and has_rows else {})


@pytest.mark.parametrize(
    ("begin", "slices", "trim_before", "start"),
    [
        (10, (a_slice(12, 15), a_slice(15, 30)), 0, 4),
        (11, (a_slice(12, 15), a_slice(15, 30)), 11, 12),
        (11, (a_slice(3, 30),), 11, 4),
        (11, (), 11, 30),
    ],
)
def test_a_partition_begins_where_it_did_unless_its_log_was_trimmed_further(
    begin, slices, trim_before, start
):
    source = a_source(start=4, next=30, newest_ms=8)
    source.uncopied[OLD], source.starts[OLD] = 10, (4, 1)
    source.archives[OLD] = Archive(clean_offset=6, tombstones_end=(5, 1))
    fold, stored = extracting.fold_after([source], LEVEL), ArchiveObject(1, 1, 0, 10 * len(slices))
    extracting.add_partition(fold, TOPIC, NEW, 0, source, OLD)
    extracting.add_messages(fold, NEW, source, OLD, slices, {1: stored}, begin=begin, end=-1)
    assert fold.vchannels[NEW].trim_before == trim_before
    assert fold.offsets[NEW] == Offsets(start=start, next=30, newest_ms=8)
    assert fold.starts.get(NEW) == (None if trim_before else (4, 1))
    assert fold.archive_objects.live_bytes == stored.size_bytes
    assert fold.archives[NEW] == Archive(
        end_seq=fold.next_seq, end_offset=30, clean_offset=6, content_bytes=5 * len(slices),
        slices=slices, tombstones_end=(5, 1),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("spans", "by_default", "has_expired"),
    [
        ([], False, False),
        ([(900, 990)], False, False),
        ([(899, 990)], False, True),
        ([(850, 950)], False, True),
        ([(849, 950)], True, True),
        ([(910, 950), (700, 905), (920, 990)], True, True),
        ([(850, 860), (855, 990), (851, 852)], False, True),
    ],
)
@pytest.mark.parametrize("keeps_expired", [None, False, True])
def test_an_age_limit_is_removed_if_it_has_passed_the_middle_of_all_messages(
    spans, by_default, has_expired, keeps_expired
):
    # Messages from before second 900 have expired.
    ages = AgeLimits(1_000 * SECOND_US, keeps_expired=keeps_expired)
    spans = [(first * SECOND_US, last * SECOND_US) for first, last in spans]
    removes = by_default if keeps_expired is None else keeps_expired and has_expired
    assert not ages.removes("log", "unlimited", None, spans)
    assert ages.removes("log", "a", 100, spans) == removes
    assert ages.removed == ({("log", "a"): 100} if removes else {})
    assert ages.expiring == ([("log", "a")] if has_expired and not removes else [])
    assert ages.must_remove("log", "a") == bool(keeps_expired and has_expired)


def test_a_topic_is_judged_by_all_its_partitions_and_reported_only_if_it_is_restored():
    names = ["old", "old:1", "new", "also", "empty"]
    records = [
        replace(TOPIC, name=name, vcid=vcid, topic="old" * (":" in name))
        for vcid, name in enumerate(names)
    ]
    seconds = {0: (950, 960), 1: (100, 200), 2: (890, 990), 3: (890, 990)}
    spans = {vcid: (a * SECOND_US, b * SECOND_US) for vcid, (a, b) in seconds.items()}
    ages = AgeLimits(1_000 * SECOND_US)
    old, *others = ages.of_channels(records, spans)
    assert (old.retention_age_s, others) == (None, records[1:])
    ages.forget("channel", "also")
    assert (ages.removed, ages.expiring) == ({("channel", "old"): 100}, [("channel", "new")])
    ages.forget("channel", "old")
    assert (ages.removed, ages.expiring) == ({}, [("channel", "new")])


def test_a_span_reaches_from_the_oldest_to_the_newest_message_that_can_expire():
    assert span_of(a_source(), OLD) == (20, 900)
    assert span_of(a_source(start=5, next=5), OLD) is None
    fold = a_source(next=30)
    assert span_of(fold, OLD) == (20, 900)
    fold.kept[OLD] = marks = (30, 300, 0), (35, 350, 10), (40, 400, 20)
    assert span_of(fold, OLD) == (300, 400)
    slices = a_slice(5, 10), a_slice(10, 15), a_slice(15, 25)
    fold.archives[OLD] = Archive(slices=slices)
    assert span_of(fold, OLD) == (50, 400)
    fold.kept[OLD] = ()
    assert span_of(fold, OLD) == (50, 250)
    fold.kept[OLD], fold.mirrors[OLD] = marks, LastCopy()
    assert span_of(fold, OLD) is None
