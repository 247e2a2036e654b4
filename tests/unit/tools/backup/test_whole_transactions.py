"""Even without a cut, a Kafka transaction is restored whole or not at all [C220] [C221]."""

import asyncio
import itertools
import random
from dataclasses import replace

import pytest
from tests.combinations.growth.load import SETTINGS as FREEING_SOON
from tests.seeds import seeds
from tests.unit.kafka import txn_kit
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.txn_kit import Cluster, a_cluster, a_producer, name_at, state_of
from tests.unit.tools.backup.kit import back_up
from tests.unit.tools.backup.test_live_backup import during

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.streaming.core.backup.ends import Stage, Step, extended
from woodpecker.streaming.node.txn import participant
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.index import read_index

pytestmark = pytest.mark.usefixtures("no_threads", "without_a_cut")


async def commit(producer, number):
    await producer.write(b"%d" % number, number)
    assert not await producer.end()


def state_after(count):
    values = [b"%d" % number for number in range(1, count + 1)]
    return values, values, count


async def restored_state(directory):
    new = Cluster(2)
    async with new.site().client as client:
        await backup.restore(client, directory, lambda *_: None)
    async with new:
        folds = [await new.fold(f"p{number}") for number in range(4)]
        await new.until(lambda: not any(fold.open_txns for fold in folds))
        return await state_of(new)


@on_virtual_time
async def test_a_transaction_that_commits_between_two_copies_is_absent(tmp_path):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await commit(producer, 1)
        store = cluster.head.site.client
        await back_up(store, tmp_path, lambda: commit(producer, 2), after="stream.p1")
    assert await restored_state(tmp_path) == state_after(1)


@pytest.mark.parametrize("seed", seeds(2, fast=1))
@on_virtual_time
async def test_a_backup_under_continuous_load_has_only_whole_transactions(
    tmp_path, monkeypatch, seed
):
    chance, acknowledged = random.Random(seed), [1]

    def pause(most_s):
        return lambda: asyncio.sleep(chance.uniform(0, most_s))

    async def keep_committing():
        for number in itertools.count(2):
            if chance.random() < 0.3:
                await producer.write(b"aborted", 0)
                assert not await producer.end(commit=False)
            await commit(producer, number)
            acknowledged.append(number)

    async with a_cluster(seed + 10) as cluster:
        producer = await a_producer(cluster, name_at(seed % 4, "id"))
        await commit(producer, 1)
        during(monkeypatch, producer, "_ask", before=pause(0.05))
        during(monkeypatch, participant, "_write_own_markers", before=pause(0.2))
        during(monkeypatch, backup.ends, "acknowledged_tail", before=pause(1))
        load = asyncio.create_task(keep_committing())
        await asyncio.sleep(1)
        before = acknowledged[-1]
        await back_up(cluster.head.site.client, tmp_path, pause(1))
        assert not load.done()
        await cancel_and_wait(load)
    state = await restored_state(tmp_path)
    assert state == state_after(max(before, len(state[0])))


@pytest.mark.deep
@pytest.mark.parametrize("late", ["stream.p0", "stream.p2", "stream.p3"])
@on_virtual_time
async def test_one_late_tail_brings_in_the_rest_of_its_transactions(tmp_path, monkeypatch, late):
    read_tail, numbers = backup.ends.acknowledged_tail, [1, 2]

    async def commit_first(env, name, log_id):
        while name == late and numbers:
            await asyncio.sleep(1)
            await commit(producer, numbers.pop(0))
        return await read_tail(env, name, log_id)

    async def close_the_segments():
        await commit(producer, 3)
        for number in range(4):
            await cluster.move(f"p{number}", f"n{3 - number}")

    monkeypatch.setattr(backup.ends, "acknowledged_tail", commit_first)
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await back_up(cluster.head.site.client, tmp_path, close_the_segments)
    assert await restored_state(tmp_path) == state_after(2)


@pytest.mark.deep
@pytest.mark.parametrize("has_transactions", [False, True])
@on_virtual_time
async def test_an_overtaken_copy_ends_later_unless_that_could_split_a_transaction(
    tmp_path, monkeypatch, has_transactions
):
    async def write_until_trimmed():
        log = await cluster.head.site.client.open_log("stream.p1")
        tail, wire = await log.tail(), (await cluster.leading("p1")).connect()
        if has_transactions:
            await commit(await a_producer(cluster), 1)
        await wire.ask(produce_request("a", batch(b"plain")))
        async with asyncio.timeout(120):
            while await log.earliest() <= tail:
                await asyncio.sleep(1)
        assert await drop_trimmed(cluster.head.site.client.environment, log.name)

    monkeypatch.setattr(txn_kit, "SETTINGS", replace(txn_kit.SETTINGS, **FREEING_SOON))
    async with a_cluster() as cluster:
        # Only a log with several channels gets an archive.
        await cluster.create("other", "p1")
        site = cluster.site()
        site.env = replace(site.env, read_only=True)
        await site.client.open()
        if has_transactions:
            with pytest.raises(wp.Unavailable, match="only if it may write to the store"):
                await back_up(site.client, tmp_path, write_until_trimmed)
            assert "stream.p1" not in read_index(tmp_path / "backup.json").backup.logs
            return
        await back_up(site.client, tmp_path, write_until_trimmed)
    assert await restored_state(tmp_path) == ([b"plain"], [], -1)


def test_an_end_that_moves_brings_in_what_other_transactions_in_its_way_need():
    first, second = (1, 100), (2, 100)
    steps = [
        Step("a", 1, first, Stage.DECISION),
        Step("b", 1, second, Stage.DECISION),
        Step("b", 2, first, Stage.WRITE),
        Step("c", 1, second, Stage.WRITE),
        Step("c", 2, second, Stage.MARKER),
    ]
    assert extended({"a": 1, "b": 0, "c": 0}, steps) == {"a": 1, "b": 2, "c": 1}
