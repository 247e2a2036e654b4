"""The sink's pure rules: positions, and the names of columns."""

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import check_name
from woodpecker.tables.iceberg.core import names, reports, upkeep
from woodpecker.tables.iceberg.core.progress import (
    PartitionPosition,
    RowId,
    decode,
    encode,
    for_summary,
    stored_progress,
)

# Commit e5529a0d introduced this format.
SAMPLE = Path(__file__).with_name("progress.v1.json").read_text().strip()
# Commit 925e9735 added the fields from created_tick on.
NEWER = Path(__file__).with_name("progress.v1-tally.json").read_text().strip()
OLDER = encode(msgspec.structs.replace(decode(SAMPLE), sequence=5))


def test_the_stored_sample_is_read_and_written_as_it_is():
    progress = decode(SAMPLE)
    assert progress.places[0] == PartitionPosition(1, 812, 3, 1_798_557_000_000_000, 810, 2)
    assert progress.first_row == RowId(0, 805, 0, 1_798_556_999_000_000)
    assert encode(progress).startswith(SAMPLE[:-1])
    assert (progress.created_tick, progress.copied, progress.tally.rows) == (0, (), 0)


def test_the_newer_sample_is_read_and_written_as_it_is():
    progress = decode(NEWER)
    assert progress.copied == (PartitionPosition(1, 809, 1, 1_798_556_999_000_004, 805, 2), None)
    assert (progress.passed_tombstones, progress.tally.misfits) == ({1: (44, 1)}, 3)
    assert encode(progress) == NEWER


def test_the_property_completes_only_the_summary_of_its_own_commit():
    summary = encode(for_summary(decode(NEWER)))
    assert stored_progress([(7, summary)], NEWER).copied
    assert not stored_progress([(5, OLDER)], NEWER).copied
    assert stored_progress([(7, summary)], "damaged") == decode(summary)


@pytest.mark.parametrize(
    ("text", "advice"), [('{"format": 2}', "upgrade"), ("", "damaged"), (SAMPLE[:-9], "damaged")]
)
def test_unreadable_progress_is_refused(text, advice):
    with pytest.raises(InvalidRequest, match=advice):
        decode(text)


@pytest.mark.parametrize(
    ("history", "sequence"),
    [([(8, None), (7, SAMPLE), (5, OLDER)], 7), ([(9, None)], 7), ([(9, None), (5, OLDER)], 5)],
    ids=["compacted", "expired", "rolled back"],
)
def test_the_positions_follow_the_current_snapshot(history, sequence):
    assert stored_progress(history, SAMPLE).sequence == sequence


@pytest.mark.parametrize("history", [[], [(9, None), (6, None)]])
def test_a_history_from_before_the_property_has_unknown_positions(history):
    assert stored_progress(history, None) is None
    with pytest.raises(InvalidRequest, match="rolled back"):
        stored_progress(history, SAMPLE)


@given(st.lists(st.text(max_size=3), unique=True, max_size=8), st.booleans())
def test_each_field_gets_a_column_of_its_own_that_leads_back_to_it(fields, is_json):
    columns = []
    for field in fields:
        columns.append(names.column_name(field, columns))
        comment = names.comment_for(field, columns[-1], is_json=is_json)
        assert names.source_of(columns[-1], comment and f"{comment}. Ours.") == (field, is_json)
    assert len({column.lower() for column in columns}) == len(fields)


@given(st.text(min_size=1, max_size=300))
def test_every_table_has_a_valid_subscription(table):
    subscription = names.subscription_name(table, "0123456789abcdef")
    assert check_name(f"{2**63}.{subscription}", "cursor")
    assert names.table_of(subscription) is not None


@pytest.mark.parametrize(
    ("commits", "is_rising"),
    [
        ([(2, 1)], False),
        ([(1000, 1000)] * 9, True),
        ([(1000, 50)] * 9, False),
        ([(1000, 50), (1000, 200)], True),
        ([(10**6, 0), (10**6, 900)], False),
        ([(1000, 0), *[(1, 1)] * 6], True),
        ([(1000, 0), (100, 100), *[(10, 0)] * 40], False),
    ],
)
def test_when_the_share_of_misfits_rises(commits, is_rising):
    tally = reports.Tally()
    for rows, misfits in commits:
        tally = tally.after(rows, misfits)
    assert tally.is_rising == is_rising


def test_a_stored_report_and_its_heartbeat():
    # Commit 925e9735 introduced this format.
    text = "sink running at 1798557000+300, misfits 3/1200, recent 0.020000/100"
    report = reports.decode(text)
    assert (reports.encode(report), report.tally) == (text, reports.Tally(1200, 3, 100, 0.02))
    assert report.stop_reason(report.at_s + 900, 1) is None
    assert "no heartbeat for 901 s" in report.stop_reason(report.at_s + 901)
    assert reports.decode(text.replace("running", "done")).stop_reason(report.at_s + 10**6) is None
    for other in ("", "5d41402abc4b2a76", text[:-4], text.replace("3/", "9" * 5000 + "/")):
        assert reports.decode(other) is None


def chain(count, step_ms):
    return {
        at: upkeep.IcebergSnapshot(at - 1, at * step_ms, is_of_sink=True)
        for at in range(1, count + 1)
    }


@pytest.mark.parametrize(
    ("step_ms", "properties", "left"),
    [
        (300_000, {}, 1_000),
        (3_600_000, {}, 122),
        (2_000, {}, 1_802),
        (300_000, {upkeep.MAX_AGE: str(1_500 * 300_000)}, 1_502),
        (300_000, {upkeep.MAX_AGE: "0", upkeep.MIN_COUNT: "7"}, 7),
        (300_000, {upkeep.MIN_COUNT: "1500"}, 1_500),
        (300_000, {"gc.enabled": "false"}, 2_000),
    ],
)
def test_how_many_snapshots_stay(step_ms, properties, left):
    refs = {"main": upkeep.Ref(2_000)}
    found = upkeep.expired(chain(2_000, step_ms), refs, properties, 2_000 * step_ms)
    assert found == list(range(1, 2_001 - left))


def test_an_expiry_spares_tags_staged_snapshots_and_the_newest_of_a_sink():
    snapshots = chain(4, 1) | {
        5: upkeep.IcebergSnapshot(4, 5), 6: upkeep.IcebergSnapshot(2, 6), 7: upkeep.IcebergSnapshot(2, 99),
    }  # fmt: skip
    refs = {"main": upkeep.Ref(5), "audit": upkeep.Ref(2, is_branch=False)}
    assert upkeep.expired(snapshots, refs, {upkeep.MAX_AGE: "10"}, 100) == [1, 3, 6]


def test_full_manifests_are_never_merged_again():
    full = [(2_000, 10), (5, 1_000)]
    assert upkeep.to_merge([*full, (1, 1), (1, 1)], 3, 1_000) == []
    assert upkeep.to_merge([(1, 1), *full, (1, 1), (1, 1)], 3, 1_000) == [0, 3, 4]
    assert upkeep.to_merge([(1_500, 1)] * 9, 100, 1_000) == [0, 1]
