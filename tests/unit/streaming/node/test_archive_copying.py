"""Rounds copy each delivered message once and in order, from memory or from a damaged log."""

import asyncio
import random
from contextlib import aclosing

import pytest
from tests.seeds import seeds
from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.streaming.node.archive_kit import (
    DISK_OBJECTS,
    TIGHT_BYTES,
    pace_of,
    put_on_disk,
    verified,
    watch_records,
)
from tests.unit.streaming.node.kit import VCID, one_node, produce, until
from tests.unit.streaming.node.test_archive_compaction import a_topic
from tests.unit.streaming.node.test_archive_holds import subscribe
from tests.unit.streaming.node.test_archive_joining import slices_of
from tests.unit.streaming.node.test_archive_overlap import a_round_each, held_log
from tests.unit.streaming.node.test_archive_reading import control, natively
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    archived,
    copied,
    entries_of,
    shared_log,
    start_of,
)
from tests.unit.streaming.node.test_kafka import new_batch, opened

from woodpecker.errors import Corrupt, OutOfRange
from woodpecker.kafka.batches import Connection
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.archive.expiry import occupied_bytes
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.batch_meta import Commit, Delete, Keep, Records
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.node.archive import archiver, copying, rounds, scan, starts
from woodpecker.streaming.node.archive.scan import LogScan, batches_of
from woodpecker.streaming.node.archive.starts import Starts
from woodpecker.streaming.node.read.ages import Ages
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.testing.virtual import on_virtual_time

MOST_OPEN = 8  # a producer may have no more transactions
KEEP_ALIVE_MS = 60_000  # longer than any run, so that none expires


class Writers:
    """Write natively, in Kafka's format, and in interleaved transactions of both kinds."""

    def __init__(self, rng, member, producing):
        self.rng, self.leader, self.producing = rng, member.leader, producing
        self._native, self._kafka, self._number = {}, set(), 0

    async def step(self):
        rng, vcid = self.rng, self.rng.choice([VCID, VCID, OTHER])
        values = [b"%d" % rng.getrandbits(200) for _ in range(rng.randint(1, 3))]
        action = rng.choice(["plain", "batch", "batch", "begin", "more", "end", "kafka"])
        if rng.random() < 0.2:
            commit_offset(self.leader, self.leader.sequencer.acked)
        if action == "plain":
            await self.producing.put(*values, vcid=vcid)
        elif action == "batch":
            await write_batch(self.leader, vcid, dict(enumerate(values)))
        elif action == "kafka" and vcid in self._kafka and rng.random() < 0.6:
            await self._end_kafka(vcid)
        elif action == "kafka":
            await Transactions(self.leader, vcid).write(1, *values)
            self._kafka.add(vcid)
        elif (action == "begin" and len(self._native) < MOST_OPEN) or not self._native:
            self._number += 1
            self._native[self._number] = vcid
            begin = {"txn_number": self._number, "begin": True, "keep_alive_ms": KEEP_ALIVE_MS}
            await self.producing.put(*values, vcid=vcid, **begin)
        elif action == "more":
            number = rng.choice(list(self._native))
            await self.producing.put(*values, vcid=self._native[number], txn_number=number)
        else:
            await self._end_native(rng.choice(list(self._native)))

    async def finish(self):
        for number in list(self._native):
            await self._end_native(number)
        for vcid in list(self._kafka):
            await self._end_kafka(vcid)

    async def _end_native(self, number):
        end = {self.rng.choice(["commit", "commit", "abort"]): True}
        await self.producing.put(vcid=self._native.pop(number), txn_number=number, **end)

    async def _end_kafka(self, vcid):
        self._kafka.remove(vcid)
        transactions = Transactions(self.leader, vcid)
        await self.rng.choice([transactions.commit, transactions.abort])(1)


def commit_offset(leader, offset):
    """Write a record of a group's coordinator, which belongs to no channel."""
    leader.sequencer.write_entry(Commit(group="g", offsets=((VCID, Committed(offset, -1, "")),)))


