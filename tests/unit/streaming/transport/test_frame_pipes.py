"""A stream passes enough frames in each iteration for a consumer to keep up in a busy process."""

import asyncio

import pytest

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.transport.frame_pipes import (
    BURST_BYTES,
    CAPACITY,
    DECODED_BYTES,
    FramePipes,
)
from woodpecker.testing.virtual import on_virtual_time


class Route:
    """Stands for a route and its direct connection, which takes frames until it is blocked."""

    def __init__(self):
        self.writes, self.written, self.writable = self, [], asyncio.Event()
        self.writable.set()

    def write_soon(self, _):
        return False

    async def write(self, frame, *, has_more):
        await self.writable.wait()
        self.written.append(frame)


@pytest.mark.parametrize("size_bytes", [1_000, 16_000])
@on_virtual_time
async def test_frames_pass_in_bursts_of_a_bounded_size(size_bytes):
    async def send():
        while True:
            await pipes.send(frame := len(sent).to_bytes(size_bytes))
            sent.append(frame)

    pipes, route, sent = FramePipes("a test", bytes, bytes), Route(), []
    tasks = asyncio.create_task(pipes.write_all(route)), asyncio.create_task(send())
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(route.written) > 20 * 2 * CAPACITY
    route.writable.clear()
    await asyncio.sleep(1)
    assert route.written == sent[: len(route.written)]
    assert len(sent) - len(route.written) <= BURST_BYTES // size_bytes + CAPACITY + 1
    await cancel_and_wait(*tasks)


class Flood:
    """Stands for a route on which the next frame has always arrived."""

    def __init__(self, size_bytes):
        self.memory, self.count, self._size_bytes = None, 0, size_bytes

    async def read(self, _=None):
        self.count += 1
        return self.count.to_bytes(self._size_bytes)


@pytest.mark.parametrize("reads_bursts", [True, False])
@pytest.mark.parametrize("size_bytes", [4, 16_000, 300_000])
@on_virtual_time
async def test_a_reader_that_stops_leaves_a_bounded_burst(size_bytes, reads_bursts):
    pipes = FramePipes("a test", bytes, int.from_bytes, reads_bursts=reads_bursts)
    route = Flood(size_bytes)
    reading = asyncio.create_task(pipes.read_all(route, await route.read()))
    assert [await pipes.into.take() for _ in range(600)] == list(range(1, 601))
    await asyncio.sleep(1)
    burst = reads_bursts * BURST_BYTES // (size_bytes + DECODED_BYTES)
    assert route.count - 600 <= burst + CAPACITY + 1
    await cancel_and_wait(reading)
