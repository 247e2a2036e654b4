"""Searches from seed 0 on until it has found the known faults of the release that it is given.

The search is the ordinary one. The table only recognizes a fault, by the rule that was broken and
by the steps that are left after shrinking. ``test_channels.py`` runs this on that release's source.
The short form ends at the first fault.
"""

# ruff: noqa: T201  this is a command

from __future__ import annotations

import gc
import logging
import re
import sys

import tests.combinations.stateful.former_names  # noqa: F401  it must be imported first
from tests.combinations.stateful.search import draw, run, shrink
from tests.tiers import is_full_size

MAX_SEEDS = 10_000

FAULTS_OF_27BD2CAA = {
    "A subscription that starts at latest skips the messages of an added partition": (
        r"(filtered-)?subscription misses messages",
        r"Take.*AddPartition.*Take\((?![^)]*(queue|old_handle))[^)]*start='latest'",
    ),
    "A running subscription does not find an added partition": (
        r"running (filtered-)?subscription misses messages",
        r"Follow.*AddPartition",
    ),
    "Kafka's consumers get messages that were trimmed from a batch": (
        r"a message is readable after trim",
        r"Send\([^)]*count=.*Trim\(",
    ),
    "Native readers get records that were deleted from a batch": (
        r"(consume|the table) differs",
        r"(Produce|KafkaTransaction)\([^)]*count=.*DeleteRecords\([^)]*keep=",
    ),
    "Deleted records come back when the age limit is raised": (
        r"a message is readable after DeleteRecords",
        r"(retention_age_s|SetAge).*Wait.*DeleteRecords.*SetAge",
    ),
}
FAULTS_OF_6B252928 = {
    "A producer that outlives a restore commits half of its transaction, or an aborted one": (
        r"a restored transaction is committed",
        r"BusyBackUp\([^)]*survivor=",
    ),
    "A job is restored as finished, and its result is missing": (
        r"a backup has a finished job without its result",
        r"BusyBackUp\([^)]*slow_ms=",
    ),
}
FAULTS = {"27bd2caa": FAULTS_OF_27BD2CAA, "6b252928": FAULTS_OF_6B252928}


def _has(steps, pattern):
    return re.search(pattern, "; ".join(map(repr, steps)))


def _is_fault(failure, rule, pattern):
    return re.fullmatch(rule, failure.rule) and _has(failure.steps, pattern)


def main(release):
    # This hides the warnings, except from the reader that checks them.
    logging.getLogger().addHandler(logging.NullHandler())
    gc.freeze()
    missing = dict(FAULTS[release])
    for seed in range(MAX_SEEDS):
        steps = draw(seed, new_features=release != "27bd2caa", sinks=False)
        # This only saves time, because a seed without a fault's steps cannot shrink to them.
        if not any(_has(steps, pattern) for _, pattern in missing.values()):
            continue
        failure = run(steps)
        for name, patterns in list(missing.items()) if failure else ():
            if _is_fault(failure, *patterns) and _is_fault(shrunk := shrink(failure), *patterns):
                print(f"{name}\n  seed {seed}: {shrunk}", flush=True)
                del missing[name]
        if not missing or (len(missing) < len(FAULTS[release]) and not is_full_size()):
            return None
    return f"Not found: {list(missing)}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