async def write_batch(leader, vcid, values):
    """Write a Kafka batch, given its values by their offset deltas."""
    data = pack([Record(at, 1_000, b"k", value) for at, value in values.items()], base_offset=0)
    body = Records(count=max(values) + 1, size_bytes=len(data), newest_ms=1_000)
    await leader.written(leader.sequencer.write_entry(body, vcid=vcid, payload=data))


@pytest.mark.parametrize("seed", seeds(1, fast=1, slow=2))
@pytest.mark.parametrize(
    "small",
    [
        {},
        {"archive_object_bytes": 2000},
        {"archive_object_bytes": 2000, "tail_bytes": 1},
        {"archive_object_bytes": 5000, "assembly_bytes": 1000},
    ],
)
@on_virtual_time
async def test_consumers_get_from_the_archive_what_the_log_would_have_given_them(
    seed, small, monkeypatch
):
    async def consumed():
        rng = random.Random(seed)
        async with shared_log(archive_min_age_ms=0, **small) as (cluster, member, one):
            writers = Writers(rng, member, one)
            for _ in range(70):
                await writers.step()
                await asyncio.sleep(rng.random() < 0.1)
            await writers.finish()
            await asyncio.sleep(5)
            found = [await natively(cluster, member, vcid=vcid) for vcid in (VCID, OTHER)]
            if member.leader.sequencer.fold.archives:
                await copied(member)
                for vcid, some in zip((VCID, OTHER), found, strict=True):
                    assert (await verified(cluster, member, vcid)).messages == len(some)
            return [[(at, got.payload) for got, _, at in some] for some in found]

    monkeypatch.setattr(rounds, "CHANNELS_A_STEP", 1)
    from_archive = await consumed()
    monkeypatch.setattr(archiver, "is_archived", lambda _: False)
    assert from_archive == await consumed()


@on_virtual_time
async def test_a_kafka_batch_with_gaps_keeps_its_offsets_and_counts_only_its_records():
    async with shared_log() as (_, member, _):
        for values in ({0: b"a", 4: b"b"}, {2: b"c"}, {0: b"d", 1: b"e"}):
            await write_batch(member.leader, VCID, values)
        await copied(member)
        found = [(one.offset, one.span, one.messages) for one in await entries_of(member)]
        assert found == [(0, 5, 2), (5, 3, 1), (8, 2, 2)]
        assert member.leader.sequencer.fold.archives[VCID].end_offset == 10


@on_virtual_time
async def test_a_round_ends_before_a_channel_has_more_slices_than_a_record_may_add(monkeypatch):
    monkeypatch.setattr(rounds, "MOST_SLICES", 4)
    records = watch_records(monkeypatch)
    async with shared_log(archive_built_bytes=1) as (_, member, producing):
        for number in range(10):
            await producing.put(b"%d" % number)
        await copied(member)
        assert [len(one.slices) for record in records for one in record.extensions] == [4, 4, 2]
        assert await archived(member) == [(at, b"%d" % at) for at in range(10)]


@on_virtual_time
async def test_slices_are_compressed_from_the_moment_that_their_log_is():
    async with shared_log() as (cluster, member, producing):
        for compression in ("none", "zstd"):
            await cluster.log.alter(compression=compression)
            await producing.put(bytes(5_000))
            await copied(member)
        assert [one.size_bytes < 1000 for one in slices_of(member)] == [False, True]
        assert await archived(member) == [(0, bytes(5_000)), (1, bytes(5_000))]


@on_virtual_time
async def test_a_round_waits_until_its_messages_are_acknowledged():
    async with shared_log(archive_min_age_ms=0) as (_, member, producing):
        await producing.put(b"a")
        member.site.on_objects.delay_ms = 4_000
        await producing.send(b"b")
        await asyncio.sleep(3)
        assert not member.leader.archive.pending
        member.site.on_objects.delay_ms = 0
        await producing.ack()
        await copied(member)
        assert await archived(member) == [(0, b"a"), (1, b"b")]


