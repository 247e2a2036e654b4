"""The pace at which linked files are released, and the size of the records that name them."""

from msgspec import structs

from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.archive import linking
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension, Links, Slice
from woodpecker.streaming.core.archive.rules import MOST_SLICES, records_of
from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.settings import DEFAULTS

MINUTE_US, HOUR_US, FILE_BYTES = 60_000_000, 3_600_000_000, 256 << 20


def released_by_minute(ticks, first_us, leader_tick=0):
    """Look once a minute as a leader does, and return the files that go at each time."""
    files = [
        ArchiveObject(token, 0, 0, FILE_BYTES, FILE_BYTES, tick, is_linked=True)
        for token, tick in enumerate(ticks)
    ]
    found, now_us, last_us = {}, first_us, first_us
    while files:
        aged = [file for file in files if linking.is_aged(file, now_us, DEFAULTS)]
        chosen = linking.aged_files(aged, now_us, now_us - last_us, leader_tick, DEFAULTS)
        assert chosen == files[: len(chosen)]
        found[now_us], files = chosen, files[len(chosen) :]
        last_us = now_us if chosen or not aged else last_us
        now_us += MINUTE_US
    return found


def test_a_burst_is_released_evenly_over_three_hours_and_in_time():
    found = released_by_minute(range(1, 900_000_000, 1_000_000), 14 * HOUR_US)
    times = [now_us for now_us, files in found.items() if files]
    assert 15 * HOUR_US <= min(times) < max(times) <= 18 * HOUR_US + 15 * MINUTE_US
    assert all(now_us - one.dead_tick <= 18 * HOUR_US for now_us in times for one in found[now_us])
    # They were written at 60 a minute.
    assert max(map(len, found.values())) <= 15


def test_a_single_file_stays_until_its_time_is_nearly_up():
    assert 16 * HOUR_US < max(released_by_minute([1], 14 * HOUR_US)) <= 18 * HOUR_US


def test_what_became_overdue_during_an_outage_is_spread_over_an_hour():
    found = released_by_minute(range(1, 601), 30 * HOUR_US, leader_tick=30 * HOUR_US)
    assert max(found) <= 31 * HOUR_US
    assert max(map(len, found.values())) <= 30


def test_the_largest_extension_with_links_fits_into_a_column():
    most, count = (1 << 63) - 1, MOST_SLICES // 2
    plain = Slice(*[most] * 15, has_unreadable=True, end_index=most)
    files = [((most - count - number, most),) for number in range(linking.ROUND_FILES)]
    slices = tuple(
        structs.replace(plain, token=most - number, links=Links(most, most, used))
        for number, used in enumerate([sum(files, ()), *files[:1] * (count - 1)])
    )
    objects = {
        token: ArchiveObject(token, most, 9, most, is_linked=True)
        for slice_ in slices
        for token, _ in slice_.uses
    }
    changes = [Extension(vcid, most, most, most, most, slices) for vcid in (1, 2, 3)]
    for record in records_of(changes, objects):
        column = StreamColumn(term=most, limit=most, low=most, body=record)
        assert len(encode_column(column)) < 64 << 10
