"""A write with ``unchanged_since`` succeeds only if its keys are unchanged [C1230 to C1238]."""

import asyncio
import pickle
from contextlib import asynccontextmanager, suppress

import pytest
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, served
from tests.unit.streaming.replicas.test_key_order import moving, put
from tests.unit.streaming.test_growth_producers import deaf_handle
from tests.unit.tools.backup.kit import Address, back_up, restored

import woodpecker as wp
from woodpecker.streaming.client.write import conditions
from woodpecker.streaming.coordinator import changing
from woodpecker.streaming.coordinator.broadcast_appends import BroadcastAppends
from woodpecker.streaming.core.bookmarks import bookmark_of
from woodpecker.streaming.core.values import position_in
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


async def bookmark(channel):
    async with channel.replica(Rows().apply) as replica:
        return replica.bookmark


async def stored(channel):
    return [one async for one in channel.consume(end="tail")]


async def payloads(channel):
    return [one.payload for one in await stored(channel)]


async def cause_of(call):
    """Return the position of the conflict that a call must raise."""
    with pytest.raises(wp.Conflict, match="Nothing was written") as caught:
        await call
    assert not caught.value.retryable
    return caught.value.position


def outcomes(*calls):
    return asyncio.gather(*calls, return_exceptions=True)


def rows(*keys):
    return [wp.Message(key.encode(), key=key) for key in keys]


@asynccontextmanager
async def begun(name=None):
    """Yield a channel whose table has begun, a producer, and the position of its only write."""
    async with database(1) as db, db.rows.producer(name) as producer:
        since = await bookmark(db.rows)
        yield db, producer, await producer.send(b"first", key="a", unchanged_since=since)


@pytest.mark.parametrize("name", [None, "only"])
@on_virtual_time
async def test_a_write_conflicts_only_with_its_own_keys(name):
    async with begun(name) as (db, producer, first):
        other = await producer.send(b"other", key="b")
        second = await producer.send(b"second", key="a", unchanged_since=first)
        cause = await cause_of(producer.send(b"lost", key="a", unchanged_since=first))
        assert (cause, cause.origin.vcid) == (second, second.origin.vcid)
        assert await cause_of(producer.delete("a", unchanged_since=other)) == second
        read = producer.send(b"lost", key="c", unchanged_since=first, reads=[b"x", "b"])
        assert await cause_of(read) == other
        everything = producer.send(b"lost", key="c", unchanged_since=other, reads="all")
        assert await cause_of(everything) == second
        assert await cause_of(producer.send(b"lost", unchanged_since=other)) == second
        gone = await producer.delete("a", unchanged_since=cause.to_string(), reads="all")
        await producer.send(b"last", unchanged_since=gone)
        messages = await stored(db.rows)
        assert [one.payload for one in messages] == [b"first", b"other", b"second", b"", b"last"]
        assert [one.offset for one in messages] == [*range(5)]


@on_virtual_time
async def test_concurrent_calls_share_a_batch_and_get_their_own_verdicts():
    async with begun() as (db, producer, since):
        before = producer.session.window.expected
        found = await outcomes(
            producer.send(b"b", key="b", properties={"p": "1"}, unchanged_since=since),
            producer.send(b"lost", key="b", type="lost", unchanged_since=since),
            producer.send(b"c", key="c", type="plain"),
            producer.send_many(rows("d", "c"), unchanged_since=since),
            producer.send_many(rows("d", "e"), unchanged_since=since, reads=["a"]),
            producer.send(b"lost", key="f", unchanged_since=since, reads=["e"]),
            producer.send(b"f", key="f", unchanged_since=since),
        )
        assert producer.session.window.expected == before + 1
        b, lost_b, c, lost_many, (d, e), lost_read, f = found
        assert [lost_b.position, lost_many.position, lost_read.position] == [b, c, e]
        _, *messages = await stored(db.rows)
        assert [(one.payload, one.position, one.tick) for one in messages] == [
            (name.encode(), at, at.tick) for name, at in zip("bcdef", [b, c, d, e, f], strict=True)
        ]
        assert [one.type for one in messages] == [None, "plain", None, None, None]
        assert messages[0].properties == {b"p": b"1"}


