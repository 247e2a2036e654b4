"""An export from a distant bucket ends, is complete, and reads each object once, many at a time."""

import asyncio
import random
from collections import Counter
from contextlib import suppress

import pytest

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.errors import Fenced
from woodpecker.log.export import export
from woodpecker.log.formats import keys
from woodpecker.log.upkeep.sealing import seal_log

STEADY = Distance(sigma=0)
COUNT = 300


@pytest.fixture(autouse=True)
def _no_threads(monkeypatch):
    """The virtual loop does not wait for the threads that write and read the file."""

    async def at_once(work, *args):
        return work(*args)

    monkeypatch.setattr(asyncio, "to_thread", at_once)


class Gets:
    """Counts the reads of whole objects, and how many of them run at once."""

    def __init__(self, bucket):
        self.by_key, self.running, self.most = Counter(), 0, 0
        self._get, bucket.get = bucket.get, self.get

    async def get(self, key, **part):
        self.by_key[key] += not part
        self.running += 1
        self.most = max(self.most, self.running)
        try:
            data, info = await self._get(key, **part)
            self.by_key[key] += bool(part) and len(data) == info.size
            return data, info
        finally:
            self.running -= 1

    def under(self, prefix):
        return [count for key, count in self.by_key.items() if key.startswith(prefix)]


async def blocks_of(log):
    segment = (await log._env.catalog.read(log.name)).segments[0]
    return keys.segment_prefix(log.log_id, segment.id)


async def check_copy(client, payloads):
    """The imported log has these payloads, and can be written to."""
    copy = await client.open_log("copy")
    async with await copy.open_writer() as writer:
        await writer.append(b"more")
    assert [entry.payload async for entry in copy.read()] == [*payloads, b"more"]


def test_small_blocks_of_a_log_that_is_being_written(tmp_path):
    async def keep_writing(writer):
        while True:
            await writer.append(b"later")

    async def work(bucket):
        one, two = bucket.connect(background=False), bucket.connect(background=False)
        async with one, two, await (await one.create_log("log")).open_writer() as writer:
            for _ in range(COUNT):
                await writer.append(b"small")
            log = await two.open_log("log")
            writing, gets = asyncio.create_task(keep_writing(writer)), Gets(bucket)
            report = await log.export(str(tmp_path / "file"))
            await cancel_and_wait(writing)
            assert COUNT <= report.blocks < COUNT + 20
            assert max(gets.under(await blocks_of(log))) == 1
            assert gets.most >= 8

    run_model(work, STEADY)


def test_small_objects(tmp_path):
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            log = await client.create_log("log")
            for number in range(COUNT):
                await log.objects.put(f"part-{number}", b"%d" % number)
            gets = Gets(bucket)
            report = await log.export(str(tmp_path / "file"))
            assert report.objects == COUNT
            assert gets.under(keys.objects_prefix(log.log_id)) == [1] * COUNT
            assert gets.most >= 8

            began_ms = bucket.runtime.monotonic_ms()
            await client.import_log("copy", str(tmp_path / "file"))
            put_ms = 1000 * STEADY.latency_s("put", random.Random(0))
            assert (bucket.runtime.monotonic_ms() - began_ms) / put_ms < COUNT / 8
            copy = await client.open_log("copy")
            for number in range(COUNT):
                assert bytes(await copy.objects.get(f"part-{number}")) == b"%d" % number

    run_model(work, STEADY)


def test_an_open_segment_that_is_sealed_meanwhile_is_exported_whole(tmp_path, monkeypatch):
    async def work(bucket):
        async with bucket.connect(background=False) as one, bucket.connect(background=False) as two:
            writer = await (await one.create_log("log")).open_writer()
            for _ in range(COUNT):
                await writer.append(b"small")
            log = await two.open_log("log")
            prefix, write_block = await blocks_of(log), export._Export._write_block

            async def sealed_midway(self, output, scan, block):
                await write_block(self, output, scan, block)
                if block.header.number == COUNT // 2:
                    await writer.close()
                    await seal_log(one.environment, "log")
                    # Garbage collection does this once the segment is sealed.
                    await bucket.delete([i.key async for page in bucket.list(prefix) for i in page])

            monkeypatch.setattr(export._Export, "_write_block", sealed_midway)
            assert (await log.export(str(tmp_path / "file"))).entries == COUNT
            assert (await one.import_log("copy", str(tmp_path / "file"))).entries == COUNT

    run_model(work, STEADY)


def test_a_segment_that_is_opened_as_the_export_begins_is_exported(tmp_path, monkeypatch):
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            log, tail = await client.create_log("log"), export.find_acknowledged_tail

            async def after_an_append(*args):
                async with await log.open_writer() as writer:
                    await writer.append(b"new")
                return await tail(*args)

            monkeypatch.setattr(export, "find_acknowledged_tail", after_an_append)
            assert (await log.export(str(tmp_path / "file"))).entries == 1
            assert (await client.import_log("copy", str(tmp_path / "file"))).entries == 1
            await check_copy(client, [b"new"])

    run_model(work, STEADY)


@pytest.mark.parametrize("before", [0, 50])
def test_a_takeover_as_the_export_begins_loses_nothing(tmp_path, monkeypatch, before):
    async def work(bucket):
        async with bucket.connect(background=False) as one, bucket.connect(background=False) as two:
            old = await (await one.create_log("log")).open_writer()
            for _ in range(before):
                await old.append(b"old")
            log, tail = await two.open_log("log"), export.find_acknowledged_tail

            async def after_a_takeover(*args):
                async with await log.open_writer() as writer:
                    await writer.append(b"new")
                return await tail(*args)

            monkeypatch.setattr(export, "find_acknowledged_tail", after_a_takeover)
            await log.export(str(tmp_path / "file"))
            await two.import_log("copy", str(tmp_path / "file"))
            await check_copy(two, [b"old"] * before + [b"new"])
            with suppress(Fenced):
                await old.close()

    run_model(work, STEADY)
