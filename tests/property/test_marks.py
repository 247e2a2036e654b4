"""The index of offsets never says a place beyond what is looked for, however the log is cut [C36]."""

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.streaming.codec.marks import decode_part, encode_part
from woodpecker.streaming.core.batch_meta import BatchMeta, Records, StreamColumn
from woodpecker.streaming.core.offsets import Offsets, counted, newest_of
from woodpecker.streaming.core.read import marks as rules
from woodpecker.streaming.core.read.marks import (
    Marking,
    Span,
    offset_from,
    start_of_offset,
    start_of_time,
)

VCIDS = (1, 2, 3)
Batch = tuple[int, int, int]  # vcid, records, newest time
BATCHES = st.lists(
    st.tuples(st.sampled_from(VCIDS), st.integers(1, 4), st.integers(0, 9)), min_size=1, max_size=40
)


def facts_of(batches: list[Batch]) -> list[BatchMeta]:
    nexts = dict.fromkeys(VCIDS, 0)
    made = []
    for seq, (vcid, count, newest_ms) in enumerate(batches):
        body = Records(count=count, size_bytes=10, newest_ms=newest_ms)
        column = StreamColumn(term=1, limit=99, low=seq, vcid=vcid, body=body, offset=nexts[vcid])
        made.append(BatchMeta(seq=seq, count=1, tick=seq, column=column))
        nexts[vcid] += count
    return made


def counted_at(facts: list[BatchMeta], seq: int) -> dict[int, Offsets]:
    known: dict[int, Offsets] = {}
    for one in facts[:seq]:
        vcid = one.column.vcid
        known[vcid] = counted(known.get(vcid, Offsets()), one.messages, newest_of(one))
    return known


def check(span: Span, facts: list[BatchMeta], begin: int, end: int) -> None:
    """Against a look at every batch from ``begin`` to ``end``."""
    for vcid in VCIDS:
        own = [one for one in facts[begin:end] if one.column.vcid == vcid]
        before = counted_at(facts, begin).get(vcid, Offsets())
        assert span.before(vcid) == (before.next, before.newest_ms)
        newest = before.newest_ms
        for one in own:
            for offset in range(one.column.offset, one.column.offset + one.messages):
                place = start_of_offset(span, vcid, offset)
                assert begin <= place[0] <= one.seq
                assert place[1] == counted_at(facts, place[0]).get(vcid, Offsets()).next
            newest_here = max(newest, one.column.body.newest_ms)  # type: ignore[union-attr]
            for time_ms in range(newest + 1, newest_here + 1):
                assert begin <= start_of_time(span, vcid, time_ms)[0] <= one.seq
            newest = newest_here
        for seq in range(begin, end):
            later = [one for one in own if one.seq >= seq]
            found = offset_from(span, vcid, seq)
            assert (found is None) == (not later), "the last batch is always marked"
            if found is not None:
                known = counted_at(facts, found[0]).get(vcid, Offsets())
                assert found[0] >= seq
                assert found[1] == known.next


@pytest.mark.deep
@given(BATCHES, st.lists(st.integers(0, 40), max_size=4), st.integers(1, 50), st.integers(0, 3))
def test_all_cuts_of_all_logs(batches: list[Batch], cuts: list[int], apart: int, late: int):
    facts = facts_of(batches)

    def add(end: int) -> int:
        for one in facts[added:end]:
            marking.add([one], 10)
        return max(added, min(end, len(facts)))

    with patch.multiple(rules, APART_BYTES=apart, LAST_BATCHES=apart % 5):
        marking, begin, added = Marking(0, {}), 0, 0
        for cut in sorted(cuts):
            if not added <= cut <= len(facts):
                continue
            added = add(cut)
            marking.cut(cut)
            added = add(cut + late)  # acknowledged before the part is written
            part = marking.part()
            check(part, facts, begin, cut)
            assert decode_part(encode_part(part), where="x") == part
            marking, begin = marking.rest(counted_at(facts, cut)), cut
            check(marking, facts, begin, added)
        add(len(facts))
        check(marking, facts, begin, len(facts))


def test_damaged_bytes_are_found():
    marking = Marking(0, {})
    for one in facts_of([(1, 2, 3), (2, 1, 4), (1, 1, 1)]):
        marking.add([one], 10)
    marking.cut(3)
    data = encode_part(marking.part())
    for end in range(len(data)):
        with pytest.raises(Corrupt):
            decode_part(data[:end], where="x")
    for at in range(len(data)):
        damaged = bytearray(data)
        damaged[at] ^= 1
        with pytest.raises((Corrupt, InvalidRequest)):
            decode_part(damaged, where="x")
