"""``asyncio.run`` cancels all tasks when one calls ``sys.exit``. Every handle still closes."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


async def nothing(stack, store, channel):
    pass


async def new_writer(stack, store, channel):
    log = await store.create_log("log")
    writer = await stack.enter_async_context(log.open_writer())
    writer.submit(b"unwritten")
    return writer


async def busy_writer(stack, store, channel):
    writer = await new_writer(stack, store, channel)
    await writer.flush()
    writer.submit(b"unwritten")


async def producer(stack, store, channel):
    opened = await channel.producer().open()
    stack.push_async_callback(opened.close)
    opened.submit(b"unwritten")


async def subscription(stack, store, channel):
    opened = await stack.enter_async_context(channel.subscribe("s"))
    await opened.ack(await anext(opened))


async def worker(stack, store, channel):
    jobs = await stack.enter_async_context(channel.subscribe("w", shared=True))
    await jobs.ack(await anext(jobs))


@pytest.mark.deep
@pytest.mark.parametrize("turns", range(6))
@pytest.mark.parametrize("use", [nothing, new_writer, busy_writer, producer, subscription, worker])
@on_virtual_time
async def test_closing_waits_for_no_task_that_was_cancelled(use, turns):
    loop, is_ready = asyncio.get_running_loop(), asyncio.Event()

    async def program():
        async with (
            wp.connect("memory://", runtime=VirtualRuntime()) as store,
            Standalone(store) as service,
            service.connect() as client,
            AsyncExitStack() as stack,
        ):
            channel = await client.create_channel("jobs")
            async with channel.producer() as first:
                await first.send(b"job")
            await use(stack, store, channel)
            is_ready.set()
            await asyncio.Event().wait()

    main = asyncio.create_task(program())
    await is_ready.wait()
    for _ in range(turns):
        await asyncio.sleep(0)
    began = loop.time()
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await asyncio.wait([main], timeout=1000)
    assert main.done()
    assert loop.time() - began < 1
    with suppress(asyncio.CancelledError, wp.WoodpeckerError):
        main.result()
