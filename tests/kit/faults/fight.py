"""The fight: living writers that open the log again and again, each fencing the others."""

import asyncio
import signal
from pathlib import Path

from tests.kit.faults.arena import Arena, arena
from tests.kit.faults.places import RunStore
from tests.kit.faults.planted import program
from tests.kit.rig.report import Report

LEAST_TAKEOVERS = 6
OVERTIME_S = 120


async def fight(
    directory: Path,
    *,
    kind: str,
    seconds: float,
    seed: int,
    command: str,
    mutant: str = "",
    takeovers: int = 0,
) -> Report:
    """Two writers for half of the time, three for the rest; two followers see it all.

    On a slow machine, the fight continues until there have been ``takeovers``.
    """
    place = RunStore(kind, directory, seed=seed, program=program(mutant))
    async with arena(f"fight, {kind}", place, directory, seed=seed, command=command) as run:
        run.plant(mutant)
        await run.create()
        followers = [
            await run.start("follower", max_s=3600, cursor=f"follower-{number}")
            for number in range(2)
        ]
        fighters = []
        for wait_s in (0, seconds / 2, seconds / 2):
            fighters.append(
                await run.start("writer", max_s=3600, reopen=True, resolve=True, producers=3)
            )
            await asyncio.sleep(wait_s)
        await _until_taken_over(run, max(takeovers, LEAST_TAKEOVERS))
        for fighter in fighters:
            fighter.signal(signal.SIGTERM)
        for fighter in fighters:
            await run.must_end(fighter, "was told to close")
        await run.settle(followers)
        if run.report.counts["take-overs"] < LEAST_TAKEOVERS:
            run.report.fail("errors", "nobody took over from anybody: this was no fight")
    return run.report


async def _until_taken_over(run: Arena, takeovers: int) -> None:
    for _ in range(OVERTIME_S // 2):
        history = await asyncio.to_thread(run.history)
        if sum(op.is_ok for op in history.of("open")) >= takeovers:
            return
        await asyncio.sleep(2)
