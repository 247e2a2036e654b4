"""Takes a cluster under load through 1, 4, 1, 4, 0 and 1 members, with no administrative command.

The members are real processes on an imitated distant bucket. The run fails if data is lost, doubled
or reordered, or if a target is missed. It needs `make servers` and a quiet machine, and takes about
six minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import traceback
from pathlib import Path

from tests.faults.elastic.trial import CYCLE, PHASES, run_phases

from woodpecker.bench.servers import started


async def run(phases, directory):
    async with started("seaweed") as place:
        return await run_phases(phases, place.store.replace("/?", "/elastic?"), directory)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.faults.elastic", description=__doc__)
    add = parser.add_argument
    add("--phase", action="append", choices=PHASES, help="run only this phase; may be repeated")
    add("--untimed", action="store_true", help="do not fail because of a time or a rate")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="elastic-"))
    print(f"The logs of the members and clients are in {directory}.", flush=True)
    # librdkafka writes its traces straight to the descriptor.
    with (directory / "clients.log").open("w") as traces:
        os.dup2(traces.fileno(), sys.stderr.fileno())
    sys.excepthook = lambda *error: traceback.print_exception(*error, file=sys.stdout)
    missed = asyncio.run(run(options.phase or CYCLE, directory))
    return 1 if missed and not options.untimed else 0


if __name__ == "__main__":
    sys.exit(main())
