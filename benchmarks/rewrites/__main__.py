"""Counts how often a log writes each byte, on a model that needs no store."""

import argparse

from benchmarks.rewrites.model import GB, HOUR_S, MB, QUIET, Load, Topic, flood, play

CAUSES = ("rounds", "merges", "joins", "moves", "purges", "checkpoints")


def day(trim_s):
    trimmed = Topic(partitions=8, bytes_s=MB, skew=0.8, batch_bytes=30_000, trim_s=trim_s)
    return Load(topics=(trimmed, QUIET), seconds=24 * HOUR_S)


LOADS = {
    "4 partitions, 10 GB": flood(4, 10, 50, 20),
    "32 partitions, 10 GB": flood(32, 10, 50, 20),
    "32 partitions, 2 GB": flood(32, 2, 30, 10),
    "32 uneven partitions, 10 GB": flood(32, 10, 120, 60, skew=0.8),
    "1,000 partitions, 10 GB": flood(1_000, 10, 24, 14, batch_bytes=8_000),
    "32 partitions, 45 GB": flood(32, 45, 200, 80),
    "32 partitions, no limit": flood(32, None, 160, 60),
    "a day, trims every 10 minutes": day(600),
    "a day, trims every 2 hours": day(2 * HOUR_S),
}


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rewrites", description=__doc__)
    parser.add_argument("only", nargs="*", help="run the loads whose names have one of these texts")
    only = parser.parse_args().only
    columns = ("in all", *CAUSES, "most slices", "most GB", "planned/GB")
    print(f"{'bytes written for each':30}" + "".join(f"{one:>12}" for one in columns))
    for name, load in LOADS.items():
        if not only or any(one in name for one in only):
            found = play(load).found
            shares = [found.per_byte(), *map(found.per_byte, CAUSES)]
            print(
                f"{name:30}{''.join(f'{one:12.2f}' for one in shares)}{found.most_slices:12,}"
                f"{found.most_stored_bytes / GB:12.1f}{found.planned * GB // found.written['log']:12,}",
                flush=True,
            )


main()
