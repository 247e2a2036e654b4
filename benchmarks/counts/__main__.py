"""Counts the bytecodes that a server's event loop runs for each small request.

Timings are too noisy to show a small loss, but these counts repeat within a few percent, even on a
busy machine. The command fails if one is well above its last measured figure. It needs Python 3.11,
because other versions have other bytecodes.

``--functions 30`` shows where the bytecodes go. If a change is worth more than the 15% that are
allowed, enter the new figures in ``MEASURED``.

The counts are only an alarm, because they miss all work that is done in C. Never remove a check or
copy a rule to lower them. Keep a shortcut only if it saves CPU time, and give it a test that
compares it with the plain path, like ``tests/unit/kafka/test_newest_batch.py``.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.counts import loads
from benchmarks.counts.server import counted_server

SAMPLES = 8
SLACK = 0.15
# For each load: its count as last measured, without and with users.
MEASURED = {"together": (1_800, 2_146), "alone": (5_135, 5_811), "fetch": (8_812, 10_576), "job": (10_326, 11_398)}  # fmt: skip
# For each load: its title, its function, and how often a sample repeats it.
LOADS = {
    "together": ("Produce, with 256 in flight", loads.produce_together, 1),
    "alone": ("Produce, alone", loads.produce_alone, 8),
    "fetch": ("Produce and Fetch, alone", loads.produce_and_fetch, 4),
    "job": ("job of a queue, alone", loads.job_alone, 16),
}


def cheapest(server, work, repeats):
    """Returns the cheapest of some samples, because rare work falls into the others."""
    samples = [server.count(lambda: sum(work() for _ in range(repeats))) for _ in range(SAMPLES)]
    return min(samples, key=Counter.total)


def check(names, *, has_users, functions):
    """Prints the counts of some loads, and returns whether all are within the slack."""
    is_within = True
    with (
        TemporaryDirectory() as folder,
        counted_server(Path(folder), has_users=has_users) as server,
        loads.producer_of_new_topic(server) as producer,
    ):
        server.find_periodic_tasks()
        for name in names:
            title, load, repeats = LOADS[name]
            with load(server, producer) as work:
                counts = cheapest(server, work, repeats)
            total, measured = counts.total(), MEASURED[name][has_users]
            is_ok = total <= measured * (1 + SLACK)
            is_within &= is_ok
            verdict, change = "ok" if is_ok else "TOO MANY", total / measured - 1
            title = f"{title}, with users and quotas" if has_users else title
            print(f"{verdict:<9}{title:<52}{total:>7,.0f}{change:>+6.0%}", flush=True)
            for function, count in counts.most_common(functions):
                print(f"{count:>15,.1f}  {function}")
    return is_within


def main():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.counts",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", action="append", choices=LOADS, help="count only this load")
    parser.add_argument("--users", choices=("no", "yes"), help="count only without or with users")
    parser.add_argument(
        "--functions", type=int, default=0, metavar="N", help="list the N most costly functions"
    )
    options = parser.parse_args()
    if sys.version_info[:2] != (3, 11):
        parser.error("the figures hold for Python 3.11: run `make clean` and use PYTHON=python3.11")
    kinds = [options.users == "yes"] if options.users else [False, True]
    names = options.only or list(LOADS)
    results = [check(names, has_users=kind, functions=options.functions) for kind in kinds]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