@pytest.mark.parametrize("has_slices", [False, True])
@on_virtual_time
async def test_a_channel_whose_last_messages_were_trimmed_from_the_log_starts_after_them(
    has_slices, caplog
):
    async with shared_log(archive_min_age_ms=5000) as (_, member, producing):
        await producing.put(b"a")
        if has_slices:
            await copied(member)
        await producing.put(b"lost")
        before = member.leader.sequencer.acked
        await producing.put(b"other", vcid=OTHER)
        await member.leader.log.trim(before, force=True)
        await copied(member)
        assert (start_of(member), await archived(member)) == ((before, 2), [])
        assert ("offsets 1 to 1 " in caplog.text) == has_slices
        assert await archived(member, OTHER) == [(0, b"other")]


@pytest.mark.parametrize("older", [[], [b"a"]])
@on_virtual_time
async def test_a_trim_of_the_log_that_takes_no_message_leaves_the_channel_whole(older):
    async with shared_log() as (_, member, producing):
        for value in older:
            await producing.put(value)
        await producing.put(b"never", txn_number=0, begin=True)
        await copied(member)
        before = (await producing.put(b"b")).seq
        await producing.put(txn_number=0, abort=True)
        await member.leader.log.trim(before, force=True)
        await copied(member)
        assert (start_of(member)[1], await archived(member)) == (0, list(enumerate([*older, b"b"])))


@pytest.mark.parametrize("tail_bytes", [1, 1 << 20])
@on_virtual_time
async def test_no_part_of_a_transaction_is_archived_if_its_beginning_was_trimmed(tail_bytes):
    async with shared_log(tail_bytes=tail_bytes) as (_, member, producing):
        await producing.put(b"lost", txn_number=0, begin=True)
        before = member.leader.sequencer.acked
        await producing.put(b"whole", txn_number=1, begin=True)
        await producing.put(b"rest", txn_number=0, commit=True)
        await producing.put(b"too", txn_number=1, commit=True)
        await member.leader.log.trim(before, force=True)
        await copied(member)
        found = await archived(member)
        assert found[-2:] == [(2, b"whole"), (3, b"too")]
        assert found[:-2] in ([], [(0, b"lost"), (1, b"rest")])


@on_virtual_time
async def test_a_transaction_that_expires_between_two_others_disturbs_neither():
    async with shared_log(archive_object_bytes=1) as (cluster, member, producing):
        silent = await produce(cluster, member, "b")
        await producing.put(b"a", txn_number=0, begin=True)
        await silent.put(b"never", txn_number=0, begin=True)
        await producing.put(b"b", txn_number=1, begin=True)
        for _ in range(4):
            await asyncio.sleep(4)
            for number, value in enumerate([b"a", b"b"]):
                await producing.put(value, txn_number=number)
        await producing.put(txn_number=0, commit=True)
        await producing.put(txn_number=1, commit=True)
        await copied(member)
        assert await archived(member) == list(enumerate([b"a"] * 5 + [b"b"] * 5))


@on_virtual_time
async def test_the_rounds_before_a_damaged_block_of_the_log_are_recorded(monkeypatch, caplog):
    async def up_to_the_damage(*arguments):
        async with aclosing(steps(*arguments)) as found:
            async for step in found:
                for one in step:
                    if getattr(one, "meta", one).seq == damaged.seq:
                        raise Corrupt("the block is damaged")
                    yield [one]

    steps = LogScan.steps
    async with shared_log(archive_object_bytes=1, archive_min_age_ms=5000) as (_, member, one):
        member.site.on_objects.delay_ms = 10
        *_, damaged = [await one.put(value) for value in (b"a", b"b", b"c", b"d")]
        monkeypatch.setattr(LogScan, "steps", up_to_the_damage)
        await asyncio.sleep(10)
        assert await archived(member) == [(0, b"a"), (1, b"b")]
        assert "the block is damaged" in caplog.text
        monkeypatch.undo()
        await copied(member)
        assert await archived(member) == list(enumerate([b"a", b"b", b"c", b"d"]))


