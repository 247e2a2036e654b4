"""One log on a distant bucket, on the model and on a real server behind the delay."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from functools import partial
from statistics import median

from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.flood import (
    ENTRY_BYTES,
    WARM_UP_S,
    acknowledged_mb_s,
    flooding,
    life_of_a_log,
)
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.figures import pair_ratio
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.payloads import make_pool
from woodpecker.bench.servers import started
from woodpecker.bench.target import open_target

WRITING = Goal("`object`, 16 KiB, PUT 100 ms, sustained while sealing (model)", 850, " MB/s")
READING = Goal("reading that log back (model)", 900, " MB/s")
TAKEOVER = Goal("takeover from that writer, the slowest (model)", 3, " s")
DELAYED = Goal("`object`, 16 KiB, PUT 100 ms, real server behind the delay", 0.85)
LOOP_CPU = Goal("CPU time of that writer per MB, on the event loop's thread", 1, " ms")
ALL_CPU = Goal("CPU time of that writer per MB, in all threads", 1.3, "x")

# How many times as long as the plan's slices. The model must seal several segments of seconds each.
MODEL_FACTOR, REAL_FACTOR = 25, 4
NO_DISTANCE = Distance(put_ms=0, get_ms=0, request_mb_s=1e9)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Slice:
    mb_s: float
    loop_ms_per_mb: float
    all_ms_per_mb: float


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure the model with a seed for each pair, and then the real server."""
    return [*await _on_the_model(plan, say), *await _on_a_server(base, plan, say)]


async def _on_the_model(plan: Plan, say: Say) -> list[Found]:
    say("the model")
    work = partial(life_of_a_log, seconds=MODEL_FACTOR * plan.seconds)
    lives = [
        await asyncio.to_thread(run_model, work, Distance(seed=seed)) for seed in range(plan.pairs)
    ]
    written = median(life.written_mb_s for life in lives)
    sealed = median(life.sealed_mb_s for life in lives)
    # A rate is sustained only if sealing keeps up with it.
    both = f"written at {written:,.0f} MB/s, sealed at {sealed:,.0f} MB/s"
    note = both if sealed else "too short to measure sealing"
    return [
        Found(goal=WRITING, value=min(written, sealed or written), limit=note),
        Found(goal=READING, value=median(life.read_mb_s for life in lives)),
        Found(goal=TAKEOVER, value=max(life.takeover_s for life in lives)),
    ]


async def _on_a_server(base: str, plan: Plan, say: Say) -> list[Found]:
    """Compare with the same proxy at no distance, because the proxy takes CPU time too."""
    say("a real server")
    seconds, payloads = max(1.0, REAL_FACTOR * plan.seconds), make_pool(ENTRY_BYTES)
    fars, nears, directs, bare_ms = list[_Slice](), list[_Slice](), list[_Slice](), list[float]()
    async with started("localbucket") as place:
        assert place.storage is not None
        async with (
            delayed(place.storage, Distance()) as far,
            delayed(place.storage, NO_DISTANCE) as near,
        ):
            # The first run is slower, while the server and the page cache get their memory.
            await _write(base, place.storage, payloads, seconds)
            for _ in range(plan.pairs):
                for slices, url in ((fars, far.url), (nears, near.url), (directs, place.storage)):
                    slices.append(await _write(base, url, payloads, seconds))
                async with open_target(base, far.url) as target:
                    bare = await target.raw().puts(seconds)
                bare_ms.append(bare.cpu_seconds * 1e9 / bare.bytes)
    ours, undelayed, direct = (median(one.mb_s for one in side) for side in (fars, nears, directs))
    all_ms = [one.all_ms_per_mb for one in fars]
    return [
        Found(
            goal=DELAYED,
            value=pair_ratio([one.mb_s for one in fars], [one.mb_s for one in nears]),
            ours=f"{ours:,.0f} MB/s",
            limit=f"{undelayed:,.0f} MB/s with no delay, {direct:,.0f} MB/s with no proxy",
        ),
        Found(goal=LOOP_CPU, value=median(one.loop_ms_per_mb for one in fars)),
        Found(
            goal=ALL_CPU,
            value=pair_ratio(all_ms, bare_ms),
            ours=f"{median(all_ms):.2f} ms",
            limit=f"bare PUTs {median(bare_ms):.2f} ms",
        ),
    ]


async def _write(base: str, storage: str, payloads: list[bytes], seconds: float) -> _Slice:
    async with open_target(base, storage) as target, target.connect(background=True) as client:
        log = await target.create_log(client, "flood")
        async with await log.open_writer() as writer, flooding(writer, payloads):
            await asyncio.sleep(min(WARM_UP_S, seconds))
            loop_s, all_s, before = time.thread_time(), time.process_time(), writer.next_seq
            mb_s = await acknowledged_mb_s(writer, ENTRY_BYTES, seconds)
            mb = max(1, writer.next_seq - before) * ENTRY_BYTES / 1e6
            return _Slice(
                mb_s=mb_s,
                loop_ms_per_mb=(time.thread_time() - loop_s) * 1000 / mb,
                all_ms_per_mb=(time.process_time() - all_s) * 1000 / mb,
            )
