"""Background tasks are stopped in order, are waited for, and leave no error behind."""

import asyncio
import gc

from woodpecker.base.runtime.tasks import cancel_and_wait, mark_error_seen
from woodpecker.testing.virtual import on_virtual_time


async def linger(events, name):
    try:
        await asyncio.Event().wait()
    finally:
        events.append(f"{name} cancelled")
        try:
            await asyncio.sleep(1)
            events.append(f"{name} cleaned up")
        except asyncio.CancelledError:
            await asyncio.sleep(1)
            events.append(f"{name} cancelled again")


async def fail():
    raise ValueError("nobody waits for this")


@on_virtual_time
async def test_all_tasks_are_cancelled_in_order_before_any_is_waited_for():
    events = []
    a, b = (asyncio.create_task(linger(events, name)) for name in "ab")
    await asyncio.sleep(0)
    await cancel_and_wait(b, None, a)
    assert events[:2] == ["b cancelled", "a cancelled"]
    assert sorted(events[2:]) == ["a cleaned up", "b cleaned up"]


@on_virtual_time
async def test_without_a_task_nothing_else_gets_a_turn():
    turns = []
    asyncio.get_running_loop().call_soon(turns.append, 1)
    await cancel_and_wait(None)
    assert not turns


@on_virtual_time
async def test_a_cancelled_caller_cancels_again_and_still_waits():
    events = []
    stopping = asyncio.create_task(cancel_and_wait(asyncio.create_task(linger(events, "a"))))
    await asyncio.sleep(0.5)
    stopping.cancel()
    await asyncio.wait([stopping])
    assert stopping.cancelled()
    assert events == ["a cancelled", "a cancelled again"]


@on_virtual_time
async def test_errors_are_neither_raised_nor_logged():
    # The virtual loop fails the test if asyncio logs an error that nobody has looked at.
    stopped, unwatched, cancelled = (asyncio.create_task(fail()) for _ in range(3))
    unwatched.add_done_callback(mark_error_seen)
    cancelled.add_done_callback(mark_error_seen)
    cancelled.cancel()
    await asyncio.sleep(1)
    await cancel_and_wait(stopped)
    del stopped, unwatched, cancelled
    gc.collect(0)