@pytest.mark.parametrize("batches_a_step", [1, 3])
@pytest.mark.parametrize("tail_bytes", [1 << 20, 3000, 1])
@on_virtual_time
async def test_a_scan_yields_each_batch_of_its_range_once(monkeypatch, tail_bytes, batches_a_step):
    monkeypatch.setattr(scan, "BATCHES_A_STEP", batches_a_step)
    async with one_node(tail_bytes=tail_bytes) as (cluster, member):
        leader, producing, seqs = member.leader, await produce(cluster, member, "a"), []
        partition = await opened(cluster, member)
        for _ in range(3):
            # These share a block of the log.
            for count in (1, 2, 1):
                await producing.send(*[b"native"] * count)
            seqs += [(await producing.ack()).seq for _ in range(3)]
            for _ in range(2):
                seqs.append(leader.sequencer.acked)
                await partition.produce(new_batch(b"kafka"), Connection())
        bounds = [*seqs, leader.sequencer.acked]
        for first, begin in enumerate(bounds):
            for last, end in enumerate(bounds[first:], first):
                steps = batches_of(leader, pace_of(member), begin, end)
                assert [one.meta.seq async for step in steps for one in step] == seqs[first:last]


@pytest.mark.parametrize("change", ["delete", "trim"])
@on_virtual_time
async def test_a_channel_that_changes_while_a_round_begins_disturbs_no_other(monkeypatch, change):
    async def change_first(lineage):
        if "archive rounds" in asyncio.current_task().get_name():
            monkeypatch.undo()
            await (
                control(member, Delete()) if change == "delete" else delete_below(leader, VCID, 1)
            )
        return await earliest(lineage)

    earliest = Lineage.earliest
    async with shared_log() as (_, member, producing):
        leader = member.leader
        monkeypatch.setattr(Lineage, "earliest", change_first)
        for vcid in (VCID, VCID, OTHER):
            await producing.put(b"a", vcid=vcid)
        await copied(member)
        assert await archived(member) == ([] if change == "delete" else [(1, b"a")])
        assert await archived(member, OTHER) == [(0, b"a")]


@pytest.mark.parametrize("is_copied", [False, True])
@pytest.mark.parametrize("obstacle", ["invalid age", "longer age"])
@on_virtual_time
async def test_nothing_expires_by_an_age_that_turns_out_not_to_apply(
    monkeypatch, obstacle, is_copied
):
    async def is_invalid(*_):
        return False

    async def check_and_lengthen(*arguments):
        expiry = await checked(*arguments)
        await control(member, Keep(retention_age_s=3600))
        return expiry

    checked = Starts.checked
    if obstacle == "invalid age":
        monkeypatch.setattr(Ages, "is_valid", is_invalid)
    else:
        monkeypatch.setattr(Starts, "checked", check_and_lengthen)
    async with shared_log(archive_min_age_ms=3000) as (_, member, producing):
        await producing.put(b"a")
        if is_copied:
            await copied(member)
        await control(member, Keep(retention_age_s=1))
        await asyncio.sleep(10)
        assert (start_of(member), await archived(member)) == ((0, 0), [(0, b"a")])


@on_virtual_time
async def test_slices_expire_in_every_channel_with_a_limit_and_in_no_other(monkeypatch):
    monkeypatch.setattr(starts, "CHANNELS_A_TURN", 2)
    async with shared_log() as (cluster, member, producing):
        ages = {100: None, 101: 5, 102: 3600, 103: 5, 104: 5}
        for vcid, age_s in ages.items():
            await cluster.create(member, vcid, retention_age_s=age_s)
            await producing.put(b"a", vcid=vcid)
        await copied(member)
        await asyncio.sleep(6)
        assert [start_of(member, vcid)[1] for vcid in ages] == [0, 1, 0, 1, 1]


@pytest.mark.parametrize("kind", ["native", "transaction", "kafka"])
@on_virtual_time
async def test_a_round_that_skips_messages_records_where_the_last_of_them_ended(kind):
    async with a_topic(archive_min_age_ms=5000) as topic:
        for _ in range(2):
            await getattr(topic, kind)((b"a", b"0"), (b"b", b"1"))
        *_, (last, _) = (await topic.natively())[-1]
        await control(topic.member, Keep(retention_age_s=1))
        await control(topic.member, SetPolicy(policy=Policy(retention_bytes=1 << 30)))
        await until(lambda: topic.archive.end_offset == 4)
        start = topic.member.leader.starts.sequenced(VCID)
        end = start.removed_end
        assert (start.offset, end.seq, end.index) == (4, last.seq, last.index + 1)
        assert topic.archive.slices == ()


