"""How fast readers catch up on a channel of native rows, and what that costs the server.

Each run fills a new store, and then restarts the server, so that nothing comes from its
memory. ``bare`` fetches as many bytes from the same store without a server. A release runs with
its own clients. All settings are the defaults. The distant bucket needs Go.
"""

import argparse
import asyncio
import json
import os
import sys
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from benchmarks.lasting import catch_up_clients
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, bulk_memory_mb, cheap_bucket
from benchmarks.lasting.compare import table
from tests.integration.released_kit import released_env

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds_of, peak_rss_mb
from woodpecker.bench.lasting.servers import on_source
from woodpecker.bench.processes import HOST, free_port, running, serving
from woodpecker.bench.stopping import run_benchmark
from woodpecker.errors import Unavailable, WoodpeckerError

# A server has finished its background work once it uses less than this share of a core.
QUIET_CORES, QUIET_S, MOST_LOOKS = 0.05, 2, 30
CLIENT_TIMEOUT_S = 1800
ROWS_MB = 2000


def parse(words=None):
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.lasting.catch_up", description=__doc__
    )
    add, readers = parser.add_argument, catch_up_clients.READERS
    add("--release", metavar="COMMIT", help="runs in turn with this tree")
    add("--disk", action="store_true", help="use a temporary directory instead of the bucket")
    add("--readers", nargs="+", choices=readers, default=list(readers))
    add("--rounds", type=int, default=1)
    add("--mb", type=int, default=ROWS_MB, help="of all rows")
    add("--size", type=int, default=3072, help="of a row, in bytes")
    add("--rows", type=int, default=256, help="in a batch")
    add("--partitions", type=int, default=4)
    given = parser.parse_args(words)
    if min(given.rounds, given.mb, given.size, given.rows, given.partitions) < 1:
        parser.error("each number must be at least 1")
    if not given.disk and GO is None:
        parser.error(NEEDS_GO)
    return given


async def run_client(name, shape, source):
    """Return what the client prints. Raises: Unavailable."""
    argv = [*source, sys.executable, "-P", catch_up_clients.__file__, name, json.dumps(shape)]
    async with running(argv) as client:
        output, _ = await asyncio.wait_for(client.communicate(), CLIENT_TIMEOUT_S)
    if client.returncode:
        raise Unavailable(f"the client {name} has ended with {client.returncode}: see above")
    return json.loads(output)


async def until_quiet(pid):
    for _ in range(MOST_LOOKS):
        before_s = cpu_seconds_of(pid)
        await asyncio.sleep(QUIET_S)
        if cpu_seconds_of(pid) - before_s < QUIET_CORES * QUIET_S:
            return


@asynccontextmanager
async def server(shape, source, log):
    port = shape["address"].rpartition(":")[2]
    up = ["up", "--store", shape["store"], "--port", port, "--kafka", shape["kafka"]]
    async with serving([*source, *WOODPECKER, *up], None, log) as process:
        yield process.pid


async def read_all(names, shape, source, pid):
    figures = {}
    for name in names:
        before_s = cpu_seconds_of(pid)
        size_bytes, seconds, cpu_s = await run_client(name, shape, source)
        server_s, gb = cpu_seconds_of(pid) - before_s, size_bytes / 1e9
        figures[f"{name}: MB/s"] = mb_s = 1000 * gb / seconds
        if name == "bare":
            continue
        if "bare: MB/s" in figures:
            figures[f"{name}: share of bare"] = mb_s / figures["bare: MB/s"]
        figures[f"{name}: server's CPU s/GB"] = server_s / gb
        figures[f"{name}: reader's CPU s/GB"] = cpu_s / gb
    return figures | {"server's peak memory, MB": peak_rss_mb(pid)}


async def measure(given, store, log, source):
    """Return the figures of one run."""
    shape = {name: getattr(given, name) for name in ("size", "rows", "partitions")}
    shape["batches"] = max(1, given.mb * 10**6 // (given.size * given.rows * given.partitions))
    shape |= {"store": store, "address": f"{HOST}:{free_port()}", "kafka": f"{HOST}:{free_port()}"}
    async with server(shape, source, log) as pid:
        await run_client("fill", shape, source)
        await until_quiet(pid)
    async with server(shape, source, log) as pid:
        await until_quiet(pid)
        return await read_all(given.readers, shape, source, pid)


def run_once(given, checkout):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        store = str(folder / "store")
        if not given.disk:
            # The rows are in the log and in the archive.
            memory_mb = min(2 * given.mb + 64, bulk_memory_mb())
            store = stack.enter_context(cheap_bucket(memory_mb=memory_mb))
        return run_benchmark(measure(given, store, folder / "up.log", on_source(checkout)))


def main():
    given, checkouts, runs = parse(), {"new": None}, []
    os.environ.update(KEYS)
    if given.release:
        checkouts = {"old": Path(released_env(given.release)["PYTHONPATH"]).parent, **checkouts}
    for system in [*checkouts] * given.rounds:
        figures = run_once(given, checkouts[system])
        runs.append({"system": system, "figures": figures, "errors": [], "notes": []})
    print(*table(list(runs[0]["figures"]), runs), sep="\n")


if __name__ == "__main__":
    try:
        main()
    except (WoodpeckerError, pytest.skip.Exception) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
