"""A finished channel takes no more messages, and its readers end after the last one [C1800]."""

import asyncio

import pytest
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, send, served
from tests.unit.streaming.test_conditions import bookmark, outcomes, payloads

import woodpecker as wp
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.coordinator import changing
from woodpecker.streaming.coordinator.broadcast_appends import BroadcastAppends
from woodpecker.streaming.core.features import FINISHES
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.write.finishing import finish
from woodpecker.streaming.requests import ListChannels
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


async def to_end(messages):
    async with asyncio.timeout(60):
        return [one.payload.decode() async for one in messages]


async def subscribed(channel, name="reader", **options):
    async with asyncio.timeout(60), channel.subscribe(name, **options) as subscription:
        seen = []
        async for message in subscription:
            seen.append(message.payload.decode())
            await subscription.ack(message)
        return seen


async def replicated(channel):
    async with channel.replica((state := Rows()).apply) as replica:
        await replica.wait_finished(timeout_s=60)
        assert replica.is_finished
        return state.seen


async def in_batches(channel):
    async with asyncio.timeout(60):
        return [one.payload.decode() async for some in channel.consume_batches() for one in some]


def all_readers(channel, name="first"):
    return asyncio.gather(
        to_end(channel.consume()),
        in_batches(channel),
        subscribed(channel, name),
        subscribed(channel, f"{name}-jobs", shared=True, dead_letters=""),
        replicated(channel),
    )


async def check_finished(channel, texts, name="later"):
    assert await channel.is_finished()
    assert await all_readers(channel, name) == [texts] * 5
    with pytest.raises(wp.ChannelFinished, match="is finished") as caught:
        await send(channel, "late")
    assert not caught.value.retryable


def leader_of(db):
    return db.member.node.leader_of(db.rows.pchannel)


@pytest.mark.parametrize("count", [0, 3])
@on_virtual_time
async def test_all_readers_end_after_the_last_message(count):
    async with database(1) as db:
        texts, waiting = [f"m{at}" for at in range(count)], all_readers(db.rows)
        for text in texts:
            await send(db.rows, text)
        await asyncio.sleep(5)
        assert not waiting.done()
        assert not await db.rows.is_finished()
        await db.rows.finish()
        assert await waiting == [texts] * 5
        await db.rows.finish()
        await check_finished(db.rows, texts)
        assert await all_readers(db.rows) == [texts, texts, [], [], texts]
        assert await to_end(db.rows.consume("latest")) == []
        assert await to_end(db.rows.consume(where=wp.Where(type="other"))) == []


@on_virtual_time
async def test_readers_without_credit_get_everything_first():
    async with database(1) as db:
        texts = [f"{at:03}" * 30_000 for at in range(120)]
        slow = db.rows.consume()
        await send(db.rows, texts[0])
        await anext(slow)
        await send(db.rows, *texts[1:])
        await db.rows.finish()
        await asyncio.sleep(10)
        assert await to_end(slow) == texts[1:]
        await check_finished(db.rows, texts)


@on_virtual_time
async def test_the_end_outlasts_archiving_a_trim_and_a_restart():
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store, partitions=1) as db:
            other = await db.client.create_channel("other")
            await send(db.rows, "a")
            kept = await send(db.rows, "b")
            await db.rows.finish()
            for _ in range(4):
                await send(other, "x" * 500_000)
                await asyncio.sleep(200)
            assert leader_of(db).sequencer.fold.archives.of(db.rows.vcid).slices
        async with served(store) as db:
            await check_finished(db.rows, ["a", "b"])
            await db.rows.trim(kept)
            assert await to_end(db.rows.consume()) == ["b"]
            with pytest.raises(wp.OutOfRange):
                await to_end(db.rows.consume(wp.Position(kept.seq - 1)))
            await db.rows.trim("latest")
            assert await to_end(db.rows.consume()) == []
            assert await subscribed(db.rows, "new") == []
            assert await subscribed(db.rows, "jobs", shared=True, dead_letters="") == []
            await db.client.delete_channel("rows")
            await send(await db.client.create_channel("rows"), "anew")


@on_virtual_time
async def test_waits_for_read_points_still_end():
    async with database(1) as db:
        other = await db.client.create_channel("other")
        await send(db.rows, "a")
        await db.rows.finish()
        reader = db.rows.consume()
        async with (
            db.rows.subscribe("reader") as subscription,
            (state := Rows()).of(db.rows) as replica,
        ):
            await to_end(reader)
            (last,) = [one async for one in subscription]
            await subscription.ack(last)
            await send(other, "moves the log on")
            for follower in (reader, subscription, replica):
                await follower.catch_up(timeout_s=5)
            await replica.snapshot()
        assert state.seen == ["a"]
        assert await to_end(db.rows.consume(await reader.positions())) == []
        assert (await db.rows.lag("reader")).messages == 0


