"""``bench targets``, which measures single features and compares each with its target.

Each part runs in a process of its own. A process that has used gRPC cannot safely start servers, and
one part's memory and threads should not count in the next.
"""

import asyncio
import importlib
import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import HEAD, Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.processes import running
from woodpecker.bench.report import Row
from woodpecker.bench.stopping import run_benchmark, to_the_end
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError

# The modules of ``bench.goals``, in the order of the table.
PARTS = (
    "small_requests",
    "merging",
    "database",
    "replicas",
    "backup_pause",
    "transactions",
    "compaction",
    "catch_up",
    "tables",
    "bill",
    "queues",
    "jobs",
    "many_topics",
    "company",
    "groups",
    "large_groups",
    "mirror",
)
RESULT = "result.json"
PART_END_S = 45.0


async def run(target: Target, plan: Plan, say: Say, *, only: Sequence[str] = ()) -> list[Row]:
    """Measure all parts, or ``only`` these. Return a row for each goal, and then the table's lines.

    Raises:
        InvalidRequest: the store is no directory, or a part is unknown.
        Unavailable: a part has failed.
    """
    if target.directory is None or target.storage is not None or target.nodes is not None:
        raise InvalidRequest(
            "bench targets works in a directory: give --store DIR, without --nodes"
        )
    for name in only:
        if name not in PARTS:
            raise InvalidRequest(f"--only {name!r}: choose from {', '.join(PARTS)}")
    found, omitted = list[Found](), list[str]()
    for name in dict.fromkeys(only or PARTS):
        say(name)
        result = await _measure_in_child(name, target.directory, plan)
        if isinstance(result, str):
            omitted.append(f"{name}: not measured: {result}")
        else:
            found += result
    rows = [Row(name=one.goal.what, figures={"value": one.value}) for one in found]
    lines = [*omitted, *HEAD, *(one.line() for one in found)]
    return rows + [Row(name=line, figures={}) for line in lines]


async def _measure_in_child(name: str, base: Path, plan: Plan) -> list[Found] | str:
    loop = type(asyncio.get_running_loop()).__module__.partition(".")[0]
    argv = [sys.executable, "-m", __name__, name, str(base), json.dumps(asdict(plan)), loop]
    async with running(argv, stdout=sys.__stderr__) as process:
        try:
            if await process.wait():
                raise Unavailable(f"the part {name} has failed, for the reason above")
        finally:
            await to_the_end(_let_end(process))
    result = json.loads((base / RESULT).read_text())
    (base / RESULT).unlink()
    if isinstance(result, str):
        return result
    return [Found(goal=Goal(**one.pop("goal")), **one) for one in result]


async def _let_end(part: asyncio.subprocess.Process) -> None:
    """Give a part the time to end its servers, which would otherwise go on writing for a moment."""
    with suppress(ProcessLookupError, TimeoutError):
        part.terminate()
        await asyncio.wait_for(part.wait(), PART_END_S)


async def _measure(name: str, base: str, plan: Plan) -> list[Found] | str:
    """Return what a part has found, or which peer it lacks."""
    part = importlib.import_module(f"woodpecker.bench.goals.{name}")
    try:
        return list(await part.measure(base, plan, lambda _: None))
    except NotHere as error:
        return str(error)


def _main(name: str, base: str, plan_json: str, loop: str) -> None:
    plan = Plan(**json.loads(plan_json))
    try:
        new_loop = importlib.import_module(loop).new_event_loop
        result = run_benchmark(_measure(name, base, plan), new_loop)
    except WoodpeckerError as error:
        sys.exit(str(error))
    # The whole table takes long, and a later part may fail.
    if not isinstance(result, str):
        sys.stderr.writelines(f"{name}: {one.line()}\n" for one in result)
    Path(base, RESULT).write_text(json.dumps(result, default=asdict))


if __name__ == "__main__":
    _main(*sys.argv[1:])
