"""Waiting for a task that several callers share."""

from __future__ import annotations

import asyncio
from typing import TypeVar

T = TypeVar("T")


class Stopped(Exception):
    """The task's owner has cancelled it. Nobody has cancelled its callers: they need an answer."""


async def result_of(task: asyncio.Task[T]) -> T:
    """What the task returns. Raises: Stopped; what the task raises. Cancellation: the task goes on."""
    await asyncio.wait([task])
    if task.cancelled():
        raise Stopped
    return task.result()
