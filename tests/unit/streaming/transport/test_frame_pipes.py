"""A stream passes enough frames in each iteration for a consumer to keep up on a busy server."""

from __future__ import annotations

import asyncio

import pytest

from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.transport.grpc_pipes import BURST_BYTES, CAPACITY, FramePipes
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