@on_virtual_time
async def test_a_thousand_calls_take_one_batch_and_more_take_several():
    async with begun() as (db, producer, first):
        since = first
        for count, batches in ((900, 1), (3000, 3)):
            before, keys = producer.session.window.expected, [f"{n % 810}" for n in range(count)]
            found = await outcomes(
                *(producer.send(b"", key=k, unchanged_since=since) for k in keys)
            )
            assert [type(one) is wp.Conflict for one in found] == [n >= 810 for n in range(count)]
            assert producer.session.window.expected - before == batches
            since = found[809]
        assert len(await stored(db.rows)) == 1 + 2 * 810


@on_virtual_time
async def test_a_flush_reports_the_conflict_of_a_submitted_message_once():
    async with begun() as (db, producer, since):
        won, _ = (producer.submit(text, key="a", unchanged_since=since) for text in (b"1", b"2"))
        assert await cause_of(producer.flush()) == won.result()
        sending = asyncio.ensure_future(producer.send(b"3", key="a", unchanged_since=since))
        await asyncio.sleep(0)
        await producer.flush()
        assert pickle.loads(pickle.dumps(sending.exception())).position == won.result()
        assert await payloads(db.rows) == [b"first", b"1"]


@on_virtual_time
async def test_a_new_table_proves_only_that_nothing_was_written_in_its_partition():
    async with database(2) as db:
        one, other = db.rows.partition(0), db.rows.partition(1)
        async with one.producer() as producer, other.producer() as neighbour:
            old = await producer.send(b"old", key="a")
            new = await producer.send(b"new", key="b")
            await neighbour.send(b"in the same log", key="a")
            assert await cause_of(producer.send(b"x", key="a", unchanged_since=old)) is None
            await producer.send(b"x", key="a", unchanged_since=new)


@pytest.mark.parametrize("how", ["keyless", "mixed", "broadcast", "barrier"])
@on_virtual_time
async def test_a_write_without_a_key_counts_for_every_key(how):
    async with begun() as (db, producer, since):
        if how == "keyless":
            cause = await producer.send(b"x")
        elif how == "mixed":
            _, cause, _ = await producer.send_many([*rows("b"), b"x", *rows("c")])
        elif how == "broadcast":
            (cause,) = (await db.client.broadcast(["rows"], b"x")).values()
        else:
            (cause,) = (await db.client.broadcast(["rows"], b"x", barrier=True)).values()
        await producer.send(b"later", key="d")
        assert await cause_of(producer.send(b"", key="z", unchanged_since=since)) == cause
        await producer.send(b"", key="z", unchanged_since=cause)


@on_virtual_time
async def test_a_transaction_counts_at_its_commit_and_for_its_keys():
    async with begun() as (db, producer, since), db.rows.producer() as other:
        with suppress(KeyError):
            async with other.transaction() as aborted:
                await aborted.send(b"", key="z")
                raise KeyError
        async with other.transaction() as txn:
            await txn.send_many(rows("b", "c"))
            during = await producer.send(b"", key="c", unchanged_since=since)
        cause = await cause_of(producer.send(b"", key="c", unchanged_since=during))
        assert cause == txn.position.after() == (await stored(db.rows))[-1].position
        await producer.send(b"", key="z", unchanged_since=since)
        await producer.send(b"", key="c", unchanged_since=cause)


@on_virtual_time
async def test_a_transaction_that_began_before_the_table_counts_for_every_key():
    async with database(1) as db, db.rows.producer() as producer:
        async with producer.transaction() as txn:
            await txn.send_many(rows("b"))
            since = await producer.send(b"", key="a", unchanged_since=await bookmark(db.rows))
            await txn.send_many(rows("c"))
        await cause_of(producer.send(b"", key="b", unchanged_since=since))