@on_virtual_time
async def test_a_replica_is_finished_only_once_it_has_applied_everything():
    async with database(1) as db, db.rows.replica((state := Pausing()).apply) as replica:
        state.running.clear()
        await send(db.rows, "a", "b")
        await db.rows.finish()
        with pytest.raises(TimeoutError):
            await replica.wait_finished(timeout_s=10)
        state.running.set()
        await replica.wait_finished(timeout_s=10)
        assert state.seen == ["a", "b"]


@on_virtual_time
async def test_workers_end_only_when_the_jobs_of_all_are_done():
    async with database(1) as db:
        await send(db.rows, "job")
        await db.rows.finish()
        async with db.rows.subscribe("jobs", shared=True, dead_letters="") as holder:
            (job,) = await holder.take(1)
            done = []
            async with db.rows.subscribe("jobs", shared=True) as idle:

                async def work(message):
                    done.append(message.delivery_count)

                running = asyncio.ensure_future(idle.run(work))
                await asyncio.sleep(5)
                await holder.nack(job, delay_s=5)
                await asyncio.sleep(4)
                assert not running.done()
                await asyncio.wait_for(running, 10)
            assert done == [2]
            assert await holder.take(1) == []


@pytest.mark.parametrize("ordered", [None, "key"])
@on_virtual_time
async def test_workers_wait_for_a_delayed_job(ordered):
    async with database(1) as db:
        async with db.rows.producer() as producer:
            await producer.send(b"later", key="a", deliver_after_s=30)
            await producer.send(b"now", key="b")
        await db.rows.finish()
        options = {"shared": True, "dead_letters": "", "ordered": ordered}
        assert await subscribed(db.rows, **options) == ["now", "later"]


@on_virtual_time
async def test_dead_letters_wait_for_another_channel_and_keep_no_worker():
    async with database(1) as db:
        closed, spare = [await db.client.create_channel(name) for name in ("closed", "spare")]
        await send(db.rows, "bad")
        async with db.rows.subscribe("jobs", shared=True, dead_letters="closed") as jobs:
            await asyncio.gather(closed.finish(), db.rows.finish())
            async with asyncio.timeout(10):
                async for job in jobs:
                    await jobs.reject(job)
        await asyncio.sleep(10)
        assert "is finished" in repr(await db.rows.describe_queue("jobs"))
        await db.rows.alter_queue("jobs", dead_letters="spare")
        await asyncio.sleep(10)
        assert (await payloads(closed), await payloads(spare)) == ([], [b"bad"])


@on_virtual_time
async def test_transactions_large_and_ephemeral_messages_are_refused():
    async with database(1) as db, db.rows.producer("named") as producer:
        await producer.send(b"kept")
        with pytest.raises(wp.ChannelFinished):  # noqa: PT012  the commit raises it
            async with producer.transaction() as transaction:
                await transaction.send(b"undecided")
                await asyncio.sleep(0.1)
                assert leader_of(db).sequencer.fold.open
                with pytest.raises(wp.Conflict, match="a transaction"):
                    await db.rows.finish(unchanged_since=await db.rows.read_point())
                await db.rows.finish()
        assert not leader_of(db).sequencer.fold.open
        for call in (
            lambda: producer.send(b"x" * (20 << 20)),
            lambda: producer.send(b"x", ephemeral=True),
            lambda: producer.send_many([b"x", b"y"]),
        ):
            with pytest.raises(wp.ChannelFinished):
                await call()
        await asyncio.sleep(200)
        await check_finished(db.rows, ["kept"])


@on_virtual_time
async def test_a_finish_between_the_chunks_of_a_message_leaves_none_of_it():
    async with database(1) as db, db.rows.producer() as producer:
        leader, reading = leader_of(db), asyncio.ensure_future(to_end(db.rows.consume()))
        sending = asyncio.ensure_future(producer.send(b"x" * (40 << 20)))
        while not leader.sequencer.fold.open:
            await leader.sequencer.next_write()
        await finish(leader, db.rows.vcid)
        with pytest.raises(wp.ChannelFinished):
            await sending
        assert await reading == []


@pytest.mark.parametrize("form", ["position", "text", "bookmark", "read point"])
@on_virtual_time
async def test_a_condition_fails_after_any_later_write(form):
    async with database(1) as db:
        other = await db.client.create_channel("other")

        async def write(text):
            position = await send(db.rows, text)
            await send(other, text)
            return {
                "position": position,
                "text": position.to_string(),
                "bookmark": await bookmark(db.rows),
                "read point": await db.rows.read_point(),
            }[form]

        old, new = await write("a"), await write("b")
        with pytest.raises(wp.Conflict, match="written to after"):
            await db.rows.finish(unchanged_since=old)
        with pytest.raises(wp.InvalidRequest, match="does not belong"):
            await other.finish(unchanged_since=new)
        with pytest.raises(wp.InvalidRequest, match="check nothing"):
            await db.rows.finish(unchanged_since=None)
        assert not await db.rows.is_finished()
        for _ in range(2):
            await db.rows.finish(unchanged_since=new)
        with pytest.raises(wp.Conflict):
            await db.rows.finish(unchanged_since=old)


