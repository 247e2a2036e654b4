"""Whatever moves the start of a partition, every kind of reader finds it at the same message."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from unittest.mock import AsyncMock, patch

import pytest
from tests.tiers import first_in_ci
from tests.unit.kafka.isolation_kit import payloads, transactions_in
from tests.unit.kafka.service_kit import a_store, batch, service_on
from tests.unit.kafka.test_back_pressure import fill_the_disks, stall_the_bucket

from woodpecker.errors import NotFound, OutOfRange
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
from woodpecker.streaming.codec.kafka_records import CONTROL, Record, pack, read_head, unpack
from woodpecker.streaming.core.archive import purging
from woodpecker.streaming.core.batch_meta import Limit, Records, Trim
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.node.read.consumer import ServedConsumer
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

TEN = [b"%d" % number for number in range(10)]
ARCHIVED_S = 200


class Topic:
    """The topic "t" of a service that can be restarted, and all the ways to read it."""

    def __init__(self, store, stack):
        self._store, self._stack = store, stack

    async def restart(self, **options):
        await self._stack.aclose()
        self.service = await self._stack.enter_async_context(service_on(self._store))
        self.channel = await self.service.native.create_channel("t", exist_ok=True, **options)
        self.kafka, self.txns = self.service.connect(), await transactions_in(self.service)
        self.partition = await self.service.context.partitions.open("t", 0)
        self.leader = self.txns.leader

    async def send(self, kind, values):
        if kind == "Kafka":
            await self.kafka.produce("t", batch(*values))
        elif kind == "Kafka transaction":
            await self.txns.write(1, *values)
            await self.txns.commit(1)
        else:
            async with self.channel.producer() as producer:
                if kind == "native":
                    await producer.send_many(values)
                    return
                async with producer.transaction() as transaction:
                    for value in values:
                        await transaction.send(value)

    async def messages(self, start="earliest"):
        async with self.channel.consume(start=start, end="tail") as items:
            return [message async for message in items]

    async def fetched(self, offset):
        found = []
        while offset < self.partition.end:
            for one in (await self.partition.fetch(offset, 1 << 20, 1_000, committed=True)).batches:
                if not read_head(one.data).attributes & CONTROL:
                    records = [
                        (one.base_offset + r.offset_delta, r.value) for r in unpack(one.data)
                    ]
                    found += [record for record in records if record[0] >= offset]
                offset = one.base_offset + one.count
        return found

    async def drained(self, name, *, shared):
        found = []
        async with self.channel.subscribe(name, shared=shared) as subscription:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    async for message in subscription:
                        found.append((message.offset, message.payload))
                        await subscription.ack(message)
        return found

    async def kept(self):
        """Return the offsets and payloads that are kept, after checking that all readers agree."""
        native = [(one.offset, one.payload) for one in await self.messages()]
        first = await self.partition.start_offset()
        assert await self.fetched(first) == native
        if first:
            with pytest.raises(KafkaRefusal, match="is not in"):
                await self.partition.fetch(first - 1, 1, 0)
        by_time = await self.partition.find_time(0, committed=True)
        assert (by_time and by_time.offset) == (native[0][0] if native else None)
        assert (await self.channel.count()).messages == len(native)
        for shared in (False, True):
            assert await self.drained("probe", shared=shared) == native
            await self.channel.delete_subscription("probe")
        return native

    async def keeps(self, expected):
        """Check what is kept now, under the next leader, and in the archive."""
        assert await self.kept() == expected
        await self.restart()
        assert await self.kept() == expected
        await asyncio.sleep(ARCHIVED_S)
        assert self.leader.sequencer.fold.archives.of(self.channel.vcid).end_seq
        await self.restart()
        assert await self.kept() == expected


@asynccontextmanager
async def a_topic(*, is_alone=False, **options):
    # No coordinator knows the transactions of these tests, so the node would abort them.
    with patch("woodpecker.streaming.node.txn.service.abort_hanging", AsyncMock()):
        async with a_store() as store, AsyncExitStack() as stack:
            topic = Topic(store, stack)
            await topic.restart(**options)
            if not is_alone:
                await topic.service.native.create_channel("neighbour")
            yield topic


def numbered(first, end=10):
    return list(enumerate(TEN))[first:end]


@pytest.mark.parametrize("wait_s", [0, ARCHIVED_S])
@pytest.mark.parametrize("is_old_record", first_in_ci(1, [False, True]))
@on_virtual_time
async def test_a_trim_inside_a_batch_keeps_the_rest_for_all(wait_s, is_old_record):
    async with a_topic() as topic:
        await topic.send("native", TEN)
        await asyncio.sleep(wait_s)
        sixth = (await topic.messages())[5].position
        if is_old_record:
            topic.leader.write_record(Trim(before=sixth.seq), vcid=topic.channel.vcid)
        else:
            assert (await topic.channel.trim(sixth)).messages == 5
        await topic.keeps(numbered(5))


@pytest.mark.parametrize("wait_s", [0, ARCHIVED_S])
@pytest.mark.parametrize(
    "kind",
    [
        "Kafka",
        "native",
        "native transaction",
    ],
)
@on_virtual_time
async def test_nobody_gets_records_that_were_deleted_inside_a_batch(kind, wait_s):
    async with a_topic() as topic:
        await topic.send(kind, TEN)
        await asyncio.sleep(wait_s)
        before = await topic.messages()
        assert await topic.partition.delete_records(5) == 5
        await topic.keeps(numbered(5))
        with pytest.raises(OutOfRange) as caught:
            await topic.messages(before[4].position)
        for start in (caught.value.earliest, before[5].position):
            assert [one.payload for one in await topic.messages(start)] == TEN[5:]
        trim = await topic.channel.trim(before[0].position)
        assert (trim.messages, trim.position) == (0, before[5].position)


@pytest.mark.parametrize("kind", first_in_ci(1, ["Kafka", "native", "native transaction"]))
@on_virtual_time
async def test_all_readers_agree_after_deleted_records_were_purged(monkeypatch, kind):
    monkeypatch.setattr(purging, "patience_ms", lambda *_, **__: 0)
    async with a_topic() as topic:
        await topic.send(kind, TEN)
        await asyncio.sleep(ARCHIVED_S)
        before = await topic.messages()
        await topic.partition.delete_records(5)
        await asyncio.sleep(70)
        (one,) = topic.leader.sequencer.fold.archives[topic.channel.vcid].slices
        assert one.messages == 5
        assert await topic.kept() == numbered(5)
        assert [one.position for one in await topic.messages()] == [
            one.position for one in before[5:]
        ]


@asynccontextmanager
async def expired_jobs():
    """Yield a topic in which a queue holds eight expired jobs, and the position of a finished one."""
    async with a_topic(retention_age_s=5) as topic:
        await topic.send("native", TEN[:2])
        finished = (await topic.messages())[1].position
        assert await topic.drained("work", shared=True) == numbered(0, 2)
        await topic.send("native", TEN[2:])
        await asyncio.sleep(ARCHIVED_S)
        yield topic, finished


@on_virtual_time
async def test_the_newest_timestamp_is_that_of_a_retained_record():
    async def newest():
        found = await topic.kafka.offset("t", -3)
        return found.error_code, found.offset, found.timestamp

    async with a_topic() as topic:
        assert await newest() == (0, -1, -1)
        for times in ([10, 900, 30], [700, 700, 20], [700], [40]):
            records = [Record(at, time_ms, None, b"x") for at, time_ms in enumerate(times)]
            await topic.kafka.produce("t", pack(records, base_offset=0))
        assert await newest() == (0, 1, 900)
        await topic.partition.delete_records(2)
        assert await newest() == (0, 3, 700)
        await asyncio.sleep(ARCHIVED_S)
        for start, expected in [(4, (0, 4, 700)), (7, (0, 7, 40)), (8, (0, -1, -1))]:
            await topic.partition.delete_records(start)
            assert await newest() == expected


@on_virtual_time
async def test_a_trim_before_a_removed_position_removes_nothing():
    async with expired_jobs() as (topic, finished):
        assert (await topic.channel.trim(finished)).messages == 0
        assert await topic.kept() == numbered(2)
        assert await topic.drained("work", shared=True) == numbered(2)
        assert await topic.kept() == []


@on_virtual_time
async def test_a_reset_to_earliest_passes_no_unfinished_job():
    async with expired_jobs() as (topic, _):
        await topic.channel.reset_subscription("work", "earliest")
        assert await topic.drained("work", shared=True) == numbered(2)


@on_virtual_time
async def test_a_deletion_of_expired_records_outlasts_the_age_limit():
    async with expired_jobs() as (topic, _):
        await topic.channel.reset_subscription("work", "latest")
        assert await topic.partition.delete_records(10) == 10
        await topic.service.native.alter_channel("t", retention_age_s=0)
        await topic.channel.reset_subscription("work", "earliest")
        assert await topic.drained("work", shared=True) == []
        await topic.keeps([])


@on_virtual_time
async def test_a_start_that_an_age_has_moved_does_not_move_back():
    async with a_topic(retention_age_s=20) as topic:
        await topic.send("Kafka", TEN[:4])
        await asyncio.sleep(21)
        await topic.send("native", TEN[4:])
        assert await topic.partition.start_offset() == 4
        await topic.service.native.alter_channel("t", retention_age_s=0)
        await topic.keeps(numbered(4))


REMOVALS = {
    "DeleteRecords": {},
    "trim": {},
    "age, before archiving": {"retention_age_s": 30},
    "age, in the archive": {"retention_age_s": 250},
    "age, without an archive": {"retention_age_s": 30, "is_alone": True},
}


@pytest.mark.parametrize("kind", first_in_ci(1, ["native", "Kafka transaction"]))
@pytest.mark.parametrize("removal", REMOVALS)
@on_virtual_time
async def test_a_reader_that_has_missed_nothing_continues(removal, kind):
    async with a_topic(**REMOVALS[removal]) as topic:
        await topic.send(kind, TEN)
        last = (await topic.messages())[-1].position
        assert await topic.drained("mailer", shared=False) == numbered(0)
        if removal == "DeleteRecords":
            await topic.partition.delete_records(-1)
        elif removal == "trim":
            await topic.channel.trim("latest")
        else:
            await asyncio.sleep(400)
        assert topic.leader.sequencer.fold.offsets[topic.channel.vcid].start >= 10
        await topic.restart()
        await topic.send("native", [b"next"])
        assert [one.payload for one in await topic.messages(last.after())] == [b"next"]
        assert [value for _, value in await topic.drained("mailer", shared=False)] == [b"next"]
        with pytest.raises(OutOfRange):
            await topic.messages(last)


@pytest.mark.parametrize("is_alone", [False, True])
@on_virtual_time
async def test_nothing_expires_from_an_open_transaction_on(is_alone):
    async with a_topic(retention_age_s=20, is_alone=is_alone) as topic:
        await topic.send("native", [b"0"])
        await topic.txns.write(1, b"1")
        await topic.send("native", [b"2"])
        await asyncio.sleep(400)
        assert await topic.partition.start_offset() == 1
        await topic.txns.write(1, b"3")
        await topic.txns.commit(1)
        assert await topic.kept() == numbered(1, 4)
        await asyncio.sleep(21)
        assert await topic.kept() == []


@pytest.mark.parametrize("kind", ["Kafka", "native"])
@on_virtual_time
async def test_aborted_bytes_do_not_count_towards_the_size_limit(kind):
    async with a_topic(retention_bytes=200_000) as topic:
        await topic.send("native", TEN)
        if kind == "Kafka":
            for _ in range(6):
                await topic.txns.write(1, bytes(70_000))
            await asyncio.sleep(ARCHIVED_S)
            await topic.txns.abort(1)
        else:
            async with topic.channel.producer() as producer:
                with suppress(KeyError):
                    async with producer.transaction() as transaction:
                        for _ in range(6):
                            await transaction.send(bytes(70_000))
                            await asyncio.sleep(0.1)
                        raise KeyError
        await topic.keeps(numbered(0))


@pytest.mark.parametrize("wait_s", [0, ARCHIVED_S])
@on_virtual_time
async def test_a_slow_consumer_is_not_sent_what_was_deleted_meanwhile(wait_s):
    async with a_topic() as topic:
        await topic.send("native", [bytes(1_000)])
        await topic.send("native", [bytes(1_000)] * 99)
        await asyncio.sleep(wait_s)
        async with topic.channel.consume(end="tail", credit_bytes=2_000) as items:
            assert (await anext(aiter(items))).offset == 0
            await topic.partition.delete_records(50)
            with pytest.raises(OutOfRange):
                _ = [message async for message in items]


@on_virtual_time
async def test_a_new_start_is_reported_only_once_it_is_durable(monkeypatch):
    async with a_topic() as topic:
        await topic.send("Kafka", TEN)
        stall_the_bucket(monkeypatch, 3)
        deleting = asyncio.ensure_future(topic.partition.delete_records(5))
        await asyncio.sleep(1)
        asking = asyncio.ensure_future(topic.partition.start_offset())
        assert (await topic.partition.fetch(7, 1, 0)).start == 0
        await asyncio.sleep(1)
        assert not asking.done()
        assert await asyncio.gather(deleting, asking) == [5, 5]


@on_virtual_time
async def test_a_channel_with_expired_messages_is_readable_on_a_full_disk(monkeypatch):
    async with a_topic(retention_age_s=5) as topic:
        await topic.send("Kafka", TEN)
        fill_the_disks(monkeypatch, 10)
        await asyncio.sleep(6)
        assert await topic.partition.start_offset() == 0
        assert await payloads(topic.channel.consume(end="tail")) == TEN
        await asyncio.sleep(5)
        assert await topic.kept() == []


@on_virtual_time
async def test_all_readers_number_the_messages_alike_across_gaps():
    async with a_topic() as topic:
        await topic.txns.write(1, b"aborted")
        await topic.txns.abort(1)
        data = pack([Record(at - 2, 1_000, b"k", TEN[at]) for at in (3, 6, 8)], base_offset=0)
        compacted = Records(count=7, size_bytes=len(data), newest_ms=1_000)
        topic.leader.write_record(compacted, vcid=topic.channel.vcid, payload=data)
        await topic.send("native", TEN[9:])
        expected = [(at, TEN[at]) for at in (3, 6, 8, 9)]
        assert await topic.kept() == expected
        first = (await topic.messages())[0].position
        await topic.partition.delete_records(5)
        await topic.keeps(expected[1:])
        assert [one.offset for one in await topic.messages(first.after())] == [6, 8, 9]


@pytest.mark.parametrize("is_aborted", [False, True])
@on_virtual_time
async def test_a_paused_consumer_fails_after_a_deletion_only_if_it_missed_a_message(is_aborted):
    async with a_topic() as topic:
        await topic.send("Kafka", TEN[:1])
        await topic.txns.write(1, b"open")
        async with topic.channel.consume() as items:
            await anext(items)
            # The consumer learns of the outcome only after the fold has forgotten it.
            with patch.object(ServedConsumer, "show"):
                await (topic.txns.abort if is_aborted else topic.txns.commit)(1)
                await topic.partition.delete_records(-1)
            await topic.send("Kafka", [b"next"])
            if is_aborted:
                assert (await anext(items)).payload == b"next"
            else:
                with pytest.raises(OutOfRange):
                    await anext(items)


@on_virtual_time
async def test_trimming_the_log_of_an_empty_channel_strands_no_subscription():
    async with a_topic(retention_age_s=30, is_alone=True) as topic:
        await topic.send("Kafka", TEN)
        assert await topic.drained("mailer", shared=False) == numbered(0)
        leader, vcid = topic.leader, topic.channel.vcid
        async with asyncio.timeout(3_600):
            while leader.earliest <= leader.sequencer.fold.vchannels[vcid].trim_before + 2:
                leader.write_record(Limit())
                await asyncio.sleep(60)
        await topic.send("native", [b"next"])
        await topic.restart()
        assert await topic.kept() == [(10, b"next")]
        assert await topic.drained("mailer", shared=False) == [(10, b"next")]


@pytest.mark.parametrize("is_earliest", [True, False])
@on_virtual_time
async def test_a_reset_never_leaves_a_subscription_before_the_start(is_earliest):
    async with a_topic(retention_age_s=20) as topic:
        await topic.send("Kafka", TEN[:5])
        await asyncio.sleep(15)
        await topic.send("Kafka", TEN[5:])
        await topic.drained("s", shared=False)
        first = (await topic.messages())[0].position
        commit = SubscriptionAdmin.commit

        async def commit_after_expiry(*args, **options):
            while not await topic.partition.start_offset():
                await asyncio.sleep(1)
            return await commit(*args, **options)

        with patch.object(SubscriptionAdmin, "commit", commit_after_expiry):
            if is_earliest:
                await topic.channel.reset_subscription("s", "earliest")
            else:
                with pytest.raises(OutOfRange):
                    await topic.channel.reset_subscription("s", first)
        assert await topic.drained("s", shared=False) == (numbered(5) if is_earliest else [])


@on_virtual_time
async def test_errors_name_the_channel_and_explain_a_start_inside_a_batch():
    async with a_topic() as topic:
        await topic.send("Kafka", TEN)
        second = (await topic.messages())[1].position
        await topic.partition.delete_records(5)
        with pytest.raises(OutOfRange, match=r"first messages of seq \d+ .* continue at"):
            await topic.messages(second)
        with pytest.raises(NotFound, match="channel 't' has no subscription 's'"):
            await topic.channel.lag("s")


@on_virtual_time
async def test_delete_records_names_the_replica_that_needs_them(caplog):
    async with a_topic() as topic:
        await topic.send("Kafka", TEN)
        held = (await topic.messages())[4].position
        at = held.seq, held.index
        topic.leader.write_record(
            ChangeHold(channel=topic.channel.vcid, replica="search", is_whole=True, at=at)
        )
        with pytest.raises(KafkaRefusal):
            await topic.partition.delete_records(5)
        assert "replica 'search' still needs" in caplog.text
        assert await topic.partition.delete_records(4) == 4
