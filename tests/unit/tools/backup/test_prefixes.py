"""The channels of a prefix come back together, in one log [C246]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import service_on
from tests.unit.tools.backup.kit import read, send
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_parts import ARCHIVED_S, bring_back, everything, serving

import woodpecker as wp
from woodpecker.streaming.codec.records import PCHANNELS, RESTORED_LOGS
from woodpecker.streaming.coordinator.restoring import Restores
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import channel_logs

pytestmark = pytest.mark.usefixtures("no_threads")

NAMES = [f"chat.acme.{number}" for number in range(4)]


async def lose_chats(here, client):
    """Back up the channels of two tenants, delete those of one, and return their messages."""
    for number, name in enumerate([*NAMES, "chat.acmeish"]):
        await send(await client.create_channel(name, partitions=1 + number % 2), range(number + 1))
        if number == 1:
            await asyncio.sleep(ARCHIVED_S)
    before = {name: await everything(client, name) for name in NAMES}
    await here.back_up()
    for name in NAMES:
        await client.delete_channel(name)
    return before


async def restored_logs(service):
    return sorted(filter(is_restored, await service.records.all(PCHANNELS)))


@on_virtual_time
async def test_a_prefix_comes_back_in_one_log_and_a_repeat_changes_nothing():
    async with serving() as (here, service):
        client = service.native
        before = await lose_chats(here, client)
        results = await bring_back(here, service, "chat.acme.*")
        assert {name: one.messages for name, one in results.items()} == {
            name: len(messages) for name, messages in before.items()
        }
        assert {name: await everything(client, name) for name in NAMES} == before
        assert await bring_back(here, service, "chat.acme.*") == dict.fromkeys(NAMES)
        assert await restored_logs(service) == ["p40000"]
        assert "acme" not in str(await service.records.all(RESTORED_LOGS))
        await client.delete_channel(NAMES[0])
        await send(channel := await client.open_channel(NAMES[2]), [7])
        await asyncio.sleep(ARCHIVED_S)
        assert await read(channel) == [0, 1, 2, 7]


@on_virtual_time
async def test_a_prefix_gets_another_name_beside_a_second_copy_of_one_channel():
    async with serving() as (here, service):
        before = await lose_chats(here, service.native)
        await bring_back(here, service, "chat.acme.*=old.*", "chat.acme.1=twin")
        for new, old in [("twin", NAMES[1]), *((f"old.{n}", NAMES[n]) for n in range(4))]:
            assert await everything(service.native, new) == before[old]


@pytest.mark.parametrize("is_late", [False, True])
@on_virtual_time
async def test_a_name_that_is_taken_fails_the_restore_but_not_the_others(is_late, monkeypatch):
    async def take_name(*args):
        await service.native.create_channel(NAMES[2], exist_ok=True)
        return await put(*args) if args else None

    async with serving() as (here, service):
        before, put = await lose_chats(here, service.native), channel_logs.put_first_checkpoint
        if is_late:
            monkeypatch.setattr(channel_logs, "put_first_checkpoint", take_name)
        else:
            await take_name()
        with pytest.raises(wp.AlreadyExists) as raised:
            await bring_back(here, service, "chat.acme.*")
        assert [name for name in NAMES if name in str(raised.value)] == [NAMES[2]]
        found = {name: await everything(service.native, name) for name in NAMES}
        assert found == before | {NAMES[2]: []}


@pytest.mark.parametrize("pause_s", [0, 30])
@pytest.mark.parametrize(("step", "calls"), [("_store", 3), ("_adopt", 1), ("add_partitions", 2)])
@on_virtual_time
async def test_after_a_kill_all_or_none_appear_and_a_repeat_ends_it(
    step, calls, pause_s, monkeypatch
):
    reached, seen, plain = asyncio.Event(), [], getattr(Restores, step)

    async def stop_here(*args):
        seen.append(args)
        if len(seen) >= calls:
            await asyncio.sleep(0.5)
            reached.set()
            await asyncio.Event().wait()
        return await plain(*args)

    async with site(background=True) as here:
        async with service_on(here.store) as service:
            before = await lose_chats(here, service.native)
            with monkeypatch.context() as patch:
                patch.setattr(Restores, step, stop_here)
                patch.setattr(
                    "woodpecker.tools.backup.new_log._abandon", lambda *_: asyncio.sleep(0)
                )
                task = asyncio.create_task(bring_back(here, service, "chat.acme.*"))
                await reached.wait()
                task.cancel()
                await asyncio.wait([task])
        async with service_on(here.store) as service:
            if pause_s:
                await asyncio.sleep(pause_s)
                assert await service.native.list_channels("chat.acme.") in ([], NAMES)
            await bring_back(here, service, "chat.acme.*")
            assert {name: await everything(service.native, name) for name in NAMES} == before
            assert len(await restored_logs(service)) == 1


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (["chat.none.*"], "no channel that matches"),
        (["chat.*.1"], "give a prefix"),
        (["chat.acme.*=one"], "give a prefix"),
        (["chat.acme.*=x.*", "chat.acmeish=x.1"], "two channels"),
    ],
)
@on_virtual_time
async def test_a_wrong_prefix_restores_nothing(given, error):
    async with serving() as (here, service):
        await lose_chats(here, service.native)
        with pytest.raises((wp.NotFound, wp.InvalidRequest), match=error):
            await bring_back(here, service, *given)
        assert await service.native.list_channels() == ["chat.acmeish"]


@on_virtual_time
async def test_more_channels_than_one_request_takes_get_further_logs(monkeypatch):
    monkeypatch.setattr(channel_logs, "MOST_TOPICS", 3)
    async with serving() as (here, service):
        before = await lose_chats(here, service.native)
        await bring_back(here, service, "chat.acme.*")
        assert {name: await everything(service.native, name) for name in NAMES} == before
        assert len(await restored_logs(service)) == 2


@on_virtual_time
async def test_channels_that_share_a_log_cannot_exceed_a_quota_together():
    async with serving() as (here, service):
        await lose_chats(here, service.native)
        await service.set_quota("chat.acme.*", channels=5)  # they have six partitions
        with pytest.raises(wp.WoodpeckerError, match="quota"):
            await bring_back(here, service, "chat.acme.*")
        assert await service.native.list_channels("chat.acme.") == []