@on_virtual_time
async def test_a_large_message_counts_for_its_key_and_takes_no_condition():
    large = bytes((4 << 20) + 1)
    async with begun() as (_, producer, since):
        with pytest.raises(wp.InvalidRequest, match="unchanged_since can have 4194304 bytes"):
            await producer.send(large, key="b", unchanged_since=since)
        cause = await producer.send(large, key="b")
        assert await cause_of(producer.send(b"", key="b", unchanged_since=since)) == cause
        await producer.send(b"", key="c", unchanged_since=since)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"unchanged_since": ..., "reads": ["a"]}, "reads needs unchanged_since"),
        ({"unchanged_since": 7}, "a bookmark or a Position"),
        ({"unchanged_since": ""}, "is not a bookmark"),
        ({"unchanged_since": "p1.x"}, "is not a position"),
        ({"unchanged_since": wp.Position(3)}, "does not name its partition"),
        ({"reads": "ann"}, 'list of keys or "all"'),
        ({"reads": b"all"}, 'list of keys or "all"'),
        ({"reads": 7}, 'list of keys or "all"'),
        ({"reads": [7]}, "must be bytes or str"),
        ({"reads": [""]}, "1 to 4096 bytes"),
        ({"reads": [bytes(4097)]}, "1 to 4096 bytes"),
        ({"reads": [bytes(4096)] * 1100}, 'use reads="all"'),
        ({"reads": ["a"] * 10_000}, "10001 keys.*the limit is 10000"),
        ({"ephemeral": True}, "ephemeral"),
    ],
)
@on_virtual_time
async def test_an_invalid_condition_is_refused_by_name(options, text):
    async with begun() as (db, producer, since):
        with pytest.raises(wp.InvalidRequest, match=text):
            await producer.send(b"x", key="a", **({"unchanged_since": since} | options))
        with pytest.raises(wp.InvalidRequest, match="needs a message"):
            await producer.send_many([], unchanged_since=since)
        assert await payloads(db.rows) == [b"first"]


@on_virtual_time
async def test_a_bookmark_from_elsewhere_fails_alone():
    async with begun() as (db, producer, since):
        foreign = await bookmark(await db.client.create_channel("other"))
        ahead = position_in(since.origin, since.seq + 1000, 0, -1, -1, since.term)
        later = position_in(since.origin, since.seq, 0, -1, -1, since.term + 1)
        bookmarks = [since, foreign, since, ahead, foreign, later, since]
        found = await outcomes(
            *(
                producer.send(b"%d" % at, key=f"{at}", unchanged_since=own)
                for at, own in enumerate(bookmarks)
            )
        )
        for at, text in {1: "not belong", 3: "ahead", 4: "not belong", 5: "ahead"}.items():
            assert type(found[at]) is wp.InvalidRequest and text in str(found[at])
        assert await payloads(db.rows) == [b"first", b"0", b"2", b"6"]


@on_virtual_time
async def test_the_keys_of_a_condition_choose_its_partition():
    async with database(3) as db, db.rows.producer() as producer:
        since, keys = await bookmark(db.rows), [f"{number}" for number in range(30)]
        (a, b, *_), (c, *_) = ([k for k in keys if db.rows.partition_of(k) == n] for n in (2, 1))
        for call in (
            producer.send_many(rows(a, c), unchanged_since=since),
            producer.send(b"", key=a, unchanged_since=since, reads=[c]),
        ):
            with pytest.raises(wp.InvalidRequest, match="must belong to one partition"):
                await call
        with pytest.raises(wp.InvalidRequest, match="no key to choose"):
            await producer.send(b"", unchanged_since=since)
        *_, last = await producer.send_many(rows(a, b), unchanged_since=since)
        with pytest.raises(wp.InvalidRequest, match="does not belong to 'rows:1'"):
            await producer.send(b"", key=c, unchanged_since=last)
        last = await producer.send(b"", unchanged_since=last)
        assert last.partition == 2
        assert await cause_of(producer.send(b"", unchanged_since=since, reads=[b])) == last


@pytest.mark.parametrize("knows", [False, True])
@on_virtual_time
async def test_a_bookmark_from_before_a_growth_conflicts(knows):
    keys = [moving((4,), (0,)), moving((4,), (2,))]
    async with deaf_handle(1) as (db, deaf), deaf.producer() as producer:
        old = [await bookmark(db.rows), await producer.send(b"first", key=keys[1])]
        await db.client.alter_channel("rows", partitions=4)
        if knows:
            await producer.send(b"learns", key="x")
        calls = [producer.send(b"", key=key, unchanged_since=at) for key in keys for at in old]
        assert await asyncio.gather(*map(cause_of, calls)) == [None] * 4
        async with db.rows.partition(2).producer() as shard:
            assert await cause_of(shard.send(b"", key=keys[1], unchanged_since=old[0])) is None
        new = await bookmark(db.rows)
        found = [await producer.send(b"", key=key, unchanged_since=new) for key in keys]
        assert [position.partition for position in found] == [0, 2]


