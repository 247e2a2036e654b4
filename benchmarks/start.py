"""The CPU time that a server takes to start, and that a short command takes until its exit."""

import argparse
import asyncio
import resource
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tests.integration.released_kit import released_env
from tests.processes import SRC

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds_of
from woodpecker.bench.goals.table import HEAD, Found, Goal
from woodpecker.bench.processes import (
    HOST,
    child_environment,
    free_port,
    killed_at_the_end,
    serving,
)
from woodpecker.bench.stopping import run_benchmark
from woodpecker.errors import Unavailable

UP = Goal("`woodpecker up` until its first channel exists, CPU time", None, " ms")
HELP = Goal("`woodpecker --help`, CPU time", 300, " ms")
BY_STORE = Goal("`woodpecker channel list` with `--store`, CPU time", 800, " ms")
BY_ADDRESS = Goal("`woodpecker channel list` with the service's address, CPU time", 800, " ms")
CREATE = Goal("`woodpecker log create`, CPU time", None, " ms")

RUNS = 9


async def measure(woodpecker: Sequence[str], base: str, runs: int) -> list[Found]:
    """Run each command several times against one service, beside an empty Python program."""
    # The first server compiles the bytecode.
    starts = []
    for _ in range(runs + 1):
        async with _server(woodpecker, base) as (pid, _, _):
            starts.append(1000 * cpu_seconds_of(pid))
    started = Found(goal=UP, value=median(starts[1:]))
    async with _server(woodpecker, base) as (_, store, address):
        empty = await _median_ms([sys.executable, "-c", ""], {}, runs)
        commands = [
            Found(
                goal=goal,
                value=await _median_ms([*woodpecker, *words], variables, runs),
                limit=f"an empty Python program: {empty:.0f} ms",
            )
            for goal, words, variables in (
                (HELP, ["--help"], {}),
                (CREATE, ["log", "create", "wal", "--exist-ok", "--store", store], {}),
                (BY_STORE, ["channel", "list", "--store", store], {}),
                (BY_ADDRESS, ["channel", "list"], address),
            )
        ]
    return [*commands, started]


@asynccontextmanager
async def _server(
    woodpecker: Sequence[str], base: str
) -> AsyncIterator[tuple[int, str, Mapping[str, str]]]:
    """Yield a new server's process id, its store, and the variable that has its address."""
    with TemporaryDirectory(dir=base) as directory:
        store, port = str(Path(directory, "store")), free_port()
        # An installed package has its bytecode.
        up = ["env", "PYTHONDONTWRITEBYTECODE=", *woodpecker, "up", "--store", store]
        up += ["--port", str(port), "--kafka", "off"]
        address = {"WOODPECKER_STREAMING_ADDRESS": f"{HOST}:{port}"}
        async with serving(up, port, Path(directory, "up.log")) as server:
            # This waits until the service answers, which it does once the store names it.
            await _cpu_ms([*woodpecker, "channel", "create", "orders"], address)
            yield server.pid, store, address


async def _median_ms(argv: Sequence[str], variables: Mapping[str, str], runs: int) -> float:
    return median([await _cpu_ms(argv, variables) for _ in range(runs)])


async def _cpu_ms(argv: Sequence[str], variables: Mapping[str, str]) -> float:
    """Run a program and return its user and system time. Raises: Unavailable: it has failed."""
    inherited = {
        name: value
        for name, value in child_environment().items()
        # An installed package has its bytecode, and the user's settings may name another service.
        if name != "PYTHONDONTWRITEBYTECODE" and not name.startswith("WOODPECKER_")
    }
    before = _children_s()
    process = await asyncio.create_subprocess_exec(
        *argv, stdout=asyncio.subprocess.DEVNULL, env={**inherited, **variables}
    )
    async with killed_at_the_end(process):
        if await process.wait():
            raise Unavailable(f"`{' '.join(argv)}` has failed, for the reason above")
    return 1000 * (_children_s() - before)


def _children_s() -> float:
    """Return the CPU time of all children that have ended, which leaves the service out."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.start", description=__doc__)
    parser.add_argument("--runs", type=int, default=RUNS, help="of each command")
    parser.add_argument("--release", metavar="COMMIT", help="measure that commit instead")
    given = parser.parse_args()
    source = released_env(given.release)["PYTHONPATH"] if given.release else SRC
    woodpecker = ["env", f"PYTHONPATH={source}", *WOODPECKER]
    with TemporaryDirectory() as base:
        rows = run_benchmark(measure(woodpecker, base, given.runs))
    print(*HEAD, *(row.line() for row in rows), sep="\n")


if __name__ == "__main__":
    main()
