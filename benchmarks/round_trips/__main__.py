"""Checks how long Kafka's clients wait on a distant bucket, in units of one PUT.

It starts real servers on an imitated bucket with jitter, and fails if a target is missed. Some
targets compare two versions, which then run the load in turn. It needs `make servers` and a quiet
machine, and takes about ten minutes.
"""

import argparse
import asyncio
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from statistics import fmean

from benchmarks.round_trips.loads import Loads
from benchmarks.round_trips.services import distant_service
from tests.integration.released_kit import ROOT

from woodpecker.bench.distant.steady import wait_until
from woodpecker.bench.servers import started


@dataclass(frozen=True)
class Target:
    """The most that a load may wait in PUTs, and the most of the old version's wait and PUTs."""

    puts: float | None = None
    of_old_wait: float | None = None
    of_old_requests: float | None = None


# By the number of members, each of which leads one log.
TARGETS = {
    1: {
        "send_and_wait": Target(1.15),
        "busy_send_and_wait": Target(1.5, of_old_requests=1),
        "busy_linger_and_wait": Target(1.5),
        "waiting_producers": Target(1.5),
        "five_in_flight": Target(1.5),
        "busy_five_in_flight": Target(1.5),
        "busy_commit": Target(1.5),
        "steady": Target(1.9, of_old_requests=1),
        "steady_commits": Target(2.0),
        "end_offsets": Target(2.5),
        "transaction": Target(4.9),
        "busy_transaction": Target(5.5),
        "transaction_offsets": Target(1.5),
    },
    3: {
        # On idle logs, a transaction saves only one of its six writes.
        "transaction": Target(7),
        "busy_transaction": Target(7.5, of_old_wait=0.8),
        "busy_wide_transaction": Target(of_old_wait=0.8),
        "transaction_offsets": Target(1.5),
        "idempotent": Target(2.5, of_old_wait=0.8),
        "recommended": Target(2.5),
    },
}


class Version:
    """A service of one version, and its clients."""

    def __init__(self, service, loads):
        self.service, self.loads = service, loads

    async def measure(self, name):
        """Return a load's mean wait in seconds, and the PUTs a second meanwhile."""
        loop, traffic = asyncio.get_running_loop(), self.service.bucket.traffic
        before, begin = await traffic(), loop.time()
        wait_s = await asyncio.to_thread(self.loads.mean, name)
        return wait_s, (await traffic() - before).requests["put"] / (loop.time() - begin)


async def start(stack, store, version, members, options):
    service = distant_service(store, version, members=members, away_ms=options.away_ms)
    service = await stack.enter_async_context(service)
    loads = await asyncio.to_thread(Loads, service.address, options.seconds)
    await wait_until(lambda: len(loads.leaders("t")) == members, "not every member leads a log")
    return Version(service, loads)


def report(name, value, most, unit):
    """Print a figure, and return whether it meets its target."""
    if most is None:
        return True
    verdict = "ok" if value <= most else "MISSED"
    print(f"{verdict:<9}{name:<24}{value:>6.2f} {unit}, at most {most}", flush=True)
    return value <= most


async def check(name, target, unit_s, new, old, options):
    is_compared = options.compare_all or target.of_old_wait or target.of_old_requests
    runs = {version: [] for version in ([old, new] if is_compared else [new])}
    for _ in range(options.rounds):
        for version, results in runs.items():
            results.append(await version.measure(name))
    means = {
        version: [*map(fmean, zip(*results, strict=True))] for version, results in runs.items()
    }
    for version, (wait_s, rate) in means.items():
        figures = f"{wait_s / unit_s:>6.2f} PUTs, {1000 * wait_s:.0f} ms, {rate:.1f} PUTs a second"
        print(f"{'new' if version is new else 'old':<9}{name:<24}{figures}")
    shares = [None, None]
    if old in means:
        shares = [ours / theirs for ours, theirs in zip(means[new], means[old], strict=True)]
    return all(
        [
            report(name, means[new][0] / unit_s, target.puts, "PUTs"),
            report(name, shares[0], target.of_old_wait, "of the old wait"),
            report(name, shares[1], target.of_old_requests, "of the old PUTs a second"),
        ]
    )


async def check_all(store, members, options):
    targets = {
        name: one for name, one in TARGETS[members].items() if name in (options.only or [name])
    }
    if not targets:
        return True
    async with AsyncExitStack() as stack:
        new = await start(stack, store, options.new, members, options)
        old = await start(stack, store, options.old, members, options)
        unit_s, _ = await new.measure("one_put")
        print(f"With {members} member(s), one PUT takes {1000 * unit_s:.0f} ms.", flush=True)
        results = [await check(*one, unit_s, new, old, options) for one in targets.items()]
        return all(results)


async def run(options):
    async with started("seaweed") as place:
        results = [await check_all(place.store, n, options) for n in options.members or TARGETS]
        return all(results)


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.round_trips", description=__doc__)
    add, loads = parser.add_argument, sorted({*TARGETS[1], *TARGETS[3]})
    add("--old", default="e1953cc0", help="a commit or a checkout (default: e1953cc0)")
    add("--new", default=ROOT, help="the version to check (default: this checkout)")
    add("--compare-all", action="store_true", help="run every load on the old version too")
    add("--only", action="append", choices=loads, metavar="LOAD", help=", ".join(loads))
    add("--members", action="append", type=int, choices=TARGETS, help="only this size of service")
    add("--seconds", type=float, default=12, help="the length of each run (default: 12)")
    add("--rounds", type=int, default=1, help="average this many runs of each load (default: 1)")
    add("--away-ms", type=float, default=3, help="the clients' round trip time (default: 3)")
    return 0 if asyncio.run(run(parser.parse_args())) else 1


if __name__ == "__main__":
    sys.exit(main())