@on_virtual_time
async def test_a_call_with_a_new_bookmark_follows_its_key_to_an_added_partition():
    async with deaf_handle(1) as (db, deaf), deaf.producer() as producer:
        await db.client.alter_channel("rows", partitions=4)
        key, since = moving((4,), (2,)), await bookmark(db.rows)
        won, lost = await outcomes(
            *(producer.send(b"", key=key, unchanged_since=since) for _ in "ab")
        )
        assert (won.partition, lost.position) == (2, won)


@on_virtual_time
async def test_a_bookmark_from_before_a_restore_conflicts(tmp_path):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with (
            served(store, address := Address(store), partitions=1) as db,
            db.rows.producer() as producer,
        ):
            kept = await producer.send(b"kept", key="a")
            await back_up(store, tmp_path)
            lost = [await producer.send(b"lost", key="a") for _ in range(30)]
        async with (
            restored(store, tmp_path) as copy,
            served(copy, address) as db,
            db.rows.producer() as producer,
        ):
            termless = position_in(kept.origin, lost[2].seq, 0, -1, -1, 0)
            for since in (kept, lost[0], lost[-1], termless):
                assert await cause_of(producer.send(b"", key="a", unchanged_since=since)) is None
            await producer.send(b"new", key="a", unchanged_since=await bookmark(db.rows))
            assert await payloads(db.rows) == [b"kept", b"new"]


@on_virtual_time
async def test_a_bookmark_is_parsed_once():
    async with begun() as (_, producer, first):
        since, before = bookmark_of([first.after()]), conditions._parsed.cache_info().misses
        await asyncio.gather(*(producer.send(b"", key=key, unchanged_since=since) for key in "bcd"))
        assert conditions._parsed.cache_info().misses <= before + 1


@pytest.mark.parametrize("counts", [(1, 2), (2, 3)], ids=str)
@on_virtual_time
async def test_a_replica_that_lags_behind_a_growth_has_no_valid_bookmark(counts):
    """The key's new partition is idle, so only the bookmark can tell that the old one is unread."""
    key, bookmarks = moving(counts, (0, 1)), {}
    async with database(counts[0]) as db, db.rows.producer() as producer:
        state = Pausing()

        async def apply(messages):
            await state.apply(messages)
            bookmarks[messages.bookmark] = len(state.seen)
            await asyncio.sleep(0.5)
            bookmarks[replica.bookmark] = len(state.seen) - len(messages)

        async with db.rows.replica(apply) as replica:
            state.running.clear()
            for _ in range(3):
                await producer.send_many([wp.Message(b"old", key=key)] * 1_000)
                await asyncio.sleep(0.1)
            await db.client.alter_channel("rows", partitions=counts[1])
            await asyncio.sleep(1)
            state.running.set()
            await replica.catch_up()
            outdated = [since for since, seen in bookmarks.items() if seen < 3_000]
            assert len(outdated) > 2
            for since in outdated:
                await cause_of(producer.send(b"lost update", key=key, unchanged_since=since))
            await producer.send(b"new", key=key, unchanged_since=replica.bookmark)


@pytest.mark.parametrize(
    "kept",
    [
        lambda position: position,
        lambda position: position.to_string(),
        lambda position: wp.Position.from_string(position.to_string()),
        lambda position: pickle.loads(pickle.dumps(position)),
    ],
)
@on_virtual_time
async def test_a_position_between_messages_does_not_excuse_the_next_one(kept):
    async with begun() as (db, producer, first), db.rows.replica(Rows().apply) as replica:
        async with db.rows.consume_batches(end="tail") as reader:
            assert [len(batch) async for batch in reader] == [1]
            places = [*await reader.positions(), *replica.positions, await db.rows.read_point()]

        second = await producer.send(b"second", key="a")
        for place in places:
            lost = producer.send(b"lost", key="a", unchanged_since=kept(place))
            assert await cause_of(lost) == second

        async with producer.transaction() as tx:
            await tx.send_many(rows("b", "a"))
        lost = producer.send(b"lost", key="a", unchanged_since=kept(tx.position.after()))
        assert await cause_of(lost) == tx.position.after()
        point = await db.rows.read_point()
        assert wp.Position.from_string(point.to_string()).tick == point.tick > first.tick
        await producer.send(b"last", key="a", unchanged_since=kept(point))


