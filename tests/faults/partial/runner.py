"""Runs several cases at once on one S3 server, because they mostly wait."""

from __future__ import annotations

import asyncio
import json
import sys
import uuid
from dataclasses import dataclass
from pathlib import Path

from tests.processes import clean_env, running_async

from woodpecker.testing.servers.process import Host

ROOT = Path(__file__).parents[3]
UNSHARE = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
TIED = Host(is_tied=True)
AT_ONCE = 4


@dataclass(frozen=True)
class Result:
    """``failures`` are the expectations that did not hold."""

    name: str
    figures: dict[str, float]
    failures: list[str]


async def run_cases(names, minio, directory, *, at_once=AT_ONCE, release="", on_result=print):
    """Return each case's result. Its timeline and all logs are in a folder with its name."""
    room = asyncio.Semaphore(at_once)

    async def run(name):
        async with room:
            store = minio.url(prefix=uuid.uuid4().hex)
            result = await _run_case(name, store, directory / name, release)
        on_result(result)
        return result

    return await asyncio.gather(*map(run, names))


async def _run_case(name, store, directory, release):
    directory.mkdir()
    errors, result = directory / "clients.log", directory / "result.json"
    with open("/proc/self/ns/mnt", "rb") as outer:
        arguments = map(str, (name, store, directory, outer.fileno(), release))
        async with running_async(
            TIED.command([*UNSHARE, sys.executable, "-m", "tests.faults.partial.case", *arguments]),
            cwd=ROOT,
            env=clean_env(XDG_STATE_HOME=str(directory)),
            stdout=directory / "timeline.log",
            stderr=errors,
            pass_fds=[outer.fileno()],
        ) as process:
            await process.wait()
    if not result.exists():
        return Result(name, {}, [f"the case has a result: {errors.read_text()[-1_000:]}"])
    return Result(name, *json.loads(result.read_text()))
