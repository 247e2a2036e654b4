"""Measures what a message costs in each interface, on a real server with default settings.

It compares small messages with their targets, and runs a release and this tree in turn, for which
it needs the history of the repository. It runs on Linux, and wall times need an idle machine. The exit code is 1 if a
target is missed.

With --all, it times every documented way to write and to read, in microseconds for a message. It
marks those whose CPU time, in client and server together, is more than five times that of the
cheapest way to do the same job. The exit code is 1 if such a gap has no known reason. Ways near that
bound, the cheapest ones and commands get the median of all rounds, and the others one run.
"""

import argparse
import asyncio
import sys

from benchmarks.interfaces import matrix, targets

RELEASE = "3666d85c"  # the commit to which the targets refer


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.interfaces", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=targets.TARGETS, default=list(targets.TARGETS))
    parser.add_argument("--release", default=RELEASE, metavar="COMMIT", help="or none")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the messages")
    parser.add_argument("--dir", help="a folder on the disk to measure")
    parser.add_argument("--all", action="store_true", help="measure every way, without a release")
    parser.add_argument("--ways", default="", metavar="REGEX", help="with --all, only these ways")
    parser.add_argument(
        "--shapes", nargs="+", type=matrix.shape_of, default=matrix.SHAPES,
        metavar="BYTES,bare|keys|properties,PARTITIONS", help="with --all; a log has 0 partitions",
    )  # fmt: skip
    options = parser.parse_args()
    return int(not asyncio.run((matrix.survey if options.all else targets.compare)(options)))


if __name__ == "__main__":
    sys.exit(main())
