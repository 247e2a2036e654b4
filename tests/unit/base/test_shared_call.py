"""Callers share the runs of one piece of work."""

import asyncio

import pytest

from woodpecker.base.runtime.shared import SharedCall
from woodpecker.errors import Unavailable
from woodpecker.testing.virtual import on_virtual_time


class Work:
    """Takes a second, and counts its runs."""

    def __init__(self):
        self.begun = self.ended = 0

    async def __call__(self):
        self.begun += 1
        await asyncio.sleep(1)
        self.ended += 1


@on_virtual_time
async def test_callers_that_shared_one_step_share_the_next():
    works = Work(), Work(), Work()
    steps = [SharedCall(work, gathers=True) for work in works]

    async def take_steps():
        for step in steps:
            await step()

    await asyncio.gather(*(take_steps() for _ in range(32)))
    assert [work.begun for work in works] == [1, 1, 1]


@on_virtual_time
async def test_a_caller_gets_a_run_that_began_after_its_call():
    call = SharedCall(work := Work())
    first = asyncio.create_task(call())
    await asyncio.sleep(0.5)
    await asyncio.gather(call(), call())
    assert first.done()
    assert (work.begun, work.ended) == (2, 2)


@on_virtual_time
async def test_another_caller_repeats_the_run_of_a_cancelled_one():
    call = SharedCall(work := Work(), gathers=True)
    first, second = asyncio.create_task(call()), asyncio.create_task(call())
    await asyncio.sleep(0.5)
    first.cancel()
    await second
    assert (work.begun, work.ended) == (2, 1)


@on_virtual_time
async def test_all_callers_of_a_run_get_its_error_and_later_ones_do_not():
    errors = [Unavailable("the store is down")]

    async def work():
        await asyncio.sleep(1)
        if errors:
            raise errors.pop()

    call = SharedCall(work, gathers=True)
    for task in [asyncio.create_task(call()) for _ in range(3)]:
        with pytest.raises(Unavailable):
            await task
    await call()
