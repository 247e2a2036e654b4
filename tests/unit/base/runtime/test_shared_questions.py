"""Callers share a question, but only one that was asked after they came."""

import asyncio

from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Source:
    def __init__(self):
        self.asked = []
        self.shared = SharedQuestions(VirtualRuntime(1), self._ask)

    def _ask(self, key):
        self.asked.append(asyncio.get_running_loop().create_future())
        return self.asked[-1]

    async def call(self, key="k"):
        return await asyncio.sleep(0.001, asyncio.ensure_future(self.shared(key)))


@on_virtual_time
async def test_later_callers_share_the_next_question_and_its_error():
    source, error = Source(), KeyError()
    calls = [await source.call(key) for key in "kkkx"]
    assert len(source.asked) == 2
    for number, one in enumerate(source.asked):
        one.set_result(number)
    await asyncio.sleep(0.001)
    source.asked[2].set_exception(error)
    assert await asyncio.gather(*calls, return_exceptions=True) == [0, error, error, 1]


@on_virtual_time
async def test_a_hanging_question_is_overtaken_and_ends_with_its_last_caller():
    source = Source()
    hanging, impatient, patient = [await source.call() for _ in range(3)]
    await asyncio.sleep(1)
    impatient.cancel()
    (await source.call()).cancel()
    source.asked[1].set_result("answer")
    assert await patient == "answer"
    hanging.cancel()
    await asyncio.sleep(1)
    assert [one.cancelled() for one in source.asked] == [True, False]
    assert not (source.shared._asking or source.shared._gathering)
