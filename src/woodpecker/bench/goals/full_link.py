"""One log that fills its link to the simulated bucket, with default settings."""

from __future__ import annotations

import asyncio
from functools import partial

from woodpecker.bench.append import Say
from woodpecker.bench.distant.flood import write_and_seal
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan

SENT = Goal("one log at full speed: bytes sent for each byte (model)", 1.15, "x")
READ = Goal("one log at full speed: bytes read for each byte (model)", 0.15, "x")
RATE = Goal("that log on a link of 1.1 GB/s, PUT 100 ms, until all is sealed (model)", 900, " MB/s")

LINK_MB_S = 1_100
# The run is this many times as long as the plan's slices, so that it has several segments.
MODEL_FACTOR, MOST_SECONDS = 40, 30.0


async def measure(_base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure once, because a run on virtual time always gives the same result."""
    say("a full link")
    work = partial(write_and_seal, seconds=min(MOST_SECONDS, MODEL_FACTOR * plan.seconds))
    load = await asyncio.to_thread(run_model, work, link_mb_s=LINK_MB_S)

    def traffic(goal: Goal, kind: str) -> Found:
        per_gib = load.traffic.requests[kind] / load.payload_bytes * (1 << 30)
        value = load.traffic.bytes[kind] / load.payload_bytes
        return Found(goal=goal, value=value, ours=f"{per_gib:,.0f} {kind.upper()}s per GiB")

    backlog = f"sealed {load.backlog_s:.1f} s after the writer closed"
    return [
        traffic(SENT, "put"),
        traffic(READ, "get"),
        Found(goal=RATE, value=load.mb_s, limit=backlog),
    ]
