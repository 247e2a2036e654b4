"""Compares what a release and this version ask of a bucket and of a large disk under one load.

Both run in the simulator with default settings, so the counts are the same on every machine. On
the disk, each write stands for a file or a block that is synced. It takes about four minutes.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys

from benchmarks.store_work.counting import CASES, count_work


def counts_of(env, case, options):
    argv = [sys.executable, "-m", __package__, "--count", case]
    argv += ["--seconds", str(options.seconds), "--rate", str(options.rate)]
    return json.loads(subprocess.run(argv, env=env, stdout=subprocess.PIPE, check=True).stdout)


def compare(options):
    # These need modules that a release may lack.
    from tests.integration.released_kit import released_env
    from tests.processes import clean_env

    for case in CASES:
        old = counts_of(released_env(options.release), case, options)
        new = counts_of(clean_env(), case, options)
        print(f"{case:26}{options.release:>15}{'now':>15}")
        for name in sorted(old | new):
            before, now = old.get(name, 0), new.get(name, 0)
            change = f"{now / before - 1:+9.1%}" if before else ""
            print(f"  {name:24}{before:15,}{now:15,}{change}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", default="c91a35ef", help="the commit to compare with")
    parser.add_argument("--seconds", type=int, default=1200, help="of writing, and then of rest")
    parser.add_argument("--rate", type=float, default=1.5, help="in MB/s")
    parser.add_argument("--count", choices=CASES, help="only print this case's counts, as JSON")
    options = parser.parse_args()
    if options.count:
        counts = count_work(*CASES[options.count], options.seconds, int(options.rate * 1e6))
        print(json.dumps(counts))
    else:
        compare(options)


if __name__ == "__main__":
    main()
