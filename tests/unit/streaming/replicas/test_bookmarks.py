"""Bookmarks: their stored form, those that a replica gives out, and what ``wait_for`` accepts."""

import asyncio
import pickle
import random
import re
import zlib
from dataclasses import astuple

import pytest
from msgspec import msgpack
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, send, write_round

import woodpecker as wp
from woodpecker.streaming.core import bookmarks
from woodpecker.streaming.core.bookmarks import bookmark_of, positions_in, read_bookmark
from woodpecker.streaming.core.values import PartitionId, position_in
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

TICK = 1_799_000_000_000_000
PLACES = [
    position_in(PartitionId(42, 0, TICK), 1234, 5, TICK + 9_000_000, 1200, 7),
    position_in(PartitionId(43, 1, TICK - 20), 0, 0, -1, -1, 0),
]
STORED = (
    "b1.m-Q7axID4yQtxknnGdhS9II_FzC8mXSW5dLF33qTWH9DBENqjjhc_v9z9sXVzdb7JylduD-J_eckzu-TGP8DAJ2iww8"
)
STORED_ASTRIDE = (
    "b1.m-Q7exID4yQtxknnGdhS9II_FzC8mXSW5dLF33qTWH9DBENqjjhc_v9z9sXVzdb7JylduD-J_eckzu-TGP9PYmQAAPGP"
    "xdo"
)
NAMED = (
    "b1.m-w7axID4yQtxknnGdhS9II_FzC8mXSW5dLF33qTWH9DBENqjjhc_v9z9"
    "sXVzdb7JylduD-J_eckzu-TGP8vK05NLErOAAATtSau"
)
STORED_AHEAD = (
    "b1.m-I7axID4yQtxknnGdhS9II_FzC8mXSW5dLF33qTWH9DBENqjjhc_v9z9sXVzdb7JylduD-J_eckz"
    "u-TGP8vmDhNiwGuEaiNjR0AL7gvAQ"
)


def whole(positions):
    return [(astuple(one), one.origin) for one in positions]


def test_a_stored_bookmark_stays_valid_and_any_damage_is_refused():
    for text in (STORED, f"\ufeff{STORED}\r\n", bookmark_of(PLACES[::-1], [(0, 0), (9, 1)], 77)):
        found = read_bookmark(text)
        assert whole(found.positions) == whole(PLACES)
        assert found[1:] == ([(9, 1), (0, 0)], 77, False, "", [])
    assert read_bookmark(STORED_ASTRIDE) == read_bookmark(STORED)._replace(is_astride=True)
    for text in (NAMED, bookmark_of(PLACES, [(9, 1)], 77, "search")):
        assert read_bookmark(text) == found._replace(replica="search")
    ahead = read_bookmark(STORED_AHEAD).ahead
    assert read_bookmark(STORED_AHEAD)._replace(ahead=[]) == found
    assert [(one, one.term, one.origin) for one in ahead] == [
        (wp.Position(1234, 6), 7, PLACES[0].origin)
    ]
    places = range(len(STORED))
    damaged = [STORED[:at] + STORED[at + 1 :] for at in places] + [STORED[:at] for at in places]
    damaged += [STORED[:at] + "_" + STORED[at + 1 :] for at in places if STORED[at] != "_"]
    others = ["b1.é", STORED * 2, None, STORED.encode(), PLACES[0].to_string(), bookmark_of([])]
    for wrong in [*damaged, *others, bookmark_of(PLACES * 2)]:
        with pytest.raises(wp.InvalidRequest, match="is not a bookmark"):
            read_bookmark(wrong)


@pytest.mark.parametrize(
    "stored",
    [
        (0, [[0]] * 9),
        (0, [[0]] * 9 + [[]]),
        (-1, [[0]] * 10),
        (0, [[1 << 63]] * 10),
        "text",
        (0, [[0]] * 10, "", [[1, 0, 0, -1, 0, 0]]),
        (0, [[1] * 200_000] * 10),
    ],
)
def test_a_right_checksum_does_not_make_nonsense_a_bookmark(stored):
    text = bookmarks._text_of(zlib.compress(msgpack.encode(stored), wbits=-15))
    with pytest.raises(wp.InvalidRequest, match="is not a bookmark"):
        read_bookmark(text)


def test_a_bookmark_of_256_busy_partitions_fits_into_a_header_and_needs_no_quoting():
    chance = random.Random(1)
    positions = [
        position_in(
            PartitionId(900 + at, at, TICK + chance.randrange(50_000)),
            (seq := chance.randrange(10**9)), 0, 2 * TICK + chance.randrange(10**6), seq, at % 4,
        )
        for at in range(256)
    ]  # fmt: skip
    text = bookmark_of(positions)
    assert whole(positions_in(text)) == whole(positions)
    assert re.fullmatch(r"b1\.[\w-]{1,4096}", text, re.ASCII)


