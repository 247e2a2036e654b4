"""Waiting for what is on its way, when a client closes."""

from __future__ import annotations

import asyncio

import pytest

from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.runtime.senders import LEAVE_S, Senders
from woodpecker.testing.virtual import on_virtual_time


class Slow:
    """A sender that needs so many seconds."""

    what = "log 'slow'"

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.unwritten = 3

    async def flush(self) -> None:
        await asyncio.sleep(self.seconds)
        self.unwritten = 0


@on_virtual_time
async def test_it_is_waited_for_and_not_for_ever() -> None:
    senders = Senders(SystemRuntime())
    quick, stuck, idle = Slow(LEAVE_S - 1), Slow(3600), Slow(3600)
    idle.unwritten = 0
    for sender in (quick, stuck, idle):
        senders.add(sender)
    with pytest.warns(RuntimeWarning, match="log 'slow': 3 entries") as told:
        await senders.flush_before_close()
    assert len(told) == 1
    await senders.flush_before_close()  # told once
