"""Counts what the service asks of a bucket and of a large disk under one load.

It runs in the simulator with default settings, so the counts are the same on every machine. On
the disk, each write stands for a file or a block that is synced. It takes about two minutes.
"""

import argparse

from benchmarks.store_work.counting import CASES, count_work


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=1200, help="of writing, and then of rest")
    parser.add_argument("--rate", type=float, default=1.5, help="in MB/s")
    options = parser.parse_args()
    for case, (mode, free_bytes) in CASES.items():
        print(case)
        counts = count_work(mode, free_bytes, options.seconds, int(options.rate * 1e6))
        for name, count in sorted(counts.items()):
            print(f"  {name:24}{count:15,}", flush=True)


if __name__ == "__main__":
    main()
