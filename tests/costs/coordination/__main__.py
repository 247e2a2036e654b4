"""Compares what commits, transactions and heartbeats cost the servers of a release and of today.

Both versions run on a cheap bucket with PUTs of 60 ms. They take the same load in turn, in short
slices, so that a noisy machine slows both alike. The CPU time includes background work. At the end,
the cluster's coordinator is frozen while another member takes commits.

It fails if a target is missed, needs Go, and takes about two minutes.
"""

import argparse
import asyncio
import os
import sys

from tests.costs.coordination.loads import FULL, LOADS, compare
from tests.costs.lasting.bucket import GO, KEYS, NEEDS_GO

# The targets are relative to 0.4.0.
RELEASE = "c91a35ef"


async def report(release, names):
    is_missed = False
    async for figure in compare(release, names, FULL):
        sys.stdout.write(f"{figure.line()}\n")
        sys.stdout.flush()
        is_missed |= figure.is_missed
    return int(is_missed)


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.costs.coordination",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--release", default=RELEASE, help="a commit, or a checkout's directory")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=list(LOADS))
    options = parser.parse_args()
    if GO is None:
        return NEEDS_GO
    os.environ.update(KEYS)
    return asyncio.run(report(options.release, options.only))


if __name__ == "__main__":
    sys.exit(main())
