"""What the two requests of a hedged PUT add up to."""

import asyncio

import pytest

from woodpecker.errors import AlreadyExists, OutcomeUnknown, Unavailable
from woodpecker.log.segments.object.link import BucketLink
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Scripted(MemoryObjectStore):
    """Each create takes the next (seconds, error) of its script, or 10 ms when that is empty."""

    def __init__(self):
        super().__init__()
        self.script = []

    async def create(self, key, data):
        seconds, error = self.script.pop(0) if self.script else (0.01, None)
        await asyncio.sleep(seconds)
        if error is not None:
            raise error("scripted")
        return "etag"


async def outcome(script, *, may_repeat=True):
    store, runtime = Scripted(), VirtualRuntime()
    link = BucketLink(store, runtime)
    for _ in range(60):
        await link.create("key", b"data", lambda: True)
    store.script, begin_ms = list(script), runtime.monotonic_ms()
    [result] = await asyncio.gather(
        link.create("key", b"data", lambda: may_repeat), return_exceptions=True
    )
    assert not runtime.running()
    error = type(result) if isinstance(result, Exception) else None
    return error, round(runtime.monotonic_ms() - begin_ms)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ((9, None), (0.01, None), (None, 60)),
        ((0.1, None), (9, None), (None, 100)),
        ((0.1, None), (0.01, OutcomeUnknown), (None, 100)),
        ((0.1, Unavailable), (0.1, None), (None, 150)),
        ((9, None), (0.01, AlreadyExists), (AlreadyExists, 60)),
        ((0.1, Unavailable), (0.01, OutcomeUnknown), (OutcomeUnknown, 100)),
        ((0.1, OutcomeUnknown), (0.1, Unavailable), (OutcomeUnknown, 150)),
        ((0.1, Unavailable), (0.01, Unavailable), (Unavailable, 100)),
    ],
)
@on_virtual_time
async def test_one_success_counts_and_a_doubt_is_never_lost(first, second, expected):
    assert await outcome([first, second]) == expected


@on_virtual_time
async def test_a_writer_that_has_failed_sends_no_hedge():
    assert await outcome([(9, None), (0.01, None)], may_repeat=False) == (None, 9000)
