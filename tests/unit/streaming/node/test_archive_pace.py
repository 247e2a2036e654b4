"""How much of the event loop's time the archive takes. Sleeping stands for work on virtual time."""

from __future__ import annotations

import asyncio

import pytest

from woodpecker.streaming.node.archive.pace import ArchiveBudget, ArchivePace
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@pytest.mark.parametrize(
    ("is_busy", "is_late", "copying", "tidying"),
    [(True, False, 0.1, 0.1), (True, True, 0.2, 0.05), (False, True, 0.8, 0.8)],
)
@on_virtual_time
async def test_all_tasks_of_a_kind_share_one_part_of_the_time(is_busy, is_late, copying, tidying):
    runtime, budget = VirtualRuntime(), ArchiveBudget()

    async def part_of(share) -> float:
        async def work() -> None:
            pace = ArchivePace(
                runtime, budget, share, is_busy=lambda: is_busy, is_late=lambda: is_late
            )
            for _ in range(100):
                await runtime.sleep_ms(5)
                await pace.rest()

        begun_ms = runtime.monotonic_ms()
        await asyncio.gather(work(), work(), work())
        return 1500 / (runtime.monotonic_ms() - begun_ms)

    assert await part_of(budget.copying_share) == pytest.approx(copying, rel=0.02)
    assert await part_of(budget.tidying_share) == pytest.approx(tidying, rel=0.02)
