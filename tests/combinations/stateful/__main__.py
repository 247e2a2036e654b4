"""Runs the stateful test of channels for some minutes, or replays a list of steps.

The test applies random steps both to a simulated cluster and to a reference, which is a channel
made of plain lists. The steps send messages, run transactions, add partitions, trim, change
retention, reset subscriptions, let time pass, kill members and restore backups. Native consumers,
subscriptions, queues, Kafka's consumers, tables and the console's API must all agree with the
reference, and so must their counts and lags.

In every fourth seed the channel begins as a mirror (``mirroring.py``), in another fourth it is
deleted and brought back from a backup, and every third seed splits logs (``splitting.py``). Every
fifth one backs up beside a relay between logs, and checks that the backup is one moment
(``backups.py``). In every seventh, the channel has another mode than its cluster. Two seeds in nine
run Iceberg sinks on a table in memory, which is also rolled back and loses its snapshots
(``sinking.py``). In a third of the seeds, a producer makes so many calls at once that they share
batches (``flooding.py``).

The deep tier runs 14 new seeds, and ``--minutes 20 --first 1000`` searches for longer. A failure is
shrunk to a few steps, and printed as the command that replays them. To extend the test:

- An operation is a subclass of ``Step`` in ``sending.py``, ``subscribing.py`` or
  ``administration.py``. Its ``run`` changes both the service and the reference, and its ``one_of``
  fields are drawn at random.
- A reader or a count is a function with ``@reader`` in ``reading.py``.
- A way to run the service is a field of ``Setup`` in ``trial.py``.
- Keep the steps of a bug in ``test_regressions.py``, because those of a seed change whenever the
  test grows.

Steps run one after another, apart from running consumers and crashes. Races and faults of the
network or the store are left to the simulators.
"""

# ruff: noqa: T201  this is a command

import argparse
import gc
import logging
import sys
import time
from collections import Counter

from tests.combinations.stateful.search import draw, run, shrink
from tests.combinations.stateful.step import parse


def search(first, minutes):
    """Print the first failure of each rule, shrunk. Return whether any seed failed."""
    deadline_s = time.monotonic() + minutes * 60
    coverage, failed, seed = Counter(), {}, first
    while time.monotonic() < deadline_s:
        if failure := run(draw(seed), coverage):
            if failure.rule not in failed:
                print(f"seed {seed}: {shrink(failure)}\n", flush=True)
            failed.setdefault(failure.rule, []).append(seed)
        seed += 1
    print(", ".join(f"{name}: {count}" for name, count in sorted(coverage.items())))
    for rule, seeds in failed.items():
        print(f"{rule}: seeds {seeds}")
    print(f"{sum(map(len, failed.values()))} of the seeds {first} to {seed - 1} failed")
    return bool(failed)


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.combinations.stateful",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=float, default=1, help="how long to search")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--replay", metavar="STEPS", help="run the steps that a failure printed")
    options = parser.parse_args()
    if options.replay:
        failure = run(parse(options.replay))
        print(failure or "The service agrees with the reference.")
        return failure is not None
    # This hides the warnings, except from the reader that checks them.
    logging.getLogger().addHandler(logging.NullHandler())
    # Each run ends with a garbage collection, which need not visit the imported modules.
    gc.freeze()
    return search(options.first, options.minutes)


if __name__ == "__main__":
    sys.exit(main())
