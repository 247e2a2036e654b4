"""``bench profile``: where clients and servers spend CPU time on small requests.

Each load runs twice. The system counts the time of the first run. During the second, py-spy samples the threads
that hold the interpreter's lock: so its shares leave out system calls and gRPC's own threads.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import user_and_kernel_seconds
from woodpecker.bench import loads, stream
from woodpecker.bench.append import Say
from woodpecker.bench.lone_entries import lone_entries
from woodpecker.bench.lone_requests import lone_requests
from woodpecker.bench.pairs import WARM_UP_S, Measure
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.peers.base import NotHere, find_program
from woodpecker.bench.report import Row
from woodpecker.bench.stream_systems import service
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import InvalidRequest, Unavailable

SAMPLES_S, SHOWN = 300, 4
SPY_TIMEOUT_S = 60
# A line of py-spy is a stack and a count; this is its innermost frame.
_INNERMOST = re.compile(r"([^;\s]+) \(([^;:\n]+)[^;\n]*\) (\d+)$", re.MULTILINE)

Load = tuple[Measure, Mapping[str, int]]
"""What to run, and the ids of the processes to look at."""


async def run(target: Target, seconds: int, say: Say) -> list[Row]:
    """A row for each load and process. Raises: InvalidRequest, Unavailable: py-spy does not run."""
    if not target.is_file:
        raise InvalidRequest(
            "bench profile works in a directory: give --store DIR, without --nodes"
        )
    rows = []
    for name, nodes, start in LOADS:
        say(name)
        async with open_target(str(target.directory), nodes=nodes) as place, start(place) as load:
            rows += await _profile(name, load, seconds)
    return rows


async def _profile(name: str, load: Load, seconds: int) -> list[Row]:
    take, pids = load
    spy = _spy()
    await take(WARM_UP_S)
    before = [user_and_kernel_seconds(pid) for pid in pids.values()]
    scale = 1e6 / (await take(seconds)).entries
    after = [user_and_kernel_seconds(pid) for pid in pids.values()]
    sampling = asyncio.gather(
        *(asyncio.to_thread(_sample, spy, pid, seconds) for pid in pids.values())
    )
    while not sampling.done():
        await take(WARM_UP_S)
    return [
        Row(
            name=f"{name}: {who}",
            figures={"user_us": (end[0] - was[0]) * scale, "kernel_us": (end[1] - was[1]) * scale},
            note=shares(stacks),
        )
        for who, was, end, stacks in zip(pids, before, after, sampling.result(), strict=True)
    ]


def _spy() -> str:
    try:
        return find_program("py-spy", "py-spy")
    except NotHere:
        raise InvalidRequest("bench profile needs py-spy: pip install py-spy") from None


def _sample(spy: str, pid: int, seconds: int) -> str:
    with TemporaryDirectory() as scratch:
        path = Path(scratch, "stacks")
        argv = [spy, "record", "--gil", "--format", "raw", "--output", str(path)]
        argv += ["--pid", str(pid), "--duration", str(seconds), "--rate", str(SAMPLES_S)]
        done = subprocess.run(  # noqa: S603  our own words
            argv, capture_output=True, text=True, check=False, timeout=seconds + SPY_TIMEOUT_S
        )
        if done.returncode:
            raise Unavailable(
                f"py-spy cannot sample process {pid}: {done.stderr.strip()}; "
                "it needs the right to trace processes: run this as root"
            )
        return path.read_text(errors="replace")


def shares(stacks: str) -> str:
    """The packages and the functions in which most samples of py-spy end."""
    packages, functions = Counter[str](), Counter[str]()
    for function, file, count in _INNERMOST.findall(stacks):
        path = Path(file.removeprefix("woodpecker/"))
        packages[str(path.parent) if path.parent.name else path.stem] += int(count)
        functions[f"{path.stem}.{function}"] += int(count)
    return f"{_largest(packages)}; of {len(functions)} functions: {_largest(functions)}"


def _largest(samples: Counter[str]) -> str:
    most = samples.most_common(SHOWN)
    return ", ".join(f"{name} {count / samples.total():.0%}" for name, count in most)


@asynccontextmanager
async def _alone(target: Target) -> AsyncIterator[Load]:
    node = {} if target.nodes is None else {"a node": target.nodes.processes[0].pid}
    async with target.connect(background=False) as client:
        log = await target.create_log(client, "alone", may_roll=False)
        async with await log.open_writer() as writer:
            take = partial(loads.awaiting, writer, Payloads(1024), tasks=1)
            yield take, {"client": os.getpid(), **node}


@asynccontextmanager
async def _many(target: Target) -> AsyncIterator[Load]:
    async with lone_entries(target) as take:
        yield take, {"client": os.getpid()}


@asynccontextmanager
async def _kafka(target: Target) -> AsyncIterator[Load]:
    async with lone_requests(target) as (take, pid):
        yield take, {"server": pid}


@asynccontextmanager
async def _channel(target: Target) -> AsyncIterator[Load]:
    assert target.directory is not None
    async with (
        service(target.url, target.directory.parent) as running,
        stream.open_channel(running, "bench") as carrier,
    ):
        take = partial(stream.through, carrier, Payloads(1024))
        yield take, {"client": os.getpid(), "server": running.pid}


# Name, LogStore nodes, load. gRPC comes last: no server starts safely after it.
LOADS = (
    ("file, one at a time", 0, _alone),
    ("quorum, one at a time", 3, _alone),
    ("many logs", 3, _many),
    ("lone Kafka request", 0, _kafka),
    ("channel, batches", 0, _channel),
)
