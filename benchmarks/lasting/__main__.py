"""Runs `woodpecker bench lasting` on a cheap bucket with a distant one's delays, or on a disk.

Other options go to the benchmark, and override those of the case.

The bucket needs Go.
"""

import argparse
import os
import re
import subprocess
import sys
from tempfile import TemporaryDirectory

from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, bulk_memory_mb, cheap_bucket
from tests.processes import COMMAND, clean_env

CASES = {
    "keyed": "",
    "bulk": "--load bulk --seconds 120",
    "joins": "--rate 50 --slice-bytes 64000000",
    "merges": "--rate 20 --seconds 240 --partitions 1000 --slice-bytes 2000000",
    "disk": "--disk --rate 80",
    "flood": "--rate 0 --seconds 300",
    "native": "--rate 0 --seconds 300 --client native",
    "rows": "--load rows --seconds 60",
    "pause": "--disk --load rows --pause 20 --keep 24GB --read-seconds 0",
    "small": "--rate 0 --seconds 300 --size 200",
    "wide": "--rate 0 --seconds 300 --partitions 1000",
    "quorum": "--rate 0 --seconds 300 --quorum",
    "tls": "--rate 0 --seconds 300 --tls",
    "commits": "--load commits --memory-mb 2000",
    "transactions": "--load transactions --memory-mb 2000",
    "limited": "--keep 1000000000 --seconds 1800",
    "outage": "--quorum --rate 20 --seconds 300 --outage 60 60",
    "light": "--rate 0.1 --size 1000 --seconds 360 --memory-mb 100",
}


def main():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.lasting",
        description=__doc__,
        epilog="\n".join(f"{name:12} {flags}" for name, flags in CASES.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("case", choices=CASES)
    add("--disk", action="store_true", help="use a temporary directory instead of the bucket")
    add("--tls", action="store_true", help="reach the bucket over TLS")
    add("--outage", nargs=2, type=float, default=(0, 0), metavar=("AT", "FOR"), help="in seconds")
    most_mb = bulk_memory_mb()
    add("--memory-mb", type=int, default=most_mb, help="of the bucket; the rest goes to a file")
    case = parser.parse_args(sys.argv[1:2]).case
    options = [option.split() for option in re.split(" (?=--)", CASES[case]) if option]
    usual = [word for option in options if option[0] not in sys.argv for word in option]
    own, others = parser.parse_known_args([case, *usual, *sys.argv[2:]])
    if own.disk:
        store = TemporaryDirectory()
    elif GO is None:
        return NEEDS_GO
    else:
        store = cheap_bucket(memory_mb=own.memory_mb, tls=own.tls, outage=own.outage)
    settings = {name: value for name, value in os.environ.items() if name.startswith("WOODPECKER_")}
    with store as url:
        argv = [*COMMAND, "bench", "lasting", "--store", url, *others]
        return subprocess.call(argv, env=clean_env(**KEYS, **settings))


if __name__ == "__main__":
    sys.exit(main())
