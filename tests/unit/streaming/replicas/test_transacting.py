"""``transact`` runs a function on the state, and writes its result if that state still holds."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from types import MappingProxyType

import pytest
from tests.unit.kafka.distant_kit import a_distant_service, set_trip_ms, timed
from tests.unit.streaming.replicas.kit import Rows, database

import woodpecker as wp
from woodpecker.streaming.client.replicas import transacting
from woodpecker.streaming.client.replicas.ordered_reader import OrderedReader
from woodpecker.streaming.client.replicas.transacting import delay_ms
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


class Taken(Exception):
    pass


class Node:
    """A table of numbers, which applies only while ``running`` is set."""

    def __init__(self):
        self.values, self.runs, self.running = {}, 0, asyncio.Event()
        self.running.set()

    async def apply(self, messages):
        await self.running.wait()
        for message in messages:
            if message.is_tombstone:
                del self.values[message.key.decode()]
            else:
                self.values[message.key.decode()] = int(message.payload)

    def transact(self, keys, function, **options):
        def counted():
            self.runs += 1
            return function()

        return self.replica.transact(self.producer, keys, counted, **options)

    def increment(self, key="n", **options):
        return self.transact([key], lambda: put(key, self.values.get(key, 0) + 1), **options)


def put(key, value):
    return wp.Message(b"%d" % value, key=key)


@asynccontextmanager
async def node_of(channel):
    node = Node()
    async with channel.replica(node.apply) as node.replica, channel.producer() as node.producer:
        yield node


@asynccontextmanager
async def a_node(partitions=1):
    async with database(partitions) as db, node_of(db.rows) as node:
        node.db = db
        yield node


def moves(key, before, after):
    return partition_of(key, before) != partition_of(key, after)


async def stored(channel):
    return [(one.key.decode(), one.payload) async for one in channel.consume(end="tail")]


def before_writes(node, work, times=1):
    """Let something happen between the function and its write."""
    send_many, left = node.producer.send_many, iter(range(times))

    async def late(*messages, **condition):
        if next(left, None) is not None:
            await work()
        return await send_many(*messages, **condition)

    node.producer.send_many = late


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_it_returns_the_positions_once_the_write_is_applied(partitions):
    async with a_node(partitions) as node:
        [position] = await node.increment()
        assert (node.values, node.runs) == ({"n": 1}, 1)
        assert [one.position async for one in node.db.rows.consume(end="tail")] == [position]
        await node.transact(["n"], lambda: wp.Message.tombstone("n"))
        assert node.values == {}


@on_virtual_time
async def test_without_a_conflict_it_takes_as_long_as_one_write():
    async with a_distant_service() as service:
        channel = await service.native.create_channel("t", partitions=2)
        async with node_of(channel) as node:
            await node.increment()
            _, trips = await timed(node.increment())
            assert (int(trips), node.runs) == (1, 2)
            set_trip_ms(service, 0)


@pytest.mark.parametrize(
    ("reads", "other", "runs"),
    [(["a"], "a", 2), (["a"], "undeclared", 2), (["a"], "b", 1), ("all", "b", 2)],
)
@on_virtual_time
async def test_it_runs_again_if_a_key_that_it_reads_or_writes_has_changed(reads, other, runs):
    async with a_node() as node:
        # The leader remembers keys only from the first conditional write on.
        await node.increment()
        node.runs = 0
        before_writes(node, lambda: node.producer.send(put(other, 7)))
        await node.transact(reads, lambda: put("undeclared", node.values.get(other, 0)))
        assert (node.runs, node.values["undeclared"]) == (runs, 7 * (runs - 1))
        assert len(await stored(node.db.rows)) == 3


@on_virtual_time
async def test_sixteen_replicas_that_increment_one_key_all_end():
    async def count(node):
        for _ in range(3):
            await node.increment()

    async with database(1) as db, AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node_of(db.rows)) for _ in range(16)]
        await asyncio.gather(*map(count, nodes))
        assert await stored(db.rows) == [("n", b"%d" % n) for n in range(1, 49)]
        assert sum(node.runs for node in nodes) > 48


@on_virtual_time
async def test_callers_of_one_replica_take_turns_and_leave_no_locks():
    async def add(*keys):
        await node.transact(keys, lambda: [put(key, node.values.get(key, 0) + 1) for key in keys])

    async with a_node() as node:
        await asyncio.gather(*(add(*keys) for keys in ["ab", "ba", "bc", "c"] * 5))
        assert (node.values, node.runs) == ({"a": 10, "b": 15, "c": 10}, 20)
        assert not node.replica._transactor._turns


@on_virtual_time
async def test_callers_with_other_keys_do_not_wait_for_each_other():
    async with a_distant_service() as service:
        channel = await service.native.create_channel("t")
        async with node_of(channel) as node:
            _, trips = await timed(asyncio.gather(*(node.increment(str(n)) for n in range(50))))
            assert trips < 3
            set_trip_ms(service, 0)


@pytest.mark.parametrize("verdict", [None, [], Taken, wp.Conflict("its own"), TimeoutError])
@on_virtual_time
async def test_a_result_without_a_write_is_never_stale(verdict, monkeypatch):
    def needs_n():
        if "n" in node.values:
            return put("n", 8)
        if verdict:
            raise verdict
        return verdict

    async def late(reader):
        step = await take(reader)
        await asyncio.sleep(1)
        return step

    take = OrderedReader.next
    monkeypatch.setattr(OrderedReader, "next", late)
    async with a_node() as node:
        await node.producer.send(put("n", 7))
        await node.transact(["n"], needs_n, timeout_s=60)
        assert (node.values, node.runs) == ({"n": 8}, 2)


@on_virtual_time
async def test_a_proven_result_is_returned_or_raised_after_one_run():
    def refuse():
        raise Taken

    async with a_node() as node:
        assert await node.transact(["n"], lambda: None) == []
        with pytest.raises(Taken):
            await node.transact(["n"], refuse)
        assert (node.runs, await stored(node.db.rows)) == (2, [])


@on_virtual_time
async def test_nothing_is_applied_while_an_async_function_or_a_generator_runs():
    async def slow():
        before = dict(node.values)
        if not before:
            await node.producer.send(put("n", 7))
        await asyncio.sleep(1)
        assert node.values == before
        return put("n", before.get("n", 0) + 1)

    def both():
        yield from (put(key, node.values["n"]) for key in "ab")

    async with a_node() as node:
        await node.transact(["n"], slow)
        await node.transact(["n"], both)
        assert node.values == {"n": 8, "a": 8, "b": 8}


@on_virtual_time
async def test_the_function_waits_for_a_list_that_is_half_applied():
    async with a_node() as node:
        node.running.clear()
        await node.producer.send(put("n", 7))
        await asyncio.sleep(1)
        call = asyncio.create_task(node.increment())
        await asyncio.sleep(1)
        assert node.runs == 0
        node.running.set()
        await call
        assert (node.values, node.runs) == ({"n": 8}, 1)


@on_virtual_time
async def test_a_function_that_waits_for_its_own_replica_is_refused():
    async with a_node() as node:
        for function in (node.increment, node.replica.catch_up):
            with pytest.raises(wp.InvalidRequest, match="own function"):
                await node.transact(["n"], function)


@on_virtual_time
async def test_a_timeout_says_whether_the_write_may_have_happened():
    async with a_node() as node:
        with pytest.raises(TimeoutError, match="written nothing"):
            await node.transact(["n"], lambda: asyncio.sleep(9), timeout_s=1)
        before_writes(node, lambda: asyncio.sleep(9))
        with pytest.raises(wp.OutcomeUnknown, match="may have been written"):
            await node.increment(timeout_s=1)
        node.running.clear()
        with pytest.raises(wp.OutcomeUnknown, match="has written at position"):
            await node.increment(timeout_s=1)
        node.running.set()
        await node.increment()
        assert node.values == {"n": 2}


@on_virtual_time
async def test_an_unknown_outcome_is_not_retried():
    async def lose_the_answer():
        raise wp.OutcomeUnknown("no answer")

    async with a_node() as node:
        before_writes(node, lose_the_answer)
        with pytest.raises(wp.OutcomeUnknown, match="no answer"):
            await node.increment()
        assert node.runs == 1


@on_virtual_time
async def test_a_replica_that_ends_on_the_write_does_not_hide_it():
    async with a_node() as node:
        with pytest.raises(wp.OutcomeUnknown, match="Do not write it again") as raised:
            await node.transact(["n"], lambda: wp.Message(b"no number", key="n"))
        assert isinstance(raised.value.__cause__, ValueError)
        with pytest.raises(ValueError, match="no number"):
            await node.increment()


@on_virtual_time
async def test_a_cancelled_call_gives_up_its_turn():
    async with a_node() as node:
        slow = node.transact(["n"], lambda: asyncio.sleep(99))
        calls = [asyncio.create_task(one) for one in (slow, node.increment(), node.increment())]
        await asyncio.sleep(1)
        calls[1].cancel()
        calls[0].cancel()
        await calls[2]
        assert node.values == {"n": 1}


@on_virtual_time
async def test_a_call_that_always_conflicts_gives_up():
    async def overtake():
        await node.producer.send(put("n", 0))
        await asyncio.sleep(30)

    async with a_node() as node:
        before_writes(node, overtake, times=1_000)
        with pytest.raises(wp.Conflict, match="has written nothing"):
            await node.increment()
        assert (node.values, node.runs) == ({"n": 0}, transacting.LEAST_ATTEMPTS)


@pytest.mark.parametrize(("before", "after"), [(1, 4), (3, 5)])
@pytest.mark.parametrize("is_amid_a_call", [False, True])
@on_virtual_time
async def test_keys_that_added_partitions_move_lose_no_update(before, after, is_amid_a_call):
    async def grow():
        for key in keys:
            await node.producer.send(put(key, 7))
        await node.db.client.alter_channel("rows", partitions=after)

    async with a_node(before) as node:
        keys = sorted("abcdefgh", key=lambda key: not moves(key.encode(), before, after))
        if is_amid_a_call:
            before_writes(node, grow)
        else:
            await grow()
        for key in keys:
            await node.increment(key)
        assert Counter(node.values.values()) == {8: len(keys)}


@on_virtual_time
async def test_a_replica_of_one_partition_takes_only_that_partitions_producer():
    async with database(2) as db, node_of(db.rows.partition(1)) as node:
        await node.increment()
        assert node.values == {"n": 1}
        for channel in (db.rows, db.rows.partition(0)):
            async with channel.producer() as node.producer:
                with pytest.raises(wp.InvalidRequest, match="on the same partition"):
                    await node.increment()


@on_virtual_time
async def test_a_replica_of_the_channel_takes_the_producer_of_a_partition():
    async with a_node(2) as node, node.db.rows.partition(1).producer() as node.producer:
        await node.transact(["a", "b"], lambda: [put(key, 1) for key in "abcdef"])
        assert len(node.values) == 6


@on_virtual_time
async def test_a_replica_of_the_past_is_refused():
    async with a_node() as node:
        await node.increment()
        async with node.db.rows.replica(len, until=node.replica.bookmark) as past:
            with pytest.raises(wp.InvalidRequest, match="until="):
                await past.transact(node.producer, ["n"], lambda: put("n", 0))


@on_virtual_time
async def test_a_call_goes_on_with_the_snapshot_that_replaces_an_overtaken_state():
    def add():
        seen.append(list(slow.seen))
        return wp.Message(b"%d" % len(slow.seen), key="n")

    async with database(1) as db, db.rows.producer() as producer:
        slow, seen = Rows(), []
        async with (
            slow.of(db.rows, db.saved, save=None) as replica,
            Rows().of(db.rows, db.saved) as saver,
        ):
            await saver.transact(producer, ["n"], lambda: wp.Message(b"0", key="n"))
            await saver.snapshot()
            replica._progress.reader.fail(wp.OutOfRange("trimmed"))
            await replica.transact(producer, ["n"], add)
            assert (slow.loads, slow.seen, seen[-1]) == (1, ["0", "1"], ["0"])


@on_virtual_time
async def test_wrong_arguments_are_refused_and_write_nothing():
    async with a_node(2) as node:
        transact, other = node.replica.transact, await node.db.client.create_channel("other")
        async with other.producer() as foreign:
            for call, text in [
                (lambda: transact(foreign, ["n"], lambda: None), "on the same channel"),
                (lambda: transact(other, ["n"], lambda: None), "needs an open producer"),
                (lambda: transact(node.producer, ["n"], put("n", 1)), "needs a function"),
                (lambda: node.transact("ann", list), "a list of the keys"),
                (lambda: node.transact([7], list), "a key must be"),
                (lambda: node.transact(["n"], lambda: True), "return a Message"),
                (lambda: node.transact(["n"], lambda: "text"), "return a Message"),
                (lambda: node.transact(["n"], lambda: MappingProxyType({b"n": b"1"})), "a Message"),
                (lambda: node.producer.send_many({b"n": b"1"}), "not a mapping"),
                (lambda: node.transact(list("abcdef"), lambda: put("a", 1)), "partition"),
                (lambda: node.increment(timeout_s=-1), "timeout_s"),
            ]:
                with pytest.raises(wp.InvalidRequest, match=text):
                    await call()
        assert await stored(node.db.rows) == await stored(other) == []


def test_delays_grow_up_to_a_bound_and_every_other_attempt_has_none():
    assert [delay_ms(count, 10, 0.5) for count in (1, 2, 3, 4, 16, 100)] == [0, 10, 0, 20, 20, 20]
    assert delay_ms(2, 30_000, 1.0) == transacting.MOST_DELAY_MS


@on_virtual_time
async def test_all_keys_need_a_producer_of_one_partition():
    async with a_node(2) as node:
        with pytest.raises(wp.InvalidRequest, match="only one of the 2 partitions"):
            await node.transact("all", lambda: put("sum", sum(node.values.values())))
        assert await node.transact("all", lambda: None) == await stored(node.db.rows) == []
        async with node.db.rows.partition(1).producer() as producer:
            await node.replica.transact(producer, "all", lambda: put("sum", 0))
        assert node.values == {"sum": 0}


@on_virtual_time
async def test_all_keys_are_refused_once_the_channel_has_grown():
    async with a_node() as node:
        before_writes(node, lambda: node.db.client.alter_channel("rows", partitions=2))
        with pytest.raises(wp.InvalidRequest, match="only one of the 2 partitions"):
            await node.transact("all", lambda: put("sum", 0))
        assert await stored(await node.db.client.open_channel("rows")) == []
