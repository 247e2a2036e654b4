"""Google Cloud Storage and R2 take one write a second for each name, and refuse others with 429."""

from __future__ import annotations

from collections import Counter
from typing import ClassVar

import pytest

from woodpecker.app import client as app
from woodpecker.app.store import adapters
from woodpecker.errors import OutcomeUnknown
from woodpecker.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

SECOND_MS = 1000.0
MINUTES = 10


class OneWriteASecond(MemoryObjectStore):
    """For each name. ``refused``: how many writes were."""

    bucket = MemoryBucket()
    last_ms: ClassVar[dict[str, float]] = {}
    refused: ClassVar[Counter[str]] = Counter()

    def __init__(self, _settings, runtime):
        super().__init__(self.bucket, runtime)
        self._url = "gs://bucket/wal"  # by which processes know what a write costs
        self._clock = runtime

    async def create(self, key, data):
        await self._let_in(key)
        return await super().create(key, data)

    async def replace(self, key, data, *, etag):
        await self._let_in(key)
        return await super().replace(key, data, etag=etag)

    async def _let_in(self, key):
        await self._clock.sleep_ms(20)
        now_ms = self._clock.monotonic_ms()
        if now_ms - self.last_ms.get(key, -SECOND_MS) < SECOND_MS:
            self.refused[key] += 1
            raise OutcomeUnknown(f"{key}: HTTP 429 rateLimitExceeded")
        self.last_ms[key] = now_ms


@on_virtual_time
async def test_an_idle_service_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapters, "CloudObjectStore", OneWriteASecond)
    runtime = VirtualRuntime(1)
    async with (
        app.connect("gs://bucket/wal", runtime=runtime) as client,
        Standalone(client) as service,
        service.connect() as streaming,
    ):
        channel = await streaming.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"first")
            OneWriteASecond.refused.clear()
            await runtime.sleep_ms(MINUTES * 60 * SECOND_MS)
            assert not OneWriteASecond.refused
            await producer.send(b"second")


@on_virtual_time
async def test_quick_commits_of_a_cursor_all_succeed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapters, "CloudObjectStore", OneWriteASecond)
    async with app.connect("gs://bucket/logs", runtime=VirtualRuntime(2)) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append_many([b"%d" % number for number in range(10)])
        cursor = await log.cursor("shop")
        for number in range(10):
            await cursor.commit(number)
        assert (await log.cursor("shop")).position == 9
