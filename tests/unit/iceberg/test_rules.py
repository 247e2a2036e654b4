"""The sink's pure rules: positions, and the names of columns."""

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.core.ids import check_name
from woodpecker.errors import InvalidRequest
from woodpecker.iceberg.core import names
from woodpecker.iceberg.core.progress import (
    PartitionPosition,
    RowId,
    decode,
    encode,
    stored_progress,
)

# Commit e5529a0d introduced this format.
SAMPLE = Path(__file__).with_name("progress.v1.json").read_text().strip()
OLDER = encode(msgspec.structs.replace(decode(SAMPLE), sequence=5))


def test_the_stored_sample_is_read_and_written_as_it_is():
    progress = decode(SAMPLE)
    assert progress.places[0] == PartitionPosition(1, 812, 3, 1_798_557_000_000_000, 810, 2)
    assert progress.first_row == RowId(0, 805, 0, 1_798_556_999_000_000)
    assert encode(progress) == SAMPLE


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
