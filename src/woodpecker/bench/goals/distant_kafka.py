"""Kafka's producers on a distant bucket: a flood on the model, and a steady load on a real server."""

from __future__ import annotations

import asyncio
from functools import partial
from statistics import median

from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.kafka import PARTITIONS, flood_mb_s, steady_latencies
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.figures import pair_ratio
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.keyed.clients import keyed_load
from woodpecker.bench.pairs import Plan
from woodpecker.bench.servers import started
from woodpecker.bench.target import open_target

FLOOD = Goal("Kafka flood, batches of 128 KiB, PUT 100 ms (model)", 600, " MB/s")
STEADY = Goal("Kafka, 500/s keyed, PUT 60 ms, real server, acknowledgement p50", 2, "x")
STEADY_MODEL = Goal("the same without a client's linger (model)", 2, "x")

RATE, PUT_MS = 500.0, 60.0
# How many times as long as the plan's slices. The flood must last through rolls and checkpoints.
MODEL_FACTOR, REAL_FACTOR = 10, 6


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure the model with a seed for each pair, and the real server in turn with bare PUTs."""
    say("the model")
    flood, steady = await asyncio.to_thread(_on_the_model, plan)
    say("a real server")
    return [flood, await _on_a_server(base, plan), steady]


def _on_the_model(plan: Plan) -> tuple[Found, Found]:
    seconds, seeds = MODEL_FACTOR * plan.seconds, range(plan.pairs)
    flood = partial(flood_mb_s, seconds=seconds)
    steady = partial(steady_latencies, seconds=2 * seconds, rate=RATE)
    mb_s = median(run_model(flood, Distance(seed=seed)) for seed in seeds)
    ack_ms = 1000 * median(
        median(run_model(steady, Distance(put_ms=PUT_MS, seed=seed))) for seed in seeds
    )
    ours, limit = f"{ack_ms:.0f} ms", f"PUT {PUT_MS:.0f} ms"
    return (
        Found(goal=FLOOD, value=mb_s),
        Found(goal=STEADY_MODEL, value=ack_ms / PUT_MS, ours=ours, limit=limit),
    )


async def _on_a_server(base: str, plan: Plan) -> Found:
    seconds, acks, puts = REAL_FACTOR * plan.seconds, list[float](), list[float]()
    async with started("localbucket") as place:
        assert place.storage is not None
        async with (
            delayed(place.storage, Distance(put_ms=PUT_MS)) as far,
            open_target(base, far.url) as target,
        ):
            assert target.directory is not None
            assert target.storage is not None
            # This server has no compare-and-swap, so the metadata stays in a directory.
            store, bare = ["--store", target.storage, "--metadata", target.url], target.raw()
            async with (
                woodpecker_server(target.directory, store) as (address, _),
                keyed_load(address, client="librdkafka", partitions=PARTITIONS) as load,
            ):
                await load.take(plan.seconds, rate=RATE)
                for _ in range(plan.pairs):
                    acks.append(median((await load.take(seconds, rate=RATE)).acknowledgements))
                    puts.append(median((await bare.small_puts(seconds)).latencies))
    return Found(
        goal=STEADY,
        value=pair_ratio(acks, puts),
        ours=f"{median(acks) * 1000:.0f} ms",
        limit=f"bare PUT {median(puts) * 1000:.0f} ms",
    )
