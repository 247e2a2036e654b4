"""A backup is one moment of the service, or says why it is not [C223] to [C227]."""

import asyncio
import itertools
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.kit import Address, back_up, read, restored, send
from tests.unit.tools.backup.place_kit import ignore
from tests.unit.tools.backup.test_live_backup import during

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.codec.records import CUT
from woodpecker.streaming.coordinator.cutting import Cuts
from woodpecker.streaming.core.backup.cut import SHORT_PAUSE_MS, CutState
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import cutting
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.planning import planning
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import open_directory

pytestmark = pytest.mark.usefixtures("no_threads")


def records_of(store):
    return StreamRecords(store.environment.catalog.store, store.environment.runtime)


@asynccontextmanager
async def busy(monkeypatch):
    """A service whose producer sends numbers to two logs in turn, beside a slow backup."""

    async def relay():
        now_s = asyncio.get_running_loop().time
        async with even.producer() as first, odd.producer() as second:
            for number in itertools.count():
                began_s = now_s()
                await (second if number % 2 else first).send(b"%d" % number)
                found.waits_s.append(now_s() - began_s)
                await asyncio.sleep(0.01)

    during(monkeypatch, cutting, "find_acknowledged_tail", before=lambda: asyncio.sleep(0.1))
    async with a_store() as store, service_on(store) as service:
        even = await service.native.create_channel("even")
        odd = await service.native.create_channel("odd", own_log=True)
        found = SimpleNamespace(store=store, client=service.native, waits_s=[])
        task = asyncio.create_task(relay())
        await asyncio.sleep(1)
        try:
            yield found
            assert not task.done()
        finally:
            await cancel_and_wait(task)


async def numbers_in(client):
    channels = [await client.open_channel(name) for name in ("even", "odd")]
    return sorted([number for channel in channels for number in await read(channel)])


async def caveat_of(store):
    async with planning(store) as plan:
        return plan.caveat


@pytest.mark.deep
@on_virtual_time
async def test_what_changes_while_the_records_are_read_is_not_in_the_backup(tmp_path, monkeypatch):
    async def change():
        await service.client.delete_channel("deleted")
        await service.client.create_channel("created", own_log=True)
        await service.client.alter_channel("even", retention_age_s=5)
        await service.client.broadcast(["odd"], b"-1", key="late")

    async with busy(monkeypatch) as service:
        await send(await service.client.create_channel("deleted"), [7])
        during(monkeypatch, cutting._Request, "begin", after=change)
        await back_up(service.store, tmp_path)
        async with restored(service.store, tmp_path) as copy, service_on(copy) as served:
            client = served.native
            assert await client.list_channels() == ["deleted", "even", "odd"]
            assert await read(await client.open_channel("deleted")) == [7]
            assert (await client.open_channel("even")).retention_age_s is None
            numbers = await numbers_in(client)
            assert numbers == list(range(max(50, len(numbers))))
            await client.broadcast(["odd"], b"-1", key="late")
            assert await numbers_in(client) == [-1, *numbers]
            assert await read(await client.create_channel("created", own_log=True)) == []