@on_virtual_time
async def test_only_the_same_channel_with_one_partition_is_finished():
    async with database(2) as db:
        for handle in (db.rows, db.rows.partition(0)):
            with pytest.raises(wp.InvalidRequest, match="'rows' has several partitions"):
                await handle.finish()
        with pytest.raises(wp.InvalidRequest, match="is a partition of 'rows'"):
            await db.rows.partition(1).finish()
        old = await db.client.create_channel("chat")
        await db.client.delete_channel("chat")
        new = await db.client.create_channel("chat")
        with pytest.raises(wp.NotFound):
            await old.finish()
        await new.finish()
        with pytest.raises(wp.ChannelFinished, match="cannot get more partitions"):
            await db.client.alter_channel("chat", partitions=2)
        await db.client.alter_channel("chat", retention_age_s=3600)


@on_virtual_time
async def test_a_growth_that_meets_a_finish_is_undone(monkeypatch):
    async with database(1) as db:

        async def finish_and_cut(*args):
            await finish(leader_of(db), db.rows.vcid)
            await cut_all(*args)

        cut_all = changing.cut_all
        monkeypatch.setattr(changing, "cut_all", finish_and_cut)
        await send(db.rows, "a")
        with pytest.raises(wp.ChannelFinished):
            await db.client.alter_channel("rows", partitions=3)
        await asyncio.sleep(30)
        listed = await ask_coordinator(db.client.environment, ListChannels(parts=True), "list")
        assert [(one.name, one.partitions) for one in listed.channels] == [("rows", 1)]
        assert list(leader_of(db).sequencer.fold.vchannels) == [db.rows.vcid]
        await check_finished(await db.client.alter_channel("rows", retention_age_s=3600), ["a"])


@pytest.mark.parametrize("order", [1, -1])
@on_virtual_time
async def test_either_a_growth_or_a_finish_wins(order):
    async with database(1) as db:
        calls = [db.rows.finish(), db.client.alter_channel("rows", partitions=2)]
        finished, grown = (await outcomes(*calls[::order]))[::order]
        assert isinstance(finished, wp.InvalidRequest) != isinstance(grown, wp.ChannelFinished)
        now = await db.client.open_channel("rows")
        assert (now.partitions, await now.is_finished()) == ((2, False) if finished else (1, True))


@on_virtual_time
async def test_a_barrier_reaches_all_its_channels_or_none(monkeypatch):
    async def late_send(self, channel, *args):
        await asyncio.sleep(3 * (channel == "rows"))
        return await original(self, channel, *args)

    original = BroadcastAppends._send
    monkeypatch.setattr(BroadcastAppends, "_send", late_send)
    async with database(1) as db:
        other = await db.client.create_channel("other", partitions=2)

        def barrier(key):
            return db.client.broadcast(["rows", "other"], key.encode(), key=key, barrier=True)

        begun = asyncio.ensure_future(barrier("begun"))
        await asyncio.sleep(1)
        await db.rows.finish()
        assert await begun == await barrier("begun")
        with pytest.raises(wp.ChannelFinished, match="'rows' is finished"):
            await barrier("late")
        await check_finished(db.rows, ["begun"])
        assert await payloads(other) == [b"begun"] * 2


@on_virtual_time
async def test_a_finish_that_bypasses_the_coordinator_parks_no_broadcast():
    async with database(1) as db:
        other = await db.client.create_channel("other")
        await finish(leader_of(db), db.rows.vcid)
        await outcomes(db.client.broadcast(["rows", "other"], b"a", barrier=True))
        await db.client.broadcast(["other"], b"b", barrier=True)
        assert (await payloads(db.rows), await payloads(other)) == ([], [b"a", b"b"])


@on_virtual_time
async def test_it_is_refused_below_its_level():
    async with wp.connect("memory://", runtime=(runtime := VirtualRuntime())) as store:
        records = StreamRecords(store.environment.catalog.store, runtime)
        await records.put(FEATURES, Features(level=FINISHES - 1), expect=None)
        async with served(store, partitions=1) as db:
            with pytest.raises(wp.InvalidRequest, match="woodpecker cluster upgrade"):
                await db.rows.finish()
            await records.change(FEATURES, lambda _: Features(level=FINISHES))
            await db.rows.finish()
            await check_finished(db.rows, [])
