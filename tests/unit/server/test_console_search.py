"""The console's search over partitions: it is bounded, resumable, and honest about the end."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

import woodpecker as wp
from woodpecker.server.console import search
from woodpecker.server.console.asked import Reading, ReadingLog
from woodpecker.server.console.decoding import Decoding
from woodpecker.server.console.logs import read_entries
from woodpecker.server.console.messages import contains
from woodpecker.streaming import standalone
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.core.access.grants import Rules

PARTITIONS = 12


@asynccontextmanager
async def reading(directory):
    """Provide a channel with the messages "order 0" to "order 119", and a function that reads it."""
    async with (
        wp.connect(f"file://{directory}") as store,
        standalone.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = await client.create_channel("orders", partitions=PARTITIONS)
        async with channel.producer() as producer:
            for first in (0, 60):
                orders = [Message(b"order %d" % n, key=f"k{n}") for n in range(first, first + 60)]
                await asyncio.gather(*map(producer.send, orders))
        runtime = client.environment.runtime
        backend = SimpleNamespace(
            runtime=runtime,
            decoding=Decoding(None, runtime),
            rules=AsyncMock(return_value=Rules()),
            service=lambda: nullcontext(client),
        )

        async def read(**given):
            return await search.read_messages(backend, Reading(name="orders", **given))

        yield channel, read


async def pages_of(read, **given):
    pages = [await read(**given)]
    while not pages[-1].is_end:
        pages.append(await read(**{**given, "start": pages[-1].next}))
    return pages


def numbers_in(pages):
    return sorted(int(one.payload.split()[1]) for page in pages for one in page.messages)


async def test_messages_have_the_ids_that_consumers_see(tmp_path):
    async with reading(tmp_path) as (channel, read):
        pages = await pages_of(read, all_partitions=True, start="earliest")
        shown = {one.id for page in pages for one in page.messages}
        assert shown == {one.id async for one in channel.consume(end="tail")}
        assert len(shown) == 120


async def test_a_key_is_found_in_whichever_partition_has_it(tmp_path):
    async with reading(tmp_path) as (_, read):
        found = [await pages_of(read, key=f"k{number}") for number in range(6)]
    assert [numbers_in(pages) for pages in found] == [[number] for number in range(6)]


@pytest.mark.deep
async def test_a_search_that_runs_out_of_budget_resumes_without_gaps(tmp_path, monkeypatch):
    monkeypatch.setattr(search, "SEARCH_BYTES", 1)
    async with reading(tmp_path) as (_, read):
        pages = await pages_of(read, text="order 11", start="1h")
    assert numbers_in(pages) == [11, *range(110, 120)]
    assert sum(page.searched for page in pages) == 120
    assert len(pages) > PARTITIONS
    assert any(not page.messages and not page.is_end for page in pages)


@pytest.mark.deep
async def test_a_full_page_resumes_inside_a_batch(tmp_path):
    async with reading(tmp_path) as (_, read):
        pages = await pages_of(read, all_partitions=True, start="earliest", limit=7)
    assert numbers_in(pages) == [*range(120)]
    assert max(len(page.messages) for page in pages) == 7


@pytest.mark.parametrize("where", [{"partition": 0}, {"all_partitions": True}])
async def test_a_page_does_not_read_far_beyond_its_end(tmp_path, monkeypatch, where):
    counts, on_data = [], Consumer.on_data
    monkeypatch.setattr(
        Consumer, "on_data", lambda *a: counts.append(len(a[1].messages)) or on_data(*a)
    )
    async with reading(tmp_path) as (channel, read):
        async with channel.partition(0).producer() as producer:
            for _ in range(40):
                await producer.send_many([bytes(10_000)] * 10)
        page = await read(start="earliest", limit=20, **where)
        assert (len(page.messages), page.is_end) == (20, False)
        assert sum(counts) < 120 + 60
        pages = await pages_of(read, start="earliest", limit=150, payload_bytes=1, **where)
    assert sum(one.size_bytes == 10_000 for page in pages for one in page.messages) == 400


async def test_the_pages_of_a_log_follow_each_other(tmp_path):
    async with wp.connect(f"file://{tmp_path}") as store:
        log = await store.create_log("events")
        async with log.open_writer() as writer:
            await writer.append_many([b"x"] * 10)
        backend = SimpleNamespace(store=AsyncMock(return_value=store), reception=Mock())
        found = []
        for start in (0, 4, 8, 10, None):
            page = await read_entries(backend, ReadingLog(name="events", start=start, limit=4))
            found.append(("".join(str(one.seq) for one in page.entries), page.next, page.is_end))
    assert found[:2] == [("0123", 4, False), ("4567", 8, False)]
    assert found[2:] == [("89", 10, True), ("", 10, True), ("6789", 10, True)]


async def test_a_search_resumes_after_its_position_was_trimmed(tmp_path):
    async with reading(tmp_path) as (channel, read):
        first = await read(text="order", partition=3, limit=1)
        part = channel.partition(3)
        await part.trim("latest")
        async with part.producer() as producer:
            await producer.send(b"order 500")
        assert numbers_in(await pages_of(read, text="order", partition=3, start=first.next)) == [
            500
        ]


async def test_the_newest_messages_are_those_of_all_partitions_together(tmp_path, monkeypatch):
    monkeypatch.setattr(search, "NEWEST_S", 600)
    async with reading(tmp_path) as (channel, read):
        ticks = sorted([one.tick async for one in channel.consume(end="tail")])
        page = await read(all_partitions=True, limit=PARTITIONS)
        default = await read()
        future = await pages_of(read, text="order", start="2200-01-01T00:00:00Z")
    assert [one.tick for one in page.messages] == ticks[-PARTITIONS:]
    assert {one.partition for one in default.messages} == {0}
    assert numbers_in(future) == []
    assert page.unread_partitions == []


@pytest.mark.parametrize(
    ("payload", "text", "is_found"),
    [
        (rb'{"name": "M\u00FCller"}', '"name": "Müller"', True),
        (rb'"M\u00fcller"', r"M\u00fc", True),
        (rb'"\ud83d\ude00 \ud83d"', "😀", True),
        (b'{\n"url": "a\\/b\\u0026c"}', "a/b&c", True),
        (rb'["C:\\", "say \"hi\""]', 'say "hi"', True),
        (rb'"M\\u00fcller"', "Müller", False),
        (b"\xff\\x\\", "y", False),
    ],
)
def test_text_is_found_behind_json_escapes(payload, text, is_found):
    assert contains(payload, text.encode()) is is_found


async def test_contradictions_are_refused(tmp_path):
    async with reading(tmp_path) as (_, read):
        for given in (
            {"start": "99//earliest"},
            {"start": "1//soon"},
            {"start": "1//earliest", "partition": 2},
            {"start": "5", "all_partitions": True},
            {"partition": 1, "all_partitions": True},
            {"partition": PARTITIONS, "text": "x"},
            {"before": "5", "text": "x"},
        ):
            with pytest.raises(wp.InvalidRequest):
                await read(**given)
