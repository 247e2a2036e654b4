"""A leader stores its verdicts on conditions, and gives none that it may not know [C1236, C1237]."""

import asyncio

import pytest
from msgspec import structs
from tests.unit.streaming.node.kit import VCID, is_class, one_node, produce, until

from woodpecker.streaming import frames
from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.tables.producers import KEPT_RESULTS
from woodpecker.streaming.core.write.condition_columns import Conditions
from woodpecker.streaming.core.write.recent_keys import KEY_BYTES
from woodpecker.testing.virtual import on_virtual_time


def conditional(producing, keys, seq, term, payload=b"x", **changes):
    """Return the next batch, with a call for each key that allows the message at ``seq``."""
    batch, count = producing.batch([payload] * len(keys), keys=keys), len(keys)
    conditions = Conditions(
        firsts=range(count), counts=[1] * count, seqs=[seq] * count, indexes=[1] * count,
        terms=[term] * count, vcids=[VCID] * count, created_ticks=[0] * count,
        read_counts=[0] * count,
    )  # fmt: skip
    return frames.ConditionalBatch(
        session=1, sequence=batch.sequence, vcid=VCID, messages=batch.messages,
        grant_tick=batch.grant_tick, conditions=structs.replace(conditions, **changes),
    )  # fmt: skip


async def answer_to(producing, frame):
    await producing.stream.send(frame)
    return await producing.answer()


@pytest.mark.parametrize("how", ["from the log", "from a checkpoint"])
@on_virtual_time
async def test_the_next_leader_repeats_the_verdicts_and_knows_the_last_write(how):
    async with one_node() as (cluster, old):
        producing = await produce(cluster, old, "named")
        since = (await producing.put(b"first", keys=[b"a"])).seq
        batches = [conditional(producing, keys, since, 1) for keys in ([b"a", b"a", b"b"], [b"b"])]
        partly, refused = answers = [await answer_to(producing, batch) for batch in batches]
        assert (partly.count, partly.conflicts, partly.conflict_seqs) == (2, (1,), (partly.seq,))
        assert (refused.count, refused.conflict_seqs) == (0, (partly.seq + 1,))
        if how == "from a checkpoint":
            await cluster.release(old)
        await cluster.assign(new := await cluster.node("n2"))
        producing = await produce(cluster, new, "named", epoch=producing.attached.epoch)
        assert [await answer_to(producing, batch) for batch in batches] == answers
        too_old = await answer_to(producing, conditional(producing, [b"c"], partly.seq, 1))
        assert too_old.conflict_seqs == (-1,)
        current = await answer_to(producing, conditional(producing, [b"b"], partly.seq + 1, 1))
        assert type(current) is frames.Ack
        assert new.leader.sequencer.fold.offsets[VCID].next == 4


@on_virtual_time
async def test_a_conflict_waits_until_its_cause_is_durable():
    async with one_node() as (cluster, member):
        first, second = await produce(cluster, member), await produce(cluster, member)
        since = (await first.put(b"first", keys=[b"a"])).seq
        member.leader.sequencer.pause(60_000)
        await first.stream.send(conditional(first, [b"a"], since, 1))
        await asyncio.sleep(0.1)
        answering = asyncio.ensure_future(answer_to(second, conditional(second, [b"a"], since, 1)))
        await asyncio.sleep(5)
        assert not answering.done()
        member.leader.sequencer.resume()
        assert (await answering).conflict_seqs == ((await first.ack()).seq,)


