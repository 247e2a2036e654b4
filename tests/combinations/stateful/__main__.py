"""Runs the stateful test of channels for some minutes, or replays a list of steps."""

# ruff: noqa: T201  this is a command

from __future__ import annotations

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
        prog="python -m tests.combinations.stateful", description=__doc__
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
