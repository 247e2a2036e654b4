"""A scope reports the errors of its tasks at once, and nothing in it outlives ``close``."""

import asyncio
import gc

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Closed, Unavailable
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def reported():
    """Take the errors that have reached the event loop's handler."""
    complaints = asyncio.get_running_loop().complaints
    errors = [type(complaint["exception"]) for complaint in complaints]
    complaints.clear()
    return errors


async def fail():
    raise KeyError("a bug")


async def linger(events, name="task"):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(1)
        events.append(name)


@on_virtual_time
async def test_an_error_in_the_background_is_reported_at_once_and_fails_the_owner():
    failures = []
    scope = Scope(VirtualRuntime(), on_failure=failures.append)
    other = scope.background(asyncio.Event().wait(), "other")
    scope.background(fail(), "failing")
    await asyncio.sleep(0.001)
    assert reported() == [type(error) for error in failures] == [KeyError]
    assert list(scope) == [other]
    await scope.close()


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
@on_virtual_time
async def test_a_loop_starts_again_after_a_pause_until_it_returns(error):
    runtime, starts = VirtualRuntime(), []

    async def work():
        starts.append(runtime.monotonic_ms())
        if len(starts) < 4:
            raise error

    await Scope(runtime, on_failure=pytest.fail).loop(work, "loop")
    assert reported() == [error] * 3
    assert 0 < starts[1] - starts[0] < starts[3] - starts[2]


@pytest.mark.parametrize(("error", "expected"), [(KeyError, [KeyError]), (Unavailable, [])])
@on_virtual_time
async def test_a_loop_whose_cleanup_fails_still_ends_and_only_a_bug_is_reported(error, expected):
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            raise error("in the cleanup")

    async with Scope(VirtualRuntime(), on_failure=pytest.fail) as scope:
        scope.loop(work, "loop")
        await asyncio.sleep(1)
    assert reported() == expected


@on_virtual_time
async def test_the_error_of_a_task_or_a_call_goes_only_to_its_caller():
    scope = Scope(VirtualRuntime(), on_failure=pytest.fail)
    with pytest.raises(KeyError):
        await scope.task(fail(), "task")
    with pytest.raises(KeyError):
        await scope.call(fail(), "call")


@on_virtual_time
async def test_close_waits_for_tasks_and_calls_and_refuses_later_ones():
    scope, events = Scope(VirtualRuntime(), "the replica"), []
    started = [scope.background(linger(events, number), "task") for number in range(20)]
    assert list(scope) == started
    calling = asyncio.create_task(scope.call(linger(events, 20), "call"))
    await asyncio.sleep(1)
    await scope.close()
    assert sorted(events) == [*range(21)]
    for call in calling, scope.call(fail(), "late"):
        with pytest.raises(Closed, match="the replica is closed"):
            await call
    late = scope.background(fail(), "late")
    await asyncio.sleep(1)
    assert late.cancelled()


@on_virtual_time
async def test_a_cancelled_caller_ends_its_call():
    scope, events = Scope(VirtualRuntime()), []
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(scope.call(linger(events), "call"), 1)
    assert events == ["task"]


@on_virtual_time
async def test_a_task_may_close_its_own_scope():
    scope, events = Scope(VirtualRuntime()), []
    scope.background(linger(events), "other")
    await scope.task(scope.close(), "closing")
    assert events == ["task"]


@on_virtual_time
async def test_a_cleared_scope_accepts_new_tasks():
    scope = Scope(VirtualRuntime())
    first = scope.background(asyncio.Event().wait(), "first")
    await scope.clear()
    assert first.cancelled()
    assert await scope.call(asyncio.sleep(1, "done"), "second") == "done"


async def test_a_task_does_not_start_eagerly_even_if_the_programs_tasks_do():
    events = []

    async def work():
        events.append("ran")

    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    try:
        task = Scope(SystemRuntime()).task(work(), "work")
    finally:
        asyncio.get_running_loop().set_task_factory(None)
    assert not events
    await task
    assert events == ["ran"]


async def test_closing_drops_the_errors_that_the_owner_no_longer_collects():
    async def fail():
        raise Unavailable("the store is down")

    complaints = []
    asyncio.get_running_loop().set_exception_handler(lambda _, told: complaints.append(told))
    async with Scope(SystemRuntime()) as scope:
        first, second = scope.task(fail(), "first"), scope.task(fail(), "second")
        with pytest.raises(Unavailable):
            await first
        await asyncio.sleep(0)
        assert second.done() and not scope
    del second
    gc.collect()
    assert complaints == []
