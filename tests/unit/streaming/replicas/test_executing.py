"""``execute`` writes a message, and returns what the replica's ``apply`` has made of it."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, left_in
from tests.unit.streaming.replicas.test_falling_behind import fill_credit
from tests.unit.streaming.test_dead_letters import two_members
from tests.unit.streaming.test_redrive import move_log

import woodpecker as wp
from woodpecker.streaming.client.replicas import executing
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


class Refused(Exception):
    pass


class Node(Pausing):
    """The result of a message is its number in this state."""

    async def apply(self, messages):
        await super().apply(messages)
        if "poison" in self.lists[-1]:
            raise KeyError("poison")
        numbered = enumerate(self.lists[-1], len(self.seen) - len(messages))
        return [Refused(at) if text == "bad" else at for at, text in numbered]

    def execute(self, payload=b"a", **options):
        return self.replica.execute(self.producer, payload, **options)

    async def begin(self, payload=b"a", **options):
        call = asyncio.ensure_future(self.execute(payload, **options))
        await asyncio.sleep(1)
        assert not call.done()
        return call

    def after_writes(self, work):
        """Let something happen between a write and its acknowledgement."""
        send = self.producer.send

        async def late(message):
            position = await send(message)
            await work(position)
            return position

        self.producer.send = late


@asynccontextmanager
async def node_of(channel, **options):
    node = Node()
    async with node.of(channel, **options) as node.replica, channel.producer() as node.producer:
        node.channel = channel
        yield node
        executor = node.replica._executor
        assert executor is None or (executor._calls, executor._room.locked()) == ({}, False)


@asynccontextmanager
async def a_node(partitions=1):
    async with database(partitions) as db, node_of(db.rows) as node:
        yield node


async def durable_without_result(node, call, why):
    with pytest.raises(wp.OutcomeUnknown, match=f"written its message durably.*{why}") as raised:
        await call
    *_, last = [one async for one in node.channel.consume(start=raised.value.position, end="tail")]
    assert last.position == raised.value.position
    return raised.value


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_equal_messages_of_two_nodes_each_get_their_own_result(partitions):
    async with a_node(partitions) as one, node_of(one.channel) as other:
        calls = [node.execute(key="n") for _ in range(20) for node in (one, other)]
        assert sorted(await asyncio.gather(*calls)) == list(range(40))
        assert max(map(len, one.lists)) > 1


@on_virtual_time
async def test_an_error_is_raised_to_its_caller_alone():
    async with a_node() as node:
        calls = map(node.execute, (b"a", b"bad", b"c"))
        first, error, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, repr(error), last, await node.execute()) == (0, "Refused(1)", 2, 3)


@on_virtual_time
async def test_the_message_keeps_its_fields_and_can_be_sent_again():
    async with a_node() as node:
        await node.execute(key="k", properties={"p": "1"}, type="t")
        [first] = [one async for one in node.channel.consume(end="tail")]
        assert await node.execute(first) == 1
        assert await node.execute(wp.Message.tombstone("k")) == 2
        assert await node.execute(b"x" * (5 << 20)) == 3
        _, again, tombstone, _ = [one async for one in node.channel.consume(end="tail")]
        for one in (first, again):
            assert (one.payload, one.key, one.type) == (b"a", b"k", "t")
            assert list(one.properties) == [b"p", b"woodpecker.call"]
        assert tombstone.is_tombstone


@pytest.mark.parametrize("acknowledgement", ["late", "lost", "after the timeout", "after close"])
@on_virtual_time
async def test_a_result_counts_even_if_it_comes_before_the_acknowledgement(acknowledgement):
    async def delay(position):
        await node.replica.wait_for(position)
        if acknowledgement == "lost":
            raise wp.OutcomeUnknown("no answer")
        if acknowledgement == "after close":
            await node.replica.close()
        await asyncio.sleep(9 if acknowledgement == "after the timeout" else 1)

    async with a_node() as node:
        node.after_writes(delay)
        assert await node.execute(timeout_s=5) == 0


@on_virtual_time
async def test_a_message_that_a_snapshot_has_is_durable_without_a_result():
    async with database(1) as db, node_of(db.rows, save=None) as node:
        node.running.clear()
        await fill_credit(node.producer)
        call = await node.begin()
        async with Rows().of(db.rows) as saver:
            await saver.snapshot()
        node.replica._progress.reader.fail(wp.OutOfRange("trimmed"))
        node.running.set()
        await durable_without_result(node, call, "passed over it")
        assert (node.loads, node.seen[8:], await node.execute()) == (1, ["a"], 9)


@pytest.mark.deep
@on_virtual_time
async def test_a_message_that_compaction_has_removed_is_durable_without_a_result():
    async with database(1) as db:
        compaction = wp.streaming.Compaction(max_lag_ms=60_000)
        channel = await db.client.create_channel("latest", compact=compaction)
        async with node_of(channel, name=None, save=None, load=None) as node:
            node.running.clear()
            await fill_credit(node.producer)
            call = await node.begin(b"old", key="k")
            while "old" in await left_in(channel):
                await node.producer.send(b"new", key="k")
                await asyncio.sleep(600)
            node.running.set()
            with pytest.raises(wp.OutcomeUnknown, match=r"durably.*passed over it"):
                await call


@on_virtual_time
async def test_a_replica_that_fails_or_closes_says_that_the_write_is_durable():
    async with a_node() as node:
        error = await durable_without_result(node, node.execute(b"poison"), "KeyError")
        assert isinstance(error.__cause__, KeyError)
        with pytest.raises(KeyError):
            await node.execute()
    async with a_node() as node:
        node.running.clear()
        call = await node.begin()
        await node.replica.close()
        await durable_without_result(node, call, "Closed")
        with pytest.raises(wp.Closed):
            await node.execute(b"late")
        assert await left_in(node.channel) == "a"


@on_virtual_time
async def test_a_timeout_or_a_cancellation_leaves_nothing_behind():
    async with a_node() as node:
        node.running.clear()
        await durable_without_result(node, node.execute(timeout_s=1), "TimeoutError")
        cancelled = await node.begin()
        node.after_writes(lambda _: asyncio.sleep(2))
        with pytest.raises(wp.OutcomeUnknown, match="may have been written") as raised:
            await node.execute(timeout_s=1)
        assert raised.value.position is None
        cancelled.cancel()
        await asyncio.wait([cancelled])
        assert (cancelled.cancelled(), node.replica._executor._calls) == (True, {})
        node.running.set()
        assert await node.execute() == 3


@on_virtual_time
async def test_calls_beyond_the_bound_wait_before_they_write(monkeypatch):
    monkeypatch.setattr(executing, "MOST_CALLS", 2)
    async with a_node() as node:
        node.running.clear()
        calls = [await node.begin(payload) for payload in (b"a", b"b", b"c")]
        with pytest.raises(TimeoutError, match="has written nothing"):
            await node.execute(b"d", timeout_s=1)
        assert await left_in(node.channel) == "a b"
        node.running.set()
        assert await asyncio.gather(*calls) == [0, 1, 2]

        node.running.clear()
        calls = [await node.begin(payload) for payload in (b"e", b"f", b"g")]
        await node.replica.close()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, errors)) == [wp.OutcomeUnknown, wp.OutcomeUnknown, wp.Closed]
        assert await left_in(node.channel) == "a b c e f"


@on_virtual_time
async def test_results_arrive_while_partitions_are_added_and_the_log_moves():
    async def count(key):
        results = []
        while not changes.done():
            results.append(await node.execute(b"%d:%d" % (key, len(results)), key=str(key)))
            await asyncio.sleep(0.5)
        return results

    async def change():
        await move_log(service, await service.client.alter_channel("rows", partitions=4))

    async with two_members() as service:
        channel = await service.client.create_channel("rows", partitions=2)
        async with node_of(channel) as node:
            changes = asyncio.ensure_future(change())
            for key, results in enumerate(await asyncio.gather(*map(count, range(6)))):
                assert len(results) > 3
                assert [node.seen[at] for at in results] == [
                    f"{key}:{number}" for number in range(len(results))
                ]
            await changes


@pytest.mark.parametrize(
    ("apply", "why"),
    [(len, "of type int"), (lambda _: [], "a list of 0 for a list of 1"), (list.clear, None)],
)
@on_virtual_time
async def test_apply_returns_a_result_for_each_message_or_none(apply, why):
    async with a_node() as node, node.channel.replica(apply) as node.replica:
        if why is None:
            assert await node.execute() is None
        else:
            await durable_without_result(node, node.execute(), why)
        assert node.replica.ended_by is None


@on_virtual_time
async def test_what_could_never_get_a_result_is_refused_and_writes_nothing():
    async with database(2) as db, node_of(db.rows.partition(1)) as node:
        async with db.rows.producer() as everywhere:
            with pytest.raises(wp.InvalidRequest, match="on the same partition"):
                await node.replica.execute(everywhere, b"a")
        async with node.channel.replica(len, until=node.replica.bookmark) as past:
            with pytest.raises(wp.InvalidRequest, match="until="):
                await past.execute(node.producer, b"a")
        for wrong in ({"payload": "text"}, {"timeout_s": -1}, {"key": b"k" * 5_000}):
            with pytest.raises(wp.InvalidRequest):
                await node.execute(**wrong)
        assert (await left_in(db.rows), await node.execute()) == ("", 0)

        async def apply(_):
            await own.execute(node.producer, b"again")

        async with node.channel.replica(apply, resume=node.replica.bookmark, name="state") as own:
            with pytest.raises(wp.OutcomeUnknown, match="own function"):
                await own.execute(node.producer, b"b")