@on_virtual_time
async def test_the_bookmark_of_a_list_is_that_of_the_state_after_it_whenever_it_is_asked():
    lists, expected = [], []
    async with database() as db, db.rows.replica(lists.append) as replica:
        for number in (0, 1, 1):
            written = await send(db.rows.partition(number), "a")
            await replica.wait_for(written)
            expected.append([written])
        expected.append([*(await db.client.broadcast(["rows"], b"b", barrier=True)).values()])
        await replica.catch_up()
        assert whole(positions_in(replica.bookmark)) == whole(replica.positions)
        everything = [position for some in expected for position in some]
        for count, messages in enumerate(lists, 1):
            found = read_bookmark(pickle.loads(pickle.dumps(messages)).bookmark)
            below = [one for one in everything if one < found.positions[one.partition]]
            assert whole(below) == whole(one for some in expected[:count] for one in some)
            assert found.messages == count
        assert len(lists) == 4


@pytest.mark.parametrize("form", ["bookmark", "list", "broadcast"])
@on_virtual_time
async def test_wait_for_returns_once_all_that_it_was_given_is_applied(form):
    async with (
        database() as db,
        db.rows.replica(Rows().apply) as ahead,
        db.rows.replica((state := Pausing()).apply) as replica,
        db.rows.partition(1).replica((part := Rows()).apply) as single,
    ):
        await replica.wait_for(ahead.bookmark)
        await replica.wait_for([])
        state.running.clear()
        if form == "broadcast":
            await db.client.create_channel("rows2")
            given = await db.client.broadcast(["rows2", "rows"], b"a")
        else:
            given = [await send(db.rows.partition(number), "a") for number in range(2)]
        await ahead.wait_for(given)
        given = ahead.bookmark if form == "bookmark" else given
        with pytest.raises(TimeoutError):
            await replica.wait_for(given, timeout_s=5)
        asyncio.get_running_loop().call_later(5, state.running.set)
        await replica.wait_for(given)
        await single.wait_for(given[1:] if form == "list" else given)
        assert (state.seen, part.seen) == (["a", "a"], ["a"])


@on_virtual_time
async def test_wait_for_refuses_what_belongs_to_another_channel():
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        other = await db.client.create_channel("other")
        await write_round(db, "a", replica)
        async with other.replica(Rows().apply) as stranger:
            for wrong in (stranger.bookmark, await db.client.broadcast(["other"], b""), [3], "7"):
                with pytest.raises(wp.InvalidRequest):
                    await replica.wait_for(wrong)


@on_virtual_time
async def test_a_state_whose_apply_has_raised_is_not_resumed():
    rows = []

    def apply(messages):
        rows.append(messages[0])
        raise OSError

    async with database(1) as db, db.rows.producer() as producer:
        replica = await db.rows.replica(apply)
        await producer.send_many([b"a", b"b"])
        with pytest.raises(OSError):
            await replica.catch_up()
        with pytest.raises(wp.InvalidRequest, match=r"let apply store messages\.bookmark"):
            await db.rows.replica(rows.extend, resume=replica.bookmark)
        await replica.close()


@on_virtual_time
async def test_a_bookmark_from_the_middle_of_apply_is_safe_for_every_use():
    """The state has the list already, but ``apply`` has not returned [C1700]."""
    rows, has_changed, may_return = [], asyncio.Event(), asyncio.Event()

    async def apply(messages):
        rows.extend(messages)
        has_changed.set()
        await may_return.wait()

    async with (
        database(1) as db,
        db.rows.replica(apply) as replica,
        db.rows.replica((slow := Pausing()).apply) as other,
        db.rows.producer() as producer,
    ):
        slow.running.clear()
        written = await producer.send(b"a", key="k", unchanged_since=replica.bookmark)
        await has_changed.wait()
        bookmark = replica.bookmark
        may_return.set()

        with pytest.raises(wp.InvalidRequest, match=r"let apply store messages\.bookmark"):
            await db.rows.replica(rows.extend, resume=bookmark)
        with pytest.raises(wp.Conflict) as caught:
            await producer.send(b"b", key="k", unchanged_since=bookmark)
        assert caught.value.position == written
        with pytest.raises(TimeoutError):
            await other.wait_for(bookmark, timeout_s=1)
        slow.running.set()
        await other.wait_for(bookmark)

        async with db.rows.replica(rows.extend, resume=replica.bookmark):
            assert len(rows) == 1