@on_virtual_time
async def test_a_channel_that_is_deleted_while_the_logs_are_copied_is_restored(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            await send(await service.native.create_channel("t", partitions=2), range(4))
            await back_up(store, tmp_path, lambda: service.native.delete_channel("t"))
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            assert sorted(await read(await service.native.open_channel("t"))) == [0, 1, 2, 3]


@on_virtual_time
async def test_a_stopped_service_needs_no_request():
    async with a_store() as store:
        async with service_on(store) as service:
            await send(await service.native.create_channel("t", own_log=True), [1])
        assert await caveat_of(store) == ""
        assert (await records_of(store).load(CUT)).record is None


@on_virtual_time
async def test_backups_at_the_same_time_each_get_a_cut(monkeypatch):
    async with busy(monkeypatch) as service:
        assert await asyncio.gather(*(caveat_of(service.store) for _ in range(3))) == ["", "", ""]
        assert (await records_of(service.store).load(CUT)).record.state is CutState.IDLE


@pytest.mark.deep
@on_virtual_time
async def test_a_backup_that_dies_holds_up_neither_producers_nor_the_next_backup(monkeypatch):
    async with busy(monkeypatch) as service:
        await cutting._Request(service.store.environment, records_of(service.store)).begin()
        await asyncio.sleep(5)
        assert await caveat_of(service.store) == ""
        assert max(service.waits_s) < SHORT_PAUSE_MS / 1000


@pytest.mark.deep
@on_virtual_time
async def test_leaders_resume_by_themselves_if_the_coordinator_stalls(monkeypatch):
    ask, stalls = Cuts._round, [5]

    async def stalling(self, names, for_ms, patience_ms):
        if self._records.earlier is not None and stalls:
            await asyncio.sleep(stalls.pop())
        return await ask(self, names, for_ms, patience_ms)

    monkeypatch.setattr(Cuts, "_round", stalling)
    async with busy(monkeypatch) as service:
        assert await caveat_of(service.store) == ""
        # The time is virtual.
        assert 0.3 < max(service.waits_s) < 0.5


@pytest.mark.deep
@on_virtual_time
async def test_a_user_who_is_added_during_the_cut_makes_the_backup_try_again(monkeypatch):
    async def add_user():
        access = AccessRecords(records_of(service.store), service.store.environment.runtime)
        tries.append(None)
        if len(tries) == 1:
            await access.add_key("late", with_key=False)

    async with busy(monkeypatch) as service:
        tries = []
        during(monkeypatch, cutting._Request, "begin", after=add_user)
        assert (await caveat_of(service.store), len(tries)) == ("", 2)


@on_virtual_time
async def test_a_read_only_backup_of_a_busy_service_says_what_it_cannot_promise(monkeypatch):
    async with busy(monkeypatch) as service:
        env = replace(service.store.environment, read_only=True)
        monkeypatch.setattr(type(service.store), "environment", env)
        caveat = await caveat_of(service.store)
        monkeypatch.undo()
    assert "may not write to the store" in caveat
    assert "a finished job without its result" in caveat


@on_virtual_time
async def test_such_a_backup_fails_and_restores_a_channel_only_if_that_is_accepted(
    monkeypatch, tmp_path
):
    async def bring_back(**choices):
        source, parts = await open_directory(tmp_path), Parts(channels={"copy": "even"})
        members = service.client.environment
        await restore_parts(service.store, members, source, parts, ignore, Choices(**choices))

    async with busy(monkeypatch) as service:
        env = replace(service.store.environment, read_only=True)
        monkeypatch.setattr(type(service.store), "environment", env)
        with pytest.raises(wp.Unavailable, match=r"is incomplete: .* write access"):
            await backup.back_up(service.store, tmp_path, ignore)
        monkeypatch.setattr(type(service.store), "environment", replace(env, read_only=False))
        with pytest.raises(wp.Corrupt, match=r"not one moment.*--accept-loss"):
            await bring_back()
        await bring_back(accepts_loss=True)
        assert await read(await service.client.open_channel("copy"))


@pytest.mark.deep
@pytest.mark.parametrize("name", [None, "shop"])
@pytest.mark.parametrize("sends_more", [False, True])
@on_virtual_time
async def test_a_restore_aborts_a_native_transaction_and_fences_its_producer(
    tmp_path, name, sends_more
):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with address.serving(store):
            channel = await client.create_channel("t")
            await send(channel, [1])
            producer = await channel.producer(name).open()
            transaction = await producer.transaction(keep_alive_s=60).__aenter__()
            await transaction.send(b"2")
            await back_up(store, tmp_path)
            if sends_more:
                await transaction.send(b"3")
        async with restored(store, tmp_path) as copy, address.serving(copy):
            with pytest.raises((wp.Fenced, wp.Aborted)):
                await transaction.__aexit__(None, None, None)
            with pytest.raises(wp.Fenced, match="restored"):
                await producer.send(b"4")
            await producer.close()
            await send(channel, [5])
            assert await read(channel) == [1, 5]
