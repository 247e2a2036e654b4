"""The clients of a quota get equal shares of its rate, and together never more than all of it."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

RATE = 10_000


class Clients:
    """Starts producers of one topic, and counts what each has written and how long it has waited."""

    def __init__(self, service, stack):
        self.service, self._stack = service, stack
        self.written, self.longest_s, self.throttled = Counter(), Counter(), set()
        self.tasks = []

    async def sender(self, name, kind):
        if kind == "native":
            client = await self._stack.enter_async_context(self.service.standalone.connect())
            channel = await client.open_channel("t")
            return (await self._stack.enter_async_context(channel.producer())).send
        wire = self.service.connect()

        async def send(value):
            answer = await wire.ask(produce_request("t", batch(value)))
            assert not answer.responses[0].partition_responses[0].error_code
            if answer.throttle_time_ms:
                self.throttled.add(name)

        return send

    async def start(self, name, kind, size_bytes, pause_s=0):
        send, now = await self.sender(name, kind), asyncio.get_running_loop().time

        async def run():
            while True:
                began_s = now()
                await send(bytes(size_bytes))
                self.written[name] += size_bytes
                self.longest_s[name] = max(self.longest_s[name], now() - began_s)
                await asyncio.sleep(pause_s)

        self.tasks.append(asyncio.create_task(run()))


@asynccontextmanager
async def under_a_quota():
    async with a_service() as service, AsyncExitStack() as stack:
        await service.connect().create("t")
        await service.set_quota("t", bytes_s=RATE)
        clients = Clients(service, stack)
        try:
            yield clients
            assert not any(task.done() and task.exception() for task in clients.tasks)
        finally:
            await cancel_and_wait(*clients.tasks)


@pytest.mark.parametrize("heavy", ["kafka", "native"])
@pytest.mark.parametrize("light", ["kafka", "native"])
@on_virtual_time
async def test_a_light_client_does_not_wait_for_the_heavy_ones(light, heavy):
    async with under_a_quota() as clients:
        for number in range(3):
            await clients.start(number, heavy, 2 * RATE)
        await asyncio.sleep(5)
        await clients.start("light", light, 100, pause_s=0.5)
        await asyncio.sleep(15)
        assert clients.longest_s["light"] < 0.1 < clients.longest_s[0]
        assert clients.written["light"] > 2_500
        assert "light" not in clients.throttled


@on_virtual_time
async def test_heavy_clients_get_equal_shares_whatever_their_protocol_and_batches():
    async with under_a_quota() as clients:
        for kind in ("kafka", "native"):
            for size_bytes in (2_000, RATE):
                await clients.start((kind, size_bytes), kind, size_bytes)
        await asyncio.sleep(5)
        clients.written.clear()
        await asyncio.sleep(30)
        assert 27 * RATE < clients.written.total() < 33 * RATE
        assert min(clients.written.values()) >= 0.75 * 30 * RATE / 4
        assert len(clients.written) == 4


@on_virtual_time
async def test_a_batch_that_is_far_above_its_share_is_written_before_its_client_gives_up():
    async with under_a_quota() as clients:
        for number in range(4):
            await clients.start(number, "kafka", 1_000)
        await asyncio.sleep(3)
        await clients.start("large", "kafka", 10 * RATE)
        await asyncio.sleep(20)
        assert clients.written["large"] == 10 * RATE
        assert clients.longest_s["large"] < 10
        assert max(clients.longest_s[number] for number in range(4)) < 10


@on_virtual_time
async def test_ever_new_clients_do_not_exceed_the_rate():
    async with under_a_quota() as clients:

        async def send_one():
            await (await clients.sender("new", "kafka"))(bytes(1_000))
            clients.written["new"] += 1_000

        for _ in range(300):
            clients.tasks.append(asyncio.create_task(send_one()))
            await asyncio.sleep(0.025)
        assert 6.5 * RATE < clients.written["new"] < 9.5 * RATE
