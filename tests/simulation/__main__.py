"""Runs the seeds of CI in every kind of simulator, which is what ``make sim`` does.

It runs about 400 seeds, and adds more until every kind of fault has occurred. Besides logs,
``python -m tests.kit.sim run --kind KIND`` simulates:

- ``stream``: the streaming service
- ``kafka``: transactions, compaction, retention and the archive, through Kafka's protocol
- ``queue``: work queues, with native workers and share consumers
- ``accounts``: conditional writes, with added partitions and restores

In these four kinds, seeds that end in 0, 2, 5 or 7 also split logs (in ``stream``, only those
without a theme), and some of their clients behave like releases that know nothing of splits. Two of
every twenty seeds of the kind ``kafka`` give some topics mode ``quorum``, and also kill journals.
Another one breaks a link or the way to the store for a minute, and checks who steps aside
(``kafka_sim/ward.py``). Two more kill leaders within purges, joins and compactions
(``kafka_sim/rewrites.py``). In the first three kinds, a third of the seeds link files as a disk does.

``--mutants`` plants each mutant in turn, and fails unless these seeds catch nine in ten.
``--tries N`` limits the seeds for each. The six mutants that no seed catches are listed with their
reasons in ``mutant_kit.py``. If a mutant is rarely caught, add a *theme* to the simulator's
``plan.py``, which gives some seeds the load and faults that it needs. A check in a ``witness.py``
also helps, because it sees a broken rule before any data is lost.
``python -m tests.kit.sim run --mutant NAME`` plants a single one.
"""

# ruff: noqa: T201  it is a command

import argparse
import os
import sys
import time

from tests.kit.sim import campaign
from tests.kit.sim.mutants import all_mutants
from tests.seeds import first_seed
from tests.simulation.mutant_kit import OUT_OF_REACH, find_mutant, kind_of, likeliest_first

SEEDS = {"any": 240, "stream": 80, "kafka": 60, "queue": 24, "accounts": 12}
# A kind that has not met every fault and action by then gets more seeds, up to this many. If
# that happens often, give the rare fault a theme.
MOST_SEEDS = 2 * campaign.LONG_ENOUGH
REQUIRED_SHARE = 0.9


def simulate(first: int, jobs: int) -> bool:
    is_good = True
    for kind, count in SEEDS.items():
        print(
            f"== python -m tests.kit.sim run --kind {kind} --first {first} --seeds {count}",
            flush=True,
        )
        done = campaign.run_many(first, MOST_SEEDS, kind=kind, jobs=jobs, say=print, enough=count)
        print(done.summary(), flush=True)
        is_good &= done.is_good
    return is_good


def hunt(first: int, names: list[str], most_tries: int | None = None) -> bool:
    caught = 0
    for name in names:
        if name in OUT_OF_REACH:
            print(f"{name:42} MISSED, not tried: {OUT_OF_REACH[name]}")
            continue
        seeds = likeliest_first(name, range(first, first + SEEDS[kind_of(name)]))[:most_tries]
        began_s = time.process_time()
        found = find_mutant(name, seeds)
        head = f"{name:42} {time.process_time() - began_s:5.1f} CPU s,"
        if found:
            caught += 1
            rule, tries = found.violations[0].partition(":")[0], seeds.index(found.seed) + 1
            print(f"{head} seed {found.seed}, try {tries}: {rule}", flush=True)
        else:
            print(f"{head} MISSED by {len(seeds)} seeds", flush=True)
    print(f"The seeds from {first} on catch {caught} of {len(names)} mutants.")
    return caught >= REQUIRED_SHARE * len(names)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="not for --mutants")
    parser.add_argument("--mutants", nargs="*", choices=all_mutants(), metavar="NAME")
    parser.add_argument("--tries", type=int, help="count a mutant as missed after this many seeds")
    args = parser.parse_args()
    first = first_seed()
    campaign.prepare_process()
    if args.mutants is None:
        return not simulate(first, args.jobs)
    return not hunt(first, args.mutants or list(all_mutants()), args.tries)


if __name__ == "__main__":
    sys.exit(main())