@pytest.mark.parametrize("partitions", [1, 2])
@on_virtual_time
async def test_a_missing_version_does_not_turn_the_check_off(partitions):
    async with database(partitions) as db, db.rows.producer() as producer:
        for call in (
            lambda: producer.send(b"lost", key="a", unchanged_since=None),
            lambda: producer.send_many(rows("a"), unchanged_since=None),
            lambda: producer.submit(b"lost", key="a", unchanged_since=None),
            lambda: producer.delete("a", unchanged_since=None),
        ):
            with pytest.raises(wp.InvalidRequest, match="omit the argument"):
                await call()
        assert await stored(db.rows) == []


class Bookmarking(Pausing):
    """Collects the bookmarks of the states that lack the message "old"."""

    def __init__(self):
        super().__init__()
        self.outdated = []

    async def apply(self, messages):
        await super().apply(messages)
        if "old" not in self.seen:
            self.outdated.append(messages.bookmark)
        await asyncio.sleep(0.5)

    async def check(self, channel, key):
        assert self.outdated
        async with channel.producer() as producer:
            for since in self.outdated:
                await cause_of(producer.send(b"lost update", key=key, unchanged_since=since))


@on_virtual_time
async def test_a_list_beyond_a_cut_does_not_overtake_other_keys_before_the_cuts():
    key, state = moving((2, 3), (1, 0)), Bookmarking()
    async with database(1) as db:
        grown = await db.client.alter_channel("rows", partitions=2)
        async with grown.replica(state.apply) as replica:
            state.running.clear()
            await put(grown.partition(0), None, "first")
            await asyncio.sleep(1)
            await put(grown, key, "old")
            grown = await db.client.alter_channel("rows", partitions=3)
            for number in range(3):
                await put(grown.partition(number), None, "new")
            await asyncio.sleep(1)
            state.running.set()
            await replica.catch_up()
        await state.check(grown, key)


@on_virtual_time
async def test_a_replica_waits_at_a_cut_while_other_partitions_lack_theirs(monkeypatch):
    key, state, cut_all = moving((2, 3), (1, 0)), Bookmarking(), changing.cut_all

    async def cut_slowly(owners, partitions):
        await cut_all(owners, [partitions[0]] * len(partitions))
        # Like a Kafka producer, this one does not say by which number it divides keys.
        await put(db.rows.partition(0), None, "new")
        await asyncio.sleep(1)
        await put(db.rows, key, "old")
        await cut_all(owners, partitions)

    monkeypatch.setattr(changing, "cut_all", cut_slowly)
    async with database(2) as db, db.rows.replica(state.apply) as replica:
        await replica.wait_for(await put(db.rows.partition(0), None, "first"))
        grown = await db.client.alter_channel("rows", partitions=3)
        await replica.catch_up()
        await state.check(grown, key)
        assert state.seen == ["first", "old", "new"]


@on_virtual_time
async def test_a_barrier_on_both_sides_of_the_cuts_gives_no_valid_bookmark(monkeypatch):
    key, state, has_grown = moving((2, 3), (1, 0)), Bookmarking(), asyncio.Event()
    send = BroadcastAppends._send

    async def send_late_to_first(appends, channel, *others):
        if channel == "rows":
            await has_grown.wait()
        return await send(appends, channel, *others)

    monkeypatch.setattr(BroadcastAppends, "_send", send_late_to_first)
    async with database(2) as db, db.rows.replica(state.apply) as replica:
        barrier = asyncio.ensure_future(db.client.broadcast(["rows"], b"barrier", barrier=True))
        await asyncio.sleep(1)
        for text in ("older", "old"):
            await put(db.rows, key, text)
        grown = await db.client.alter_channel("rows", partitions=3)
        has_grown.set()
        await barrier
        await replica.catch_up()
        await state.check(grown, key)

        resumed = Rows()
        async with grown.replica(resumed.apply, resume=state.outdated[0]) as other:
            assert resumed.seen == ["older", "old"]
            async with grown.producer() as producer:
                await producer.send(b"new", key=key, unchanged_since=replica.bookmark)
                await producer.send(b"new", key=b"other", unchanged_since=other.bookmark)
