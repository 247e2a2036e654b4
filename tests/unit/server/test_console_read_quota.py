"""The console's reads end in bounded time under a quota on reading, and name that quota."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from types import SimpleNamespace

import pytest
from tests.unit.streaming.test_colon_names import read, service
from tests.unit.streaming.test_read_quotas import fill, limit

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Unavailable
from woodpecker.server.console import changes
from woodpecker.server.console.asked import Reading, Resetting
from woodpecker.server.console.decoding import Decoding
from woodpecker.server.console.search import read_messages
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.read.backwards import Backwards
from woodpecker.testing.virtual import on_virtual_time

ADVICE = "reading is limited by the quota 'db' to 10 bytes/s.*woodpecker quota set"


@asynccontextmanager
async def replayed(rate=10):
    """Provide the console's backend while a replay uses up the quota of the channel db."""
    async with service("db*") as (_, client, access):
        channel = await client.open_channel("db")
        async with channel.subscribe("s"):
            pass
        for number in range(2):
            await fill(channel.partition(number))
        await limit(access, "db", rate)
        await limit(access, "other*")
        runtime = client.environment.runtime
        replay = runtime.spawn(read(channel), "replay")
        await asyncio.sleep(1)
        try:
            async with asyncio.timeout(25):
                yield SimpleNamespace(
                    runtime=runtime,
                    decoding=Decoding(None, runtime),
                    service=lambda: nullcontext(client),
                    rules=access.load,
                    ask=partial(ask_coordinator, client.environment),
                    reception=SimpleNamespace(check=lambda *_: None, allows=lambda *_: True),
                )
        finally:
            await cancel_and_wait(replay)


@pytest.mark.deep
@pytest.mark.parametrize(
    "given", [{}, {"partition": 1}, {"before": "99"}, {"text": "x"}, {"name": "db:1"}], ids=str
)
@on_virtual_time
async def test_a_read_that_gets_nowhere_fails_and_names_the_quota(given):
    async with replayed() as backend:
        with pytest.raises(Unavailable, match=ADVICE) as failed:
            await read_messages(backend, Reading(**{"name": "db", **given}))
    assert "other*" not in str(failed.value)


@pytest.mark.parametrize("given", [{"start": "earliest"}, {"all_partitions": True}], ids=str)
@on_virtual_time
async def test_a_page_that_is_cut_short_names_the_quota(given):
    async with replayed() as backend:
        page = await read_messages(backend, Reading(name="db", **given))
    assert (page.messages, page.is_end) == ([], False)
    assert "the quota 'db'" in page.quota_notice


@on_virtual_time
async def test_a_quota_that_delays_nothing_is_not_mentioned():
    async with replayed(rate=10**9) as backend:
        page = await read_messages(backend, Reading(name="db"))
    assert (len(page.messages), page.quota_notice) == (10, "")


@on_virtual_time
async def test_the_preview_of_a_reset_names_the_quota():
    async with replayed() as backend:
        asked = Resetting(name="db", subscription="s", to="earliest")
        with pytest.raises(Unavailable, match=ADVICE):
            await changes.reset_subscription(backend, asked)


@on_virtual_time
async def test_the_newest_messages_are_kept_if_older_ones_do_not_arrive(monkeypatch):
    read = Backwards.read

    async def only_once(walk, keep):
        monkeypatch.setattr(Backwards, "read", lambda *_: asyncio.Event().wait())
        walk._count = 5
        return await read(walk, keep)

    monkeypatch.setattr(Backwards, "read", only_once)
    async with replayed(rate=10**9) as backend:
        page = await read_messages(backend, Reading(name="db", partition=1))
    assert 0 < len(page.messages) < 10
    assert (page.messages[-1].offset, page.older) == (9, page.messages[0].place)
