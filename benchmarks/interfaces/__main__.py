"""Measures what a message costs in each interface, on a real server with default settings.

It compares small messages with their targets, and runs a release and this tree in turn, for which
it needs the history of the repository. Wall times need an idle machine. The exit code is 1 if a
target is missed.
"""

import argparse
import asyncio
import sys

from benchmarks.interfaces import targets

RELEASE = "3666d85c"  # the commit to which the targets refer


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.interfaces", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=targets.TARGETS, default=list(targets.TARGETS))
    parser.add_argument("--release", default=RELEASE, metavar="COMMIT", help="or none")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the messages")
    parser.add_argument("--dir", help="a folder on the disk to measure")
    return int(not asyncio.run(targets.compare(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
