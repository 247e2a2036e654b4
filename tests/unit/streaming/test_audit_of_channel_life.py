"""The audit trail has every deletion, and only the refusals that a caller got."""

import asyncio

import pytest
from tests.unit.streaming.test_acls import denied, with_acls
from tests.unit.streaming.test_colon_names import send

from woodpecker.errors import NotFound
from woodpecker.streaming.auth.audit import AuditLog
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture
def events(monkeypatch):
    """Collect what the members add to the trail."""
    seen, add = [], AuditLog.add

    def watched(log, event):
        seen.append(event)
        add(log, event)

    monkeypatch.setattr(AuditLog, "add", watched)
    return seen


@on_virtual_time
async def test_an_expiry_is_recorded_as_a_deletion(events):
    async with with_acls("allow all topic chat") as (ann, _, _):
        await ann.create_channel("chat", expire_after_s=10)
        await asyncio.sleep(20)
        assert await ann.list_channels() == []
    (deletion,) = [event for event in events if event.what == "delete channel"]
    assert (deletion.who, deletion.name) == ("a member", "chat")
    assert deletion.reason == "it has expired after 10 idle seconds"


@on_virtual_time
async def test_a_writer_who_describes_a_channel_is_not_recorded_as_a_refused_reader(events):
    async with with_acls("allow write topic chat") as (ann, admin, add):
        await admin.create_channel("chat")
        chat = await ann.open_channel("chat")
        await send(chat)
        assert not await chat.is_finished()
        assert [one.messages for one in await ann.describe_channels()] == [1]
        assert [event for event in events if event.refused] == []
        with denied("read"):
            await chat.last(1)
        assert ("read", "chat") in {(event.what, event.name) for event in events if event.refused}
        await add("deny all topic chat")
        with pytest.raises(NotFound):
            await chat.read_point()
