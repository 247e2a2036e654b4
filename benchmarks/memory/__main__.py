"""Runs a member under a real limit on its memory, against clients that want much more.

The member must not be killed, and every client that keeps reading must finish. Producers must
not starve. The limit is a cgroup, which needs root. Without one, the member is told its memory,
and its peak is judged.
"""

import asyncio
import sys

import psutil
from benchmarks.memory import loads
from benchmarks.memory.limit import Limit
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, main, scenario

from woodpecker.base.host.children import WOODPECKER

LOADS = {
    "catch-up": loads.catch_up,
    "large": loads.large,
    "stalled": loads.stalled,
    "producers": loads.producers,
    "large-producers": loads.large_producers,
}
PATIENCE_S = 600


async def under_limit(run, mib, chosen):
    limit, cluster = Limit(mib << 20), Cluster(run)
    run.stack.push_async_callback(limit.remove)
    env = {}
    if limit.group is None:
        run.say("no cgroup can be made here, so only the peak of the member's memory is judged")
        env["WOODPECKER_STREAMING_MEMORY_BYTES"] = str(mib << 20)
    member = cluster.add(program=limit.around(WOODPECKER), env=env)
    await cluster.start()
    server = psutil.Process(member.pid)
    processes = [server, *server.children(recursive=True)]

    async def play(load):
        await load(run, member)
        run.struck(load.__name__)
        run.say(f"{load.__name__} has finished, with a peak of {limit.peak_bytes >> 20} MiB")

    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
        following = tasks.create_task(limit.follow(processes))
        if {loads.catch_up, loads.stalled} & set(chosen):
            await loads.fill(member)
            run.say(f"the backlog is written, with a peak of {limit.peak_bytes >> 20} MiB")
        if loads.producers in chosen:
            await loads.create_lasting(member)
        before_s = sum(server.cpu_times()[:2])
        await asyncio.wait([tasks.create_task(play(load)) for load in chosen])
        following.cancel()
    metrics = await member.metrics()
    run.report.details |= {
        "has_cgroup": limit.group is not None,
        "peak_mib": limit.peak_bytes >> 20,
        "budget_mib": metrics["stream_memory_budget_bytes"] >> 20,
        "reclaims": metrics["stream_memory_reclaims_total"],
        "cpu_s": round(sum(server.cpu_times()[:2]) - before_s, 1),
    }
    run.check(limit.peak_bytes < mib << 20, f"the member stays below {mib} MiB")


def register(name, text, chosen):
    async def case(run, mib):
        await under_limit(run, mib, chosen)

    case.__doc__ = text
    scenario(flag("--mib", 512, "the limit"), name=name, has_cluster=False)(case)


if __name__ == "__main__":
    for name, load in LOADS.items():
        register(name, load.__doc__, [load])
    register("together", "All of these loads run at once.", list(LOADS.values()))
    sys.exit(main("benchmarks.memory"))
