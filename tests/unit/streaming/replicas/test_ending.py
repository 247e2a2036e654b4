"""Where a reader with an end stops [C1181]."""

import pytest
from tests.unit.streaming.replicas.scripted_kit import Channel

from woodpecker.streaming.core.read.replica_order import End, count_before
from woodpecker.streaming.core.values import Position
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


def at_tick(channel, tick):
    return [End(Position(leader.next_seq), tick) for leader in channel.leaders]


@pytest.mark.parametrize("is_grown", [False, True])
@pytest.mark.parametrize(
    ("tick", "expected"),
    [(10, ""), (11, "a b"), (21, "a b c"), (31, "a b c"), (41, "X1 a b c d"), (99, "X1 a b c d e")],
)
@on_virtual_time
async def test_an_end_in_time_tears_no_batch_and_no_barrier(is_grown, tick, expected):
    channel = Channel(2, is_grown=is_grown)
    first, second = channel.leaders
    first.write(10, "a", "b")
    second.write(20, "c")
    channel.barrier(1, [0, 1], written=[0], tick=25)
    first.write(30, "d")
    channel.barrier(1, [0, 1], written=[1], tick=40)
    second.write(50, "e")
    async with channel.followed(until=at_tick(channel, tick)):
        assert " ".join(sorted(await channel.applied())) == expected
        assert channel.has_ended


@on_virtual_time
async def test_partitions_that_wait_for_an_ended_one_through_others_end_too():
    channel = Channel(4)
    channel.barrier(1, [1, 2], written=[1], tick=5)
    channel.barrier(2, [0, 1], tick=6)
    channel.barrier(1, [1, 2], written=[2], tick=20)
    channel.leaders[3].write(1, "unnamed")
    async with channel.followed(until=at_tick(channel, 10)[:3]):
        assert (await channel.applied(), channel.has_ended) == ([], True)


@on_virtual_time
async def test_a_reader_does_not_end_before_a_slow_partition_has():
    channel = Channel(2)
    channel.barrier(1, [0, 1], tick=5)
    channel.leaders[1].is_slow = True
    async with channel.followed(until=at_tick(channel, 10)):
        assert (await channel.applied(), channel.has_ended) == ([], False)
        channel.leaders[1].is_slow = False
        channel.leaders[1].deliver()
        assert (await channel.applied(), channel.has_ended) == (["X1"], True)


@pytest.mark.parametrize(
    ("end", "count"), [((4, 0), 0), ((4, 1), 1), ((5, 0), 1), ((5, 1), 3), ((6, 0), 3), ((9, 0), 4)]
)
def test_an_end_at_a_position_tears_no_transaction(end, count):
    batch = [Position(4), Position(5, 0), Position(5, 1), Position(6)]
    assert count_before(batch, End(Position(*end))) == count
