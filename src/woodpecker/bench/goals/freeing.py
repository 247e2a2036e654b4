"""How soon space is freed beside a channel that keeps everything, in the slowest of the modes."""

from __future__ import annotations

import asyncio

from woodpecker.bench.append import Say
from woodpecker.bench.freeing import CASES, delay_s
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.log.rules.ids import Kind

TARGET_MINUTES = 15
# Less than 16 MiB takes longest, because the open segment is not closed for it at once.
SMALL_BYTES, LARGE_BYTES = 2 << 20, 64 << 20


async def measure(_base: str, _plan: Plan, say: Say) -> list[Found]:
    """Run every case on virtual time: with little data in each mode, and with much in a bucket."""
    runs = [(mode, SMALL_BYTES) for mode in Kind] + [(Kind.OBJECT, LARGE_BYTES)]
    found = []
    for case in CASES:
        say(case.what)
        minutes = [await asyncio.to_thread(delay_s, mode, case, size) / 60 for mode, size in runs]
        details = ", ".join(
            f"{size >> 20} MiB `{mode}` {one:.1f}"
            for (mode, size), one in zip(runs, minutes, strict=True)
        )
        goal = Goal(f"data {case.what} is freed, defaults (model)", TARGET_MINUTES, " min")
        found.append(Found(goal=goal, value=max(minutes), limit=details))
    return found
