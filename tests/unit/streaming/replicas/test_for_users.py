"""What users need to test their ``apply``, and to understand why a replica has ended."""

import pytest
from tests.unit.streaming.replicas.kit import Rows, database, send, with_snapshots, write_round

import woodpecker as wp
from woodpecker.streaming import MessageList
from woodpecker.streaming.core.bookmarks import positions_in
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


def test_a_unit_test_builds_a_list_with_positions_a_barrier_and_a_bookmark():
    row = wp.Message(b"a", key="k", properties={"p": "q"}).as_received(wp.Position(7), partition=2)
    barrier = wp.Message(b"b", type="schema").as_received(wp.Position(3, 1), barrier=True)
    assert (row.position.seq, row.position.partition, row.partition) == (7, 2, 2)
    assert (row.key, row.properties["p"], row.broadcast) == (b"k", b"q", None)
    assert (barrier.broadcast.is_barrier, barrier.type, barrier.pairs) == (True, "schema", ())
    assert row.id != barrier.id
    ends = positions_in(MessageList([row, barrier, wp.Message(b"")]).bookmark)
    assert [(end.partition, end.seq, end.index) for end in ends] == [(0, 3, 2), (2, 7, 1)]
    assert positions_in(MessageList([wp.Message(b"")]).bookmark) == [wp.Position(0)]
    assert MessageList([row], "mine").bookmark == "mine"
    for position, options in ((7, {}), (wp.Position(-1), {}), (row.position, {"barrier": True})):
        with pytest.raises(wp.InvalidRequest):
            row.as_received(position, **options)


@on_virtual_time
async def test_a_constructed_barrier_is_sent_as_an_ordinary_message():
    async with database(1) as db:
        async with db.rows.producer() as producer:
            await producer.send(wp.Message(b"b").as_received(wp.Position(0), barrier=True))
        message = await anext(db.rows.consume())
        assert (message.broadcast, message.pairs) == (None, ())


@pytest.mark.parametrize("count", [3, 500])
@on_virtual_time
async def test_the_error_of_apply_names_its_list_and_the_message_that_it_held(count):
    def apply(messages):
        for row in messages:
            int(row.payload)

    async with database(1) as db:
        rows = [wp.Message(b"x" if at == 1 else b"1", key=f"k{at}") for at in range(count)]
        async with db.rows.producer() as producer:
            await producer.send_many(rows)
        with pytest.raises(ValueError, match="invalid literal") as raised:
            await db.rows.replica(apply)
        stored = [message async for message in db.rows.consume(end="tail")]
        (note,) = raised.value.__notes__
        assert f"'row' held {stored[1]!r}, position {stored[1].position.to_string()}" in note
        assert stored[0].position.to_string() in note and stored[-1].position.to_string() in note
        assert ("k2'" in note, len(note) < 600) == (count == 3, True)


@on_virtual_time
async def test_a_dropped_channel_is_called_by_its_name():
    async with database() as db:
        replica = await db.rows.replica(Rows().apply)
        never = wp.Position(10**6).of((await send(db.rows, "a")).origin)
        await db.client.delete_channel("rows")
        with pytest.raises(wp.NotFound, match=r"'rows(:1)?'.*was deleted"):
            await replica.wait_for(never)
        with pytest.raises(wp.NotFound, match=r"'rows(:1)?'.*was deleted"):
            await db.rows.replica(Rows().apply)


@on_virtual_time
async def test_a_name_that_is_too_long_for_its_partitions_is_refused_with_its_own_length():
    async with database() as db:
        with pytest.raises(wp.InvalidRequest, match=r"200 characters.* at most 198 .*':3'"):
            await db.client.create_channel("n" * 200, partitions=4)
        await db.client.create_channel("n" * 198, partitions=4)


@on_virtual_time
async def test_the_description_says_when_a_forced_trim_has_passed_all_snapshots():
    async def problems():
        return [replica.problem for replica in await db.rows.replicas()]

    async with database() as db:
        await with_snapshots(db, "abc")
        async with Rows().of(db.rows) as replica:
            await write_round(db, "d", replica)
            assert await problems() == [None]
            await db.rows.trim("latest", force=True)
            (problem,) = await problems()
            assert "no node can start" in problem and "still running" in problem
            await replica.snapshot()
            assert await problems() == [None]
