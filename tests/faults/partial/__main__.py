"""Breaks a part of a cluster of three real members, and prints how long Kafka's clients wait.

It fails if a check fails, or if a client waits for more than 45 seconds. It needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

from tests.faults.partial.cases import CASES, GROUPS
from tests.faults.partial.load import KINDS
from tests.faults.partial.runner import AT_ONCE, TIED, run_cases

from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.network import why_not

PAUSE_MAX_S = 45
COLUMNS = (*KINDS, "return", "assignments")
LEGEND = """The first three columns are the longest pauses in seconds. If nothing could flow during the fault,
they count from the repair. "return" is the time from the repair until every member leads a log."""


def failures_of(result):
    late = [kind for kind in KINDS if result.figures.get(kind, 0) > PAUSE_MAX_S]
    return result.failures + [f"{kind} pause for at most {PAUSE_MAX_S} s" for kind in late]


def print_row(name, cells):
    print(f"{name:26}", *(f"{cell:>12}" for cell in cells), flush=True)


def show(result):
    figures = result.figures
    print_row(result.name, [f"{figures[one]:.0f}" if one in figures else "-" for one in COLUMNS])
    for failure in failures_of(result):
        print(f"    FAILED, expected: {failure}", flush=True)


async def run(names, directory, **options):
    minio = MinioServer(directory / "minio", host=TIED)
    try:
        await minio.start()
        return await run_cases(names, minio, directory, on_result=show, **options)
    finally:
        await minio.stop()
        shutil.rmtree(minio.data_dir)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.faults.partial", description=__doc__)
    known = f"the groups {', '.join(GROUPS)}, or the cases {', '.join(CASES)}"
    parser.add_argument("cases", nargs="*", default=GROUPS, help=f"{known} (default: all groups)")
    parser.add_argument("--at-once", type=int, choices=range(1, 9), default=AT_ONCE)
    parser.add_argument("--release", default="", help="run the members of this commit instead")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if all cases pass")
    options = parser.parse_args()
    names = dict.fromkeys(name for word in options.cases for name in GROUPS.get(word, [word]))
    if names.keys() - CASES.keys():
        parser.error(f"choose among {known}")
    if reason := why_not():
        sys.exit(reason)
    directory = Path(tempfile.mkdtemp(prefix="woodpecker-partial-")).resolve()
    print(f"{LEGEND}\nA failure leaves all timelines and logs in {directory}.\n")
    print_row("case", COLUMNS)
    results = asyncio.run(run(names, directory, at_once=options.at_once, release=options.release))
    if failed := [result.name for result in results if failures_of(result)]:
        sys.exit(f"\n{len(failed)} of {len(results)} cases failed: {' '.join(failed)}")
    if not options.keep:
        shutil.rmtree(directory)
    print("\nAll cases passed, and nothing was lost or doubled.")


if __name__ == "__main__":
    main()
