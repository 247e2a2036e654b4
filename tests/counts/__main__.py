"""Counts the bytecodes that a server's event loop runs for each small request.

Timings are too noisy to show a small loss, but these counts repeat within a few percent, even on a
busy machine. The command fails if one is above its limit. It needs Python 3.11, because other
versions have other bytecodes.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.counts import loads
from tests.counts.server import counted_server

SAMPLES = 8
# Idempotence, users, ACLs and quotas may together cost this much more.
WITH_USERS = 1.3
# For each load: its title, how often a sample repeats it, and its limit.
# Each limit is a few percent above the count. Lower it together with the count.
LIMITS = {
    "together": ("Produce, with 256 in flight", loads.produce_together, 1, 1_230),
    "alone": ("Produce, alone", loads.produce_alone, 8, 4_080),
    "fetch": ("Produce and Fetch, alone", loads.produce_and_fetch, 4, 7_200),
    "job": ("job of a queue, alone", loads.job_alone, 16, 9_500),
}


def cheapest(server, work, repeats):
    """Returns the cheapest of some samples, because rare work falls into the others."""
    samples = [server.count(lambda: sum(work() for _ in range(repeats))) for _ in range(SAMPLES)]
    return min(samples, key=Counter.total)


def check(names, *, has_users, functions):
    """Prints the counts of some loads, and returns whether all are within their limits."""
    is_within = True
    with (
        TemporaryDirectory() as folder,
        counted_server(Path(folder), has_users=has_users) as server,
        loads.producer_of_new_topic(server) as producer,
    ):
        server.find_periodic_tasks()
        for title, load, repeats, limit in map(LIMITS.get, names):
            with load(server, producer) as work:
                counts = cheapest(server, work, repeats)
            most = limit * WITH_USERS if has_users else limit
            verdict = "ok" if counts.total() <= most else "TOO MANY"
            is_within &= counts.total() <= most
            title = f"{title}, with users and quotas" if has_users else title  # noqa: PLW2901
            print(f"{verdict:<9}{title:<52}{counts.total():>7,.0f} of {most:,.0f}", flush=True)
            for name, count in counts.most_common(functions):
                print(f"{count:>15,.1f}  {name}")
    return is_within


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.counts", description=__doc__)
    parser.add_argument("--only", action="append", choices=LIMITS, help="count only this load")
    parser.add_argument("--users", choices=("no", "yes"), help="count only without or with users")
    parser.add_argument(
        "--functions", type=int, default=0, metavar="N", help="list the N most costly functions"
    )
    options = parser.parse_args()
    if sys.version_info[:2] != (3, 11):
        parser.error("the limits hold for Python 3.11: run `make clean` and use PYTHON=python3.11")
    kinds = [options.users == "yes"] if options.users else [False, True]
    names = options.only or list(LIMITS)
    results = [check(names, has_users=kind, functions=options.functions) for kind in kinds]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