@pytest.mark.parametrize("kind", ["native", "transaction", "kafka"])
@on_virtual_time
async def test_a_channel_has_the_same_size_before_and_after_it_is_archived(kind):
    async with a_topic() as topic:
        for _ in range(3):
            await getattr(topic, kind)((b"a long key", b"0"), (b"a tombstone", None))
        leader = topic.member.leader
        size_bytes = occupied_bytes(leader.sequencer.fold, VCID, earliest=0)
        await topic.cluster.create(topic.member, OTHER)
        await copied(topic.member)
        assert topic.archive.content_bytes == leader.archive.figures.copied_bytes == size_bytes


def watch_scans(monkeypatch):
    scans, steps = [], LogScan.steps
    monkeypatch.setattr(LogScan, "steps", lambda *args: scans.append(args) or steps(*args))
    return scans


@pytest.mark.parametrize("end", ["commit", "abort"])
@pytest.mark.parametrize(("batches", "is_read_again"), [(2, False), (3, True)])
@on_virtual_time
async def test_a_round_holds_only_so_much_of_the_open_transactions(
    monkeypatch, end, batches, is_read_again
):
    scans = watch_scans(monkeypatch)
    async with shared_log(assembly_bytes=25_000) as (_, member, producing):
        for number, last in enumerate([end, "commit"]):
            for at in range(batches if number else 2):
                await producing.put(b"%10000d" % at, txn_number=number, begin=not at)
            await producing.put(txn_number=number, **{last: True})
        await copied(member)
        values = [int(data) for _, data in await archived(member)]
        assert values == [0, 1] * (end == "commit") + [*range(batches)]
        assert len(scans) == 1 + is_read_again


@on_virtual_time
async def test_reading_one_transaction_again_repeats_nothing_of_those_that_are_held():
    async with shared_log(assembly_bytes=5000) as (_, member, producing):
        await producing.put(b"a1", txn_number=0, begin=True)
        await producing.put(bytes(6000), txn_number=1, begin=True)
        await producing.put(b"a2", txn_number=0)
        await producing.put(b"b1", txn_number=2, begin=True)
        await producing.put(b"b2", txn_number=2)
        for number in (1, 0, 2):
            await producing.put(txn_number=number, commit=True)
        await copied(member)
        assert await archived(member) == list(enumerate([bytes(6000), b"a1", b"a2", b"b1", b"b2"]))


@on_virtual_time
async def test_a_trim_that_overtakes_the_second_reading_cuts_no_transaction(monkeypatch):
    async def overtaken(*arguments):
        monkeypatch.undo()
        async with aclosing(batches_of(*arguments)) as steps:
            yield (await anext(steps))[:2]
        raise OutOfRange("the log was trimmed", earliest=0)

    async with shared_log() as (_, member, producing):
        for number, value in ((0, b"lost"), (1, b"a"), (1, b"b")):
            await producing.put(value, txn_number=number, begin=value != b"b")
        await producing.put(b"plain")
        await copied(member)
        monkeypatch.setattr(copying, "batches_of", overtaken)
        for number in (0, 1):
            await producing.put(b"end", txn_number=number, commit=True)
        await copied(member)
        assert await archived(member) == [(0, b"plain"), (3, b"a"), (4, b"b"), (5, b"end")]


@pytest.mark.parametrize("tail_bytes", [1, 1 << 20])
@on_virtual_time
async def test_kafka_batches_that_follow_a_marker_or_fill_a_block_are_all_copied(tail_bytes):
    async with shared_log(tail_bytes=tail_bytes) as (cluster, member, _):
        partition, others = await opened(cluster, member), Transactions(member.leader, OTHER)

        async def write(value):
            await partition.produce(new_batch(value), Connection())

        await others.write(1, b"committed")
        writes = [write(b"%50d" % at) for at in range(50)]
        await asyncio.gather(*writes[:6], others.commit(1), *writes[6:])
        await copied(member)
        assert [entry.offset for entry in await entries_of(member)] == [*range(50)]


