"""Counts the bytecodes of a server for each small request, and of a client for each message.

Timings are too noisy to show a small loss, but these counts repeat within a few percent, even on a
busy machine. The command fails if one is well above its last measured figure. It needs Python 3.14,
because other versions have other bytecodes.

``--functions 30`` shows where the bytecodes go. If a change is worth more than the 15% that are
allowed, enter the new figures in ``MEASURED``, here or in ``loops.py``.

The counts are only an alarm, because they miss all work that is done in C. Never remove a check or
copy a rule to lower them. Keep a shortcut only if it saves CPU time, and give it a test that
compares it with the plain path, like ``tests/unit/kafka/test_newest_batch.py``.
"""

import argparse
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.counts import loads, loops
from benchmarks.counts.server import counted_server

SAMPLES = 8
SLACK = 0.15
# For each load: its count as last measured, without and with users.
MEASURED = {"together": (1_575, 1_912), "alone": (4_990, 5_672), "fetch": (7_544, 8_312), "job": (10_304, 11_503)}  # fmt: skip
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
            title = f"{title}, with users and quotas" if has_users else title
            is_within &= report(title, counts, MEASURED[name][has_users], functions)
    return is_within


def check_loops(names, *, functions):
    """Like ``check``, for the loops of a client."""
    is_within = True
    with (
        TemporaryDirectory() as folder,
        counted_server(Path(folder), has_users=False) as server,
        loops.counting(server, folder) as count,
    ):
        for name in names:
            is_within &= report(f"client: {name}", count(name), loops.MEASURED[name], functions)
    return is_within


def report(title, counts, measured, functions):
    total = counts.total()
    is_ok = total <= measured * (1 + SLACK)
    verdict, change = "ok" if is_ok else "TOO MANY", total / measured - 1
    print(f"{verdict:<9}{title:<52}{total:>7,.0f}{change:>+6.0%}", flush=True)
    for function, count in counts.most_common(functions):
        print(f"{count:>15,.1f}  {function}")
    return is_ok


def main():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.counts",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--only", action="append", choices=[*LOADS, *loops.MEASURED], help="count only this load"
    )
    parser.add_argument("--users", choices=("no", "yes"), help="count only without or with users")
    parser.add_argument(
        "--functions", type=int, default=0, metavar="N", help="list the N most costly functions"
    )
    options = parser.parse_args()
    if sys.version_info[:2] != (3, 14):
        parser.error("the figures hold for Python 3.14: run `make clean` and use PYTHON=python3.14")
    kinds = [options.users == "yes"] if options.users else [False, True]
    requests, ways = (
        [name for name in known if name in (options.only or known)]
        for known in (LOADS, loops.MEASURED)
    )
    results, functions = [], options.functions
    if requests:
        results += [check(requests, has_users=kind, functions=functions) for kind in kinds]
    if ways and False in kinds:
        results.append(check_loops(ways, functions=functions))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
