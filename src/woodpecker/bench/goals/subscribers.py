"""What 100 subscribers with one message a second each add to the bill, on the model of a bucket."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.subscribers import SubscribedLoad, subscribed_cost
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan

ONE_CHANNEL = Goal("the bill with 100 subscribers of one channel, 1/s (model)", 1.25, "x")
BURSTS = Goal("the same with a channel each, all sent to at once", 1.25, "x")
SPREAD = Goal("the same with a channel each, sent to in turn", 1.25, "x")

SUBSCRIBERS, PUT_MS = 100, 60.0
# How many times as long as the plan's slices a cost is counted. The time is virtual.
FACTOR = 75


async def measure(_base: str, plan: Plan, say: Say) -> list[Found]:
    """Run each load with and without subscribers."""
    spread = SubscribedLoad(
        channels=SUBSCRIBERS, subscribers=SUBSCRIBERS, seconds=FACTOR * plan.seconds
    )
    loads = {
        ONE_CHANNEL: replace(spread, channels=1),
        BURSTS: replace(spread, is_burst=True),
        SPREAD: spread,
    }
    found = []
    for goal, load in loads.items():
        say(goal.what)
        cost, without = await _cost(load), await _cost(replace(load, subscribers=0))
        limit = f"no subscribers: ${without:,.0f}"
        found.append(Found(goal=goal, value=cost / without, ours=f"${cost:,.0f}", limit=limit))
    return found


async def _cost(load: SubscribedLoad) -> float:
    work = partial(subscribed_cost, load=load)
    return await asyncio.to_thread(run_model, work, Distance(put_ms=PUT_MS))