@on_virtual_time
async def test_a_channel_whose_part_is_given_up_holds_up_no_other(monkeypatch):
    async with held_log(monkeypatch, archive_min_age_ms=2000) as (_, member, producing, uploads):
        await control(member, Keep(retention_age_s=1))
        for vcid in (VCID, OTHER):
            await producing.put(b"a", vcid=vcid)
        await until(lambda: uploads.objects)
        await control(member, Keep(retention_age_s=3600))
        uploads.release(0)
        await copied(member)
        assert await archived(member) == await archived(member, OTHER) == [(0, b"a")]
        assert len(member.leader.sequencer.fold.archive_objects) == 2


@on_virtual_time
async def test_the_rounds_on_a_short_disk_are_small():
    async with shared_log(**DISK_OBJECTS) as (_, member, producing):
        await put_on_disk(member, TIGHT_BYTES)
        await asyncio.gather(*[producing.send(b"%1000d" % at) for at in range(20)])
        await until(lambda: member.leader.sequencer.fold.archives.of(VCID).end_offset == 20)
        sizes = [one.size_bytes for one in member.leader.sequencer.fold.archive_objects.values()]
        assert max(sizes) < member.leader.disk.room.round_bytes + 2000


@on_virtual_time
async def test_the_records_of_coordinators_hide_no_message_from_a_round():
    async with shared_log() as (_, member, producing):
        for number in range(5):
            commit_offset(member.leader, number)
            await producing.put(b"%d" % number)
        await copied(member)
        assert await archived(member) == [(at, b"%d" % at) for at in range(5)]


@on_virtual_time
async def test_rounds_follow_each_other_until_all_that_is_due_is_copied():
    async with shared_log(archive_object_bytes=2500, archive_interval_ms=60_000) as (
        _,
        member,
        one,
    ):
        # These are too few bytes to become due by their size, but entries take more memory.
        for _ in range(20):
            await one.put(b"a")
        await until(lambda: member.leader.sequencer.fold.archives, within_s=130)
        await until(lambda: not member.leader.sequencer.fold.uncopied, within_s=5)
        assert await archived(member) == list(enumerate([b"a"] * 20))


@on_virtual_time
async def test_no_round_takes_the_room_that_records_need():
    async with shared_log(archive_min_age_ms=5000) as (cluster, member, producing):
        disk = await put_on_disk(member, 1 << 33)
        await producing.put(b"a")
        disk.others_bytes = disk.total_bytes - 10_000
        await member.leader.disk.look(at_once=True)
        await asyncio.sleep(15)
        assert await cluster.log.objects.list("archive/") == []
        disk.others_bytes = 0
        await copied(member)
        assert await archived(member) == [(0, b"a")]


@pytest.mark.parametrize("is_copied", [False, True])
@on_virtual_time
async def test_a_new_leader_keeps_the_expired_messages_of_a_subscription(is_copied):
    async with shared_log(archive_min_age_ms=3000) as (cluster, member, producing):
        await subscribe(member)
        await producing.put(b"held")
        if is_copied:
            await copied(member)
        await cluster.assign(member := await cluster.node("n2"))
        await control(member, Keep(retention_age_s=1))
        await asyncio.sleep(10)
        assert await archived(member) == [(0, b"held")]


@on_virtual_time
async def test_a_round_waits_for_every_earlier_one_and_so_none_is_repeated(monkeypatch):
    async with held_log(monkeypatch, [0, 1]) as (_, member, producing, uploads):
        await a_round_each(producing, b"a", b"b", b"c")
        for number, values in enumerate([[b"a"], [b"a", b"b", b"c"]]):
            uploads.release(number)
            await asyncio.sleep(3)
            assert await archived(member) == list(enumerate(values))
        assert len(uploads.objects) == 3
