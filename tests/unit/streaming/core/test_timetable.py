"""The packed map of delayed messages, and the row of a queue that holds one."""

import random

import pytest
from tests.seeds import seeds

from woodpecker.streaming.core.queues import timetable
from woodpecker.streaming.core.queues.records import QueueProgress, QueueRow, QueueSettings, Return
from woodpecker.streaming.core.queues.timetable import Appointment, Timetable
from woodpecker.streaming.core.tables.queues import finished_ranges, is_finished, progressed


def by_offset(rows):
    return {offset: value for first, end, value in rows for offset in range(first, end)}


@pytest.mark.parametrize("seed", seeds(4, fast=2))
def test_a_timetable_behaves_like_a_dictionary(seed, monkeypatch):
    monkeypatch.setattr(timetable, "PAGE_ROWS", 8)
    draw, table, plain = random.Random(seed), Timetable(), {}
    for _ in range(300):
        free = sorted(set(draw.sample(range(200), 12)) - set(plain))
        added = [(at, at + 1, Appointment(draw.randrange(9), draw.randrange(2), -1)) for at in free]
        table.put(added)
        plain |= by_offset(added)
        first, now_ms = draw.randrange(200), draw.randrange(-9, 9)
        ranges = [(first, first + draw.randrange(9)), (first + 10, first + draw.randrange(10, 40))]
        inside = {at: plain.pop(at) for span in ranges for at in range(*span) if at in plain}
        assert by_offset(row for span in ranges for row in table.within(*span)) == inside
        assert by_offset(table.take(ranges)) == inside
        due = {at: plain.pop(at) for at in list(plain) if plain[at].due_ms <= now_ms}
        assert by_offset(table.take_due(now_ms, 999)) == due
        assert (list(by_offset(table).items()), table.count) == (sorted(plain.items()), len(plain))
        assert table.next_due_ms(99) == min((one.due_ms for one in plain.values()), default=99)


@pytest.mark.parametrize("seed", seeds(4, fast=2))
def test_a_row_means_the_same_with_and_without_a_timetable(seed):
    draw = random.Random(seed)
    packed = plain = QueueRow(settings=QueueSettings(), generation=1, first=0)
    for _ in range(200):
        a, b, c = (draw.randrange(plain.first, plain.first + 12) for _ in range(3))
        backs = [(at, at + 2, Return(draw.randrange(3), draw.choice([0, 5, 9]))) for at in (a, b)]
        record = QueueProgress(
            channel=1, name="q", generation=1, finished=((c, c + 1),), returned=tuple(backs)
        )
        packed, plain = progressed(packed, record), progressed(plain, record, packs=False)
        assert (packed.first, finished_ranges(packed)) == (plain.first, plain.finished)
        assert is_finished(packed, a) == is_finished(plain, a)
        times = by_offset(Timetable(packed.delayed))
        delayed = {at: Return(one.deliveries, one.due_ms) for at, one in times.items()}
        assert by_offset(packed.returned) | delayed == by_offset(plain.returned)
