"""How fast a replica saves and loads its state, what a later snapshot uploads, and what tenants cost.

``bucket`` uses a state of 1 GB on the distant bucket, and needs Go. ``disk`` uses 10 GB, and needs
about eight times as much room. Both need rocksdict. Each case runs in a new process, with default
settings, against one server.
"""

import argparse
import asyncio
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, bulk_memory_mb, cheap_bucket
from benchmarks.snapshots import engines, nodes, rates
from benchmarks.snapshots.rig import Rig, run_step

from woodpecker.base.host.children import WOODPECKER
from woodpecker.bench.goals.table import HEAD
from woodpecker.bench.processes import HOST, end_with_parent, free_port, serving
from woodpecker.bench.stopping import run_benchmark

STATE_MB = {"bucket": 1_000, "disk": 10_000}
CASES = {
    "rates": (rates.first_snapshot, rates.load, rates.load_in_thread),
    "sqlite": (engines.sqlite_appends, engines.sqlite_updates),
    "rocksdb": (engines.rocksdb_appends, engines.rocksdb_updates),
    "savers": (nodes.four_savers,),
    "tenants": (nodes.tenants,),
}


async def measure(rig, names, report):
    """Call ``report`` with each row of some cases, and with the name of the step that found it."""
    up = [*WOODPECKER, "up", "--store", rig.store, "--port", str(port := free_port())]
    spawn, loop = multiprocessing.get_context("spawn"), asyncio.get_running_loop()
    async with serving([*up, "--kafka", "off"], port, rig.folder / "up.log") as server:
        rig = replace(rig, address=f"{HOST}:{port}", server_pid=server.pid)
        for step in (step for name in names for step in CASES[name]):
            with ProcessPoolExecutor(1, spawn, end_with_parent) as process:
                for row in await loop.run_in_executor(process, run_step, step, rig):
                    report(row, step.__name__)


def parse(words=None):
    parser = argparse.ArgumentParser(prog="python -m benchmarks.snapshots", description=__doc__)
    parser.add_argument("store", choices=STATE_MB)
    parser.add_argument("--case", action="append", choices=CASES, help="by default all")
    parser.add_argument("--state-mb", type=int, help="the size of each state")
    parser.add_argument("--tenants", type=int, default=200)
    parser.add_argument("--idle-s", type=float, default=30, help="how long the tenants rest")
    parser.add_argument("--dir", help="for the nodes' files and the disk's store")
    given = parser.parse_args(words)
    if given.store == "bucket" and not GO:
        parser.error(NEEDS_GO)
    return given


def run(given, report):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir=given.dir))).absolute()
        store = str(folder / "store")
        stack.enter_context(patch.dict(os.environ, TMPDIR=str(folder)))
        if given.store == "bucket":
            os.environ.update(KEYS)
            size_mb = 4 * (given.state_mb or STATE_MB["bucket"]) + 64
            store = stack.enter_context(cheap_bucket(memory_mb=min(size_mb, bulk_memory_mb())))
        rig = Rig(
            store=store, folder=folder, state_mb=given.state_mb or STATE_MB[given.store],
            tenants=given.tenants, idle_s=given.idle_s,
        )  # fmt: skip
        run_benchmark(measure(rig, given.case or CASES, report))


def main() -> None:
    given = parse()
    print(*HEAD, sep="\n")
    run(given, lambda row, _step: print(row.line(), flush=True))


if __name__ == "__main__":
    main()
