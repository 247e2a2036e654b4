"""A server passes archived payloads on as they are stored, once their block's checksum is right."""

import asyncio
from unittest.mock import Mock

import pytest
from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.streaming.node.archive_kit import spoil
from tests.unit.streaming.node.kit import VCID, Consuming
from tests.unit.streaming.node.test_archive_reading import (
    archive_all,
    fetched,
    natively,
    payloads,
    shared_log,
)

from woodpecker.kafka.backend import fetcher
from woodpecker.streaming import frames, message_columns
from woodpecker.streaming.auth.read_rates import ReadRate
from woodpecker.streaming.codec import slices
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.values import Start, StartForm, Where
from woodpecker.streaming.message_columns import StoredPayloads
from woodpecker.testing.virtual import on_virtual_time

BATCHES, COUNT, SIZE_BYTES = 6, 20, 100
ROWS = [(b"<%d>" % number).ljust(SIZE_BYTES) for number in range(BATCHES * COUNT)]
BATCH_COST = COUNT * (SIZE_BYTES + 64)
STORED = {"takes_stored": True, "joins": True}


async def fill(member, producing):
    for first in range(0, len(ROWS), COUNT):
        await producing.put(*ROWS[first : first + COUNT])
    await archive_all(member)


class Unopened(Consuming):
    """Keeps the frames without looking at their payloads, and returns no credit."""

    async def _take(self, data):
        self.data.append(data)


async def first_frames(cluster, member, **asked):
    consuming = await Unopened(cluster, member).open()
    await consuming.subscribe(**asked)
    await asyncio.sleep(1)
    return consuming


@on_virtual_time
async def test_the_server_unpacks_no_payload_for_a_client_that_takes_them_as_stored(monkeypatch):
    async with shared_log() as (cluster, member, producing, _):
        await fill(member, producing)
        with monkeypatch.context() as patch:
            patch.delattr(message_columns, "unpack_payloads")
            patch.delattr(slices, "unpack_payloads")
            consuming = await first_frames(cluster, member, **STORED)
        columns = [data.messages.payloads for data in consuming.data]
        assert [type(column) for column in columns] == [StoredPayloads] * BATCHES
        assert [row for column in columns for row in column] == ROWS
        await consuming.close()


@pytest.mark.parametrize("asked", [{}, {"where": Where(type="")} | STORED])
@on_virtual_time
async def test_other_readers_get_plain_payloads_from_a_block_that_was_kept_as_stored(asked):
    async with shared_log(archive_block_bytes=1 << 20, archive_slice_bytes=1 << 20) as log:
        cluster, member, producing, partition = log
        await fill(member, producing)
        first = await first_frames(cluster, member, credit_bytes=2 * BATCH_COST + 9, **STORED)
        other = await first_frames(cluster, member, **asked)
        assert StoredPayloads not in {type(data.messages.payloads) for data in other.data}
        assert [row for data in other.data for row in data.messages.payloads] == ROWS
        assert [record[1] for record in await fetched(partition, 0)] == ROWS
        await asyncio.gather(first.close(), other.close())


@pytest.mark.parametrize(
    ("asked", "batches", "counts"),
    [
        (STORED, 2.5, [COUNT, COUNT]),
        (STORED, 1.5, [COUNT, COUNT // 2]),
        ({"joins": True}, 2.5, [COUNT, COUNT, COUNT // 2]),
    ],
)
@on_virtual_time
async def test_a_batch_of_up_to_half_the_credit_waits_whole(asked, batches, counts):
    async with shared_log() as (cluster, member, producing, _):
        await fill(member, producing)
        credit_bytes = int(batches * BATCH_COST)
        consuming = await first_frames(cluster, member, credit_bytes=credit_bytes, **asked)
        assert [len(data.messages) for data in consuming.data] == counts
        kinds = {type(data.messages.payloads) for data in consuming.data}
        assert (kinds == {StoredPayloads}) == (asked is STORED)
        await consuming.stream.send(frames.Credit(consumer=1, size_bytes=BATCH_COST // 2))
        await asyncio.sleep(1)
        assert sum(len(data.messages) for data in consuming.data) == (batches + 0.5) * COUNT
        await consuming.close()
        assert payloads(await natively(cluster, member, credit_bytes=credit_bytes, **asked)) == ROWS


@on_virtual_time
async def test_no_payload_of_a_damaged_block_is_passed_on():
    async with shared_log() as (cluster, member, producing, _):
        await fill(member, producing)
        await spoil(cluster, 2 * COUNT + 1)
        consuming = await first_frames(cluster, member, **STORED)
        assert len(consuming.data) == 2
        assert consuming.others[-1].refusal.kind is ErrorCode.CORRUPT
        await consuming.close()


@pytest.mark.parametrize("batches", [0.8, 1.5, 4])
@on_virtual_time
async def test_divided_or_not_it_is_the_same_from_any_position_and_hides_aborts(batches):
    async with shared_log() as (cluster, member, producing, _):
        txns = Transactions(member.leader, VCID)
        await txns.write(1, b"aborted")
        await producing.put(*ROWS[:COUNT], keys=[b"%d" % at for at in range(COUNT)])
        await producing.put(b"aborted", b"too", txn_number=0, begin=True, keep_alive_ms=1000)
        await producing.put(*ROWS[COUNT : 2 * COUNT], txn_number=1, begin=True, commit=True)
        await txns.abort(1)
        await archive_all(member)
        whole = await natively(cluster, member)
        assert payloads(whole) == ROWS[: 2 * COUNT]
        asked = STORED | {"credit_bytes": int(batches * BATCH_COST)}
        for at in (0, 1, COUNT - 1, COUNT, COUNT + 7):
            place = whole[at][0].position
            start = Start(form=StartForm.POSITION, value=place.seq, index=place.index)
            assert await natively(cluster, member, start=start, **asked) == whole[at:]


@on_virtual_time
async def test_a_quota_and_the_metrics_count_stored_payloads_like_others(monkeypatch):
    async with shared_log() as (cluster, member, producing, _):
        await fill(member, producing)
        leader, loop, found = member.leader, asyncio.get_running_loop(), []
        for asked in ({"joins": True}, STORED):
            rate, counted = ReadRate("a", cluster.runtime), []
            rate.limit(COUNT * SIZE_BYTES)
            monkeypatch.setattr(leader, "read_rates", lambda _, rate=rate: (rate,))
            monkeypatch.setattr(leader.counts, "delivered", lambda *one, to=counted: to.append(one))
            began_s = loop.time()
            assert payloads(await natively(cluster, member, **asked)) == ROWS
            assert loop.time() - began_s >= BATCHES - 2
            found.append(counted)
        assert found[0] == found[1] == [(VCID, COUNT, BATCH_COST)] * BATCHES


@pytest.mark.parametrize("source", ["tail", "log", "archive"])
@on_virtual_time
async def test_a_fetch_converts_no_batch_that_it_has_no_room_for(monkeypatch, source):
    monkeypatch.setattr(fetcher, "packing", packing := Mock(wraps=fetcher.packing))
    sizes = {"archive_block_bytes": 1 << 20, "archive_slice_bytes": 1 << 20}
    async with shared_log(tail_bytes=1 << 20 if source == "tail" else 1, **sizes) as log:
        _, member, producing, partition = log
        for first in range(0, len(ROWS), COUNT):
            await producing.put(*ROWS[first : first + COUNT])
        if source == "archive":
            await archive_all(member)
        records = await fetched(partition, 0, int(2.9 * COUNT * SIZE_BYTES))
        assert [record[1] for record in records] == ROWS
        assert packing.call_count == BATCHES
