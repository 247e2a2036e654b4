"""The bucket's notes of topics, and what a repair takes from them."""

import asyncio

import pytest
from tests.unit.tools.repair.test_service import a_service

from woodpecker.streaming.codec.records import PCHANNELS, VCHANNELS
from woodpecker.streaming.coordinator.topic_notes import TopicNotes
from woodpecker.streaming.core.backup.topic_notes import PREFIX, by_topic
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


async def owner_of(site, name="a"):
    return dict((await site.record(VCHANNELS.key(name))).attributes).get("owner")


@pytest.mark.parametrize("metadata", ["old", "lost"])
@on_virtual_time
async def test_a_confirmed_change_survives_without_any_delay(metadata):
    async with a_service() as site:
        old = await site.snapshot()
        async with site.running() as native:
            await native.alter_channel("a", attributes={"owner": "shop"})
            await native.create_channel("own", partitions=2, own_log=True, attributes={"x": "y"})
            await native.create_channel("a:1")
        before = await site.all(VCHANNELS)
        await site.put_back(old if metadata == "old" else None)
        await site.repair()
        after, logs = await site.all(VCHANNELS), await site.all(PCHANNELS)
        for name in ("a", "own", "a:1"):
            assert after[name] == before[name]
        assert all(logs[after[name].pchannel].is_own for name in ("own", "own:1"))


@pytest.mark.parametrize("is_accepted", [False, True])
@on_virtual_time
async def test_an_outdated_note_yields_and_lost_settings_are_a_problem(monkeypatch, is_accepted):
    async def nothing(*_):
        pass

    async with a_service() as site:
        async with site.running() as native:
            await native.alter_channel("a", attributes={"owner": "first"})
            monkeypatch.setattr(TopicNotes, "_write", nothing)
            await native.alter_channel("a", attributes={"owner": "second"})
            old = await site.snapshot()
            await native.create_channel("unnoted")
        await site.put_back(old)
        findings = await site.try_repair(accept_loss=is_accepted)
        assert "the settings of unnoted" in str(findings.unknown)
        assert ("the settings of unnoted" in str(findings.problems)) != is_accepted
        assert await owner_of(site) == "second"


@on_virtual_time
async def test_a_coordinator_writes_the_missing_notes_and_deletes_the_others():
    async def noted():
        notes = by_topic(one.key for one in await site.listed(PREFIX))
        return {vcid: len(keys) for vcid, keys in notes.items()}

    async with a_service() as site:
        a, b = [(await site.record(VCHANNELS.key(name))).vcid for name in "ab"]
        await site.remove(f"{PREFIX}{b}-")
        async with site.running() as native:
            for owner in ("first", "second"):
                await native.alter_channel("a", attributes={"owner": owner})
            await asyncio.sleep(5)
            assert await noted() == {a: 1, b: 1}
            await native.delete_channel("b")
            await asyncio.sleep(5)
            assert await noted() == {a: 1}
        await site.put_back()
        await site.repair()
        assert await owner_of(site) == "second"
