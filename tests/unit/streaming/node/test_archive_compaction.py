"""Compaction by a real leader, as Kafka's and native consumers see it, on virtual time."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest
from tests.seeds import seeds
from tests.unit.streaming.node.kit import VCID, one_node, produce, until
from tests.unit.streaming.node.test_archive_reading import fetched, natively
from tests.unit.streaming.node.test_archive_rounds import OTHER, archived, copied
from tests.unit.streaming.node.test_kafka import opened

from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.staleness import closed_error
from woodpecker.streaming.codec import kafka_records
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.batch_meta import Grow, Trim
from woodpecker.streaming.core.values import TOMBSTONE, Start, StartForm, is_tombstone
from woodpecker.streaming.node.archive import keyed_entries
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.requests import CommitCursor, OpenCursor
from woodpecker.testing.virtual import on_virtual_time

QUICK = {"archive_interval_ms": 1000, "archive_min_age_ms": 0, "archive_block_bytes": 100}
SETTLE_S = 3.5


class Topic:
    """One channel with its leader. Messages are pairs of key and value, and None is a tombstone."""

    def __init__(self, cluster):
        self.cluster, self._transactions = cluster, 0

    async def follow(self, member):
        self.member = member
        self.producing = await produce(self.cluster, member, "a")
        self.partition = await opened(self.cluster, member)
        return self

    async def change_leader(self):
        member = await self.cluster.node(f"n{len(self.cluster.members) + 1}")
        await self.cluster.assign(member)
        await self.follow(member)

    @property
    def archive(self):
        return self.member.leader.sequencer.fold.archives.of(VCID)

    async def set_policy(self, vcid=VCID, **fields):
        policy = Policy(**{"compact": True, "min_dirty_ratio": 0.0} | fields)
        leader = self.member.leader
        await leader.written(leader.sequencer.write_entry(SetPolicy(policy=policy), vcid=vcid))

    async def native(self, *pairs, **fields):
        await self.producing.put(
            *[value or b"" for _, value in pairs],
            keys=[key or b"" for key, _ in pairs],
            properties=[((TOMBSTONE, b""),) * (value is None) for _, value in pairs],
            **fields,
        )

    async def transaction(self, *pairs):
        self._transactions += 1
        await self.native(*pairs, txn_number=self._transactions, begin=True, commit=True)

    async def kafka(self, *pairs, damage=b""):
        records = [Record(at, 1_000, *pair) for at, pair in enumerate(pairs)]
        data = pack(records, base_offset=0)
        data = data[:61] + damage + data[61 + len(damage) :]
        await self.partition.produce(
            NewBatch(data=data, count=len(pairs), newest_ms=1), Connection()
        )

    async def natively(self, **asked):
        """Offset, key, value and position of each message."""
        return [
            (offset, got.key or None, value, (got.position, tick))
            for got, tick, offset in await natively(self.cluster, self.member, **asked)
            for value in [None if is_tombstone(got.payload, got.properties) else got.payload]
        ]

    async def by_kafka(self):
        start = await self.partition.start_offset()
        return [(at, key, value) for at, value, key, *_ in await fetched(self.partition, start)]

    async def settled(self, wait_s=SETTLE_S):
        """What both kinds of consumers read after a while."""
        await asyncio.sleep(wait_s)
        found = await self.by_kafka()
        assert [one[:3] for one in await self.natively()] == found
        return found


@asynccontextmanager
async def a_topic(**settings):
    async with one_node(**QUICK | settings) as (cluster, member):
        yield await Topic(cluster).follow(member)


@pytest.mark.parametrize("send", [Topic.native, Topic.transaction, Topic.kafka])
@on_virtual_time
async def test_the_newest_message_of_each_key_keeps_its_offset_and_position(send, monkeypatch):
    for module in (kafka_records, keyed_entries):
        monkeypatch.setattr(module, "STEP_RECORDS", 2)
    async with a_topic() as topic:
        await send(topic, (b"a", b"0"), (b"b", b"1"), (None, b"2"), (b"a", b"3"), (b"c", b"4"))
        await send(topic, (b"c", b"5"))
        await send(topic, (b"c", b"6"), (None, b"7"), (b"c", b""))
        before = await topic.natively()
        await topic.set_policy()
        assert [offset for offset, *_ in await topic.settled()] == [1, 2, 3, 7, 8]
        assert await topic.natively() == [before[at] for at in (1, 2, 3, 7, 8)]
        assert await topic.natively(takes_stored=True, joins=True) == await topic.natively()
        removed = before[4][3][0]
        saved = Start(form=StartForm.POSITION, value=removed.seq, index=removed.index)
        assert await topic.natively(start=saved) == before[7:]
        assert topic.archive.content_bytes < 200


@pytest.mark.parametrize("send", [Topic.native, Topic.kafka])
@on_virtual_time
async def test_a_tombstone_outlives_the_values_that_it_deletes(send):
    async with a_topic() as topic:
        await send(topic, (b"a", b"0"), (b"a", None), (b"b", b"2"))
        await asyncio.sleep(30)
        await topic.set_policy(delete_retention_ms=10_000)
        assert await topic.settled(9) == [(1, b"a", None), (2, b"b", b"2")]
        assert await topic.settled() == [(2, b"b", b"2")]


@pytest.mark.parametrize("send", [Topic.native, Topic.transaction, Topic.kafka])
@on_virtual_time
async def test_the_last_message_stays_until_another_follows_even_if_it_is_a_tombstone(send):
    async with a_topic() as topic:
        await topic.set_policy(delete_retention_ms=1_000)
        await send(topic, (b"a", b"0"), (b"b", b"1"), (b"a", None), (b"b", None))
        assert await topic.settled(10) == [(3, b"b", None)]
        assert not any(one.tombstones_us for one in topic.archive.slices), "nothing is due"
        await send(topic, (b"c", b"4"))
        assert await topic.settled(10) == [(4, b"c", b"4")]


@on_virtual_time
async def test_a_tombstone_beyond_a_cut_stays_because_another_partition_may_have_its_key():
    async with a_topic() as topic:
        await topic.set_policy(delete_retention_ms=1_000)
        await topic.native((b"a", b"0"), (b"a", None), (b"b", b"2"))
        assert await topic.settled(10) == [(2, b"b", b"2")]
        leader = topic.member.leader
        await leader.written(leader.sequencer.write_entry(Grow(count=2), vcid=VCID))
        await topic.change_leader()
        await topic.native((b"b", None), (b"c", b"4"))
        assert await topic.settled(10) == [(3, b"b", None), (4, b"c", b"4")]


@on_virtual_time
async def test_an_unreadable_batch_stays_with_all_later_tombstones():
    async with a_topic() as topic:
        await topic.set_policy(delete_retention_ms=0)
        await topic.kafka((b"a", None))
        await topic.kafka((b"b", b"hidden"), damage=b"\x7e")
        await topic.kafka((b"b", None))
        await copied(topic.member)
        await topic.kafka((b"c", b"old"), (b"c", None))
        await asyncio.sleep(6)
        assert [offset for offset, *_ in await topic.natively()] == [1, 2, 4]
        assert not any(one.tombstones_us for one in topic.archive.slices), "nothing is due"


@on_virtual_time
async def test_without_the_kafka_extra_no_batch_is_taken_for_unreadable(monkeypatch, caplog):
    monkeypatch.setattr(keyed_entries, "is_installed", lambda: False)
    async with a_topic() as topic:
        await topic.set_policy()
        await topic.kafka((b"a", b"0"), (b"a", b"1"))
        assert len(await topic.settled()) == 2
        assert topic.archive.clean_offset == 0
        assert "pip install" in caplog.text


@on_virtual_time
async def test_compaction_waits_for_the_lags_and_the_ratio():
    async with a_topic() as topic:
        await topic.set_policy(
            min_dirty_ratio=0.5, min_compaction_lag_ms=5_000, max_compaction_lag_ms=20_000
        )
        await topic.native((b"a", b"0"), (b"a", b"1"), (b"large", bytes(2_000)))
        assert len(await topic.settled(4)) == 3
        assert len(await topic.settled()) == 2
        await topic.native((b"a", b"2"))
        assert len(await topic.settled(18)) == 3
        assert len(await topic.settled()) == 2


@on_virtual_time
async def test_a_full_key_map_leaves_the_rest_of_a_batch_to_the_next_compaction():
    async with a_topic(compaction_max_keys=2) as topic:
        await topic.set_policy()
        await topic.kafka(*[(b"%d" % (at % 3), b"v") for at in range(7)])
        await until(lambda: topic.archive.clean_offset)
        assert topic.archive.clean_offset == 2
        assert [offset for offset, *_ in await topic.settled(5)] == [4, 5, 6]


@on_virtual_time
async def test_a_dirty_tombstone_does_not_expire_with_the_clean_ones_of_its_slice():
    async with a_topic(compaction_max_keys=1) as topic:
        await topic.set_policy(delete_retention_ms=0)
        await topic.kafka((b"a", None), (b"b", None))
        await until(lambda: topic.archive.clean_offset == 2)
        assert await topic.by_kafka() == [(1, b"b", None)]


@on_virtual_time
async def test_small_channels_share_one_object_and_a_clean_one_is_not_written_again():
    async with a_topic() as topic:
        await topic.cluster.create(topic.member, OTHER)
        for vcid in (VCID, OTHER):
            await topic.native((b"a", b"0"), (b"a", b"1"), vcid=vcid)
        await copied(topic.member)
        await topic.set_policy()
        await topic.set_policy(OTHER)
        await asyncio.sleep(SETTLE_S)
        assert [data for _, data in await archived(topic.member, OTHER)] == [b"1"]
        assert len(topic.member.leader.sequencer.fold.archive_objects) == 1
        (clean,) = topic.archive.slices
        await topic.native((b"b", b"2"))
        await until(lambda: topic.archive.clean_offset == 3)
        assert topic.archive.slices[0] == clean


@pytest.mark.parametrize("meanwhile", ["policy", "trim"])
@on_virtual_time
async def test_a_change_while_the_object_is_written_is_respected(monkeypatch, meanwhile):
    write = ArchiveStore.write

    async def change_first(store, new, pace):
        monkeypatch.undo()
        if meanwhile == "policy":
            await topic.set_policy(compact=False)
        else:
            trim = Trim(before=topic.archive.slices[0].end_seq)
            topic.member.leader.sequencer.write_entry(trim, vcid=VCID)
        await write(store, new, pace)

    async with a_topic() as topic:
        await topic.cluster.create(topic.member, OTHER)
        for key in (b"a", b"b"):
            await topic.native((key, b"0"), (key, b"1"))
            await copied(topic.member)
        monkeypatch.setattr(ArchiveStore, "write", change_first)
        await topic.set_policy()
        expected = [0, 1, 2, 3] if meanwhile == "policy" else [3]
        assert [offset for offset, *_ in await topic.settled()] == expected


@on_virtual_time
async def test_a_damaged_slice_stops_the_compaction_of_its_channel_only(caplog):
    async with a_topic() as topic:
        await topic.cluster.create(topic.member, OTHER)
        await topic.native((b"a", b"0"))
        await copied(topic.member)
        (stored,) = topic.member.leader.sequencer.fold.archive_objects.values()
        await topic.cluster.log.objects.delete(name_of(stored))
        for vcid in (VCID, OTHER):
            await topic.set_policy(vcid, delete_retention_ms=0)
            await topic.native((b"a", b"1"), (b"a", None), vcid=vcid)
        await asyncio.sleep(6)
        assert len(await archived(topic.member, OTHER)) == 1
        assert [one.messages for one in topic.archive.slices] == [1, 2]
        assert caplog.text.count("no longer compacted") == 1


def state_of(messages):
    newest = {key: value for _, key, value, *_ in messages}
    return {key: value for key, value in newest.items() if value is not None}


@pytest.mark.parametrize("seed", seeds(3, fast=1))
@on_virtual_time
async def test_a_compacted_channel_always_replays_to_the_same_dictionary(seed, monkeypatch):
    rng, sent, write = random.Random(seed), [], ArchiveStore.write
    is_paused = False

    async def write_slowly(store, new, pace):
        # Compactions then span several steps, and leaders change between their replacements.
        await asyncio.sleep(rng.random() / 2)
        await write(store, new, pace)
        # A consumer that takes longer than delete.retention.ms may miss a tombstone.
        await until(lambda: not is_paused)

    monkeypatch.setattr(ArchiveStore, "write", write_slowly)
    small = {
        "archive_object_bytes": rng.choice((1, 1 << 20)),
        "archive_slice_bytes": rng.choice((200, 5_000)),
        "compaction_max_keys": rng.choice((3, 100)),
    }
    async with a_topic(**small) as topic:
        await topic.set_policy(delete_retention_ms=rng.choice((0, 2_000)))
        for _ in range(20):
            values = [
                rng.choice((None, b"%d" % rng.getrandbits(20))) for _ in range(rng.randint(1, 5))
            ]
            pairs = [(b"k%d" % rng.randrange(8), value) for value in values]
            await rng.choice((topic.native, topic.transaction, topic.kafka))(*pairs)
            sent += [(offset, *pair) for offset, pair in enumerate(pairs, len(sent))]
            await asyncio.sleep(rng.random() * 1.5)
            if rng.random() < 0.15:
                await topic.change_leader()
            is_paused = True
            found = await topic.settled(0)
            is_paused = False
            assert found == [sent[offset] for offset in sorted({one[0] for one in found})]
            assert state_of(found) == state_of(sent)
        await until(lambda: topic.archive.clean_offset == len(sent), within_s=200)
        await until(lambda: not any(one.tombstones_us for one in topic.archive.slices))
        found = await topic.settled(0)
        kept = len(state_of(sent)) + (sent[-1][2] is None)
        assert (state_of(found), len(found), found[-1]) == (state_of(sent), kept, sent[-1])


@on_virtual_time
async def test_a_damaged_slice_is_counted_and_compaction_resumes_once_it_is_restored():
    async with a_topic(sweep_interval_ms=10_000) as topic:
        leader, objects = topic.member.leader, topic.cluster.log.objects
        await topic.cluster.create(topic.member, OTHER)
        await topic.native((b"a", b"0"), (b"a", b"1"))
        await copied(topic.member)
        (name,) = map(name_of, leader.sequencer.fold.archive_objects.values())
        data = bytes(await objects.get(name))
        await objects.delete(name)
        await topic.set_policy()
        await asyncio.sleep(SETTLE_S)
        assert leader.archive.figures.damaged_slices == 1
        await objects.put(name, data)
        assert await topic.settled(12) == [(1, b"a", b"1")]
        assert leader.archive.figures.damaged_slices == 0


@on_virtual_time
async def test_old_metadata_does_not_make_a_slice_count_as_damaged(monkeypatch, caplog):
    async def refuse(*_, **__):
        raise closed_error("p0")

    async with a_topic() as topic:
        await topic.cluster.create(topic.member, OTHER)
        await topic.native((b"a", b"0"), (b"a", b"1"))
        await copied(topic.member)
        with monkeypatch.context() as patch:
            patch.setattr(LogObjects, "read", refuse)
            await topic.set_policy()
            await asyncio.sleep(SETTLE_S)
        assert "closed until its journals" in caplog.text
        assert topic.member.leader.archive.damaged.count() == 0
        assert await topic.settled(12) == [(1, b"a", b"1")]


async def subscribe(topic, name):
    request = OpenCursor(
        pchannel="p0", vcid=VCID, cursor=name, start=Start(form=StartForm.EARLIEST)
    )
    return await topic.member.endpoint.call(request)


@pytest.mark.parametrize("send", [Topic.native, Topic.transaction, Topic.kafka])
@pytest.mark.parametrize("name", ["billing", "iceberg:shop.users:1"])
@on_virtual_time
async def test_a_tombstone_waits_for_every_subscription(send, name):
    async with a_topic() as topic:
        sink = await subscribe(topic, name)
        await send(topic, (b"a", b"0"), (b"a", None), (b"b", b"1"))
        await topic.set_policy(delete_retention_ms=0)
        assert await topic.settled(60) == [(1, b"a", None), (2, b"b", b"1")]
        assert topic.archive.tombstones_end == (0, 0)
        tombstone, last = (position for *_, (position, _) in await topic.natively())
        where = {"pchannel": "p0", "vcid": VCID, "cursor": sink.cursor}
        commit = CommitCursor(**where, generation=sink.generation, done=last.after())
        await topic.member.endpoint.call(commit)
        assert await topic.settled(5) == [(2, b"b", b"1")]
        await send(topic, (b"c", b"2"))
        await topic.settled()
        await topic.change_leader()
        assert topic.archive.tombstones_end == (tombstone.seq, tombstone.index + 1)