@pytest.mark.parametrize("case", ["would hold", "would conflict", "is ahead"])
@on_virtual_time
async def test_a_replaced_leader_gives_no_verdict(case):
    async with one_node() as (cluster, old):
        producing = await produce(cluster, old)
        first = (await producing.put(b"first", keys=[b"a"])).seq
        last = (await answer_to(producing, conditional(producing, [b"a"], first, 1))).seq
        await cluster.assign(new := await cluster.node("n2"))
        newest = (await (await produce(cluster, new)).put(b"new", keys=[b"a"])).seq
        since = {"would hold": (last, 1), "would conflict": (first, 1), "is ahead": (newest, 2)}
        answer = await answer_to(producing, conditional(producing, [b"a"], *since[case]))
        assert answer.refusal.kind in (ErrorCode.MOVED, ErrorCode.UNKNOWN)
        await until(lambda: old.state == "closed")
        assert new.leader.sequencer.fold.offsets[VCID].next == 3


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        (structs.asdict(Conditions()), "1 to 1024 conditions"),
        ({"seqs": [1]}, "equal length"),
        ({"firsts": [1, 0]}, "ascending"),
        ({"firsts": [-1, 0]}, "ascending"),
        ({"counts": [2, 1]}, "messages of its own"),
        ({"counts": [1, 2]}, "messages of its own"),
        ({"counts": [0, 1]}, "messages of its own"),
        ({"read_counts": [1, 0]}, "do not add up"),
        ({"read_counts": [-2, 2]}, "negative"),
        ({"read_counts": [1, -1], "reads": [b""]}, "is empty"),
        ({"read_counts": [9_999, 0], "reads": [b"k"] * 9_999}, "10001 keys"),
        ({"indexes": [0, 1 << 32]}, "out of range"),
        ({"seqs": [0, -1]}, "out of range"),
        ({"vcids": [VCID, 0]}, "does not belong"),
        ({"created_ticks": [0, 5]}, "does not belong"),
        ({"payload": bytes(600_000)}, "share a batch of up to"),
    ],
)
@on_virtual_time
async def test_malformed_conditions_write_nothing(changes, text):
    async with one_node() as (cluster, member):
        producing, fold = await produce(cluster, member), member.leader.sequencer.fold
        end = fold.next_seq
        answer = await answer_to(producing, conditional(producing, [b"a", b"b"], 0, 1, **changes))
        assert is_class(answer, ErrorCode.INVALID) and text in answer.refusal.message
        assert fold.next_seq == end


@on_virtual_time
async def test_the_largest_batch_of_conflicts_fits_its_column():
    async with one_node() as (cluster, member):
        producing = await produce(cluster, member)
        answer = await answer_to(producing, conditional(producing, [b"a"] * 1_024, 0, 1))
        assert (answer.count, len(answer.conflicts)) == (1, 1_023)


@on_virtual_time
async def test_a_table_stays_within_its_memory_and_keeps_the_newest_keys():
    async with one_node(budget_bytes=1 << 20) as (cluster, member):
        producing, (held,) = (
            await produce(cluster, member),
            member.node.memory.meters[Purpose.RECENT_KEYS],
        )
        await producing.put(b"before", keys=[b"a"])
        assert not held()
        first = since = member.leader.sequencer.fold.next_seq - 1
        for number in range(60):
            ack = await answer_to(producing, conditional(producing, [b"own %d" % number], since, 1))
            assert type(ack) is frames.Ack
            since = ack.seq
            await producing.put(*[b""] * 100, keys=[b"%d.%d" % (number, at) for at in range(100)])
            assert 0 < held() <= part_bytes(1 << 20, Purpose.RECENT_KEYS)
        forgotten = await answer_to(producing, conditional(producing, [b"own 0"], first, 1))
        assert forgotten.conflict_seqs == (-1,)
        await cluster.release(member)
        await until(lambda: member.state == "closed")
        assert not held()


@on_virtual_time
async def test_stored_verdicts_count_in_the_budget_until_they_are_dropped():
    def held_bytes(member):
        return member.leader.context.keys.held_bytes() - KEY_BYTES * member.leader.key_tables.size

    async with one_node() as (cluster, old):
        producing = await produce(cluster, old, "named")
        since = (await producing.put(b"first", keys=[b"a"])).seq
        await answer_to(producing, conditional(producing, [b"a"] * 100, since, 1))
        assert (stored_bytes := held_bytes(old)) > 300
        await cluster.assign(new := await cluster.node("n2"))
        assert held_bytes(new) == stored_bytes
        producing = await produce(cluster, new, "named", epoch=producing.attached.epoch)
        producing.sequence = producing.attached.next_sequence
        for _ in range(KEPT_RESULTS):
            await producing.put(b"plain")
        await until(lambda: not held_bytes(new))
