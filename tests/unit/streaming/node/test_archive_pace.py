"""How much of the event loop's time the archive takes. Sleeping stands for work on virtual time."""

import asyncio

import pytest

from woodpecker.streaming.core.archive.pacing import GENTLE_SHARE, SHORTEST_STEP_MS, Work
from woodpecker.streaming.node.archive.pace import ArchiveBudget, ArchivePace, Debt
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@pytest.mark.parametrize(
    ("is_busy", "objects", "shares"),
    [
        (True, (1, 1, 0.25, 0), (0.1, 0.1, 0.1, 0.1)),
        (True, (2.5, 0, 0, 0), (0.5, 0.1, 0.1, 0.1)),
        (True, (0, 100, 4, 100), (0.1, 0.5, 0.5, 0.1)),
        (True, (100, 100, 100, 100), (0.9, 0.1, 0.1, 0.1)),
        (False, (0, 0, 0, 0), (0.8, 0.8, 0.8, 0.8)),
    ],
)
@on_virtual_time
async def test_all_tasks_of_a_kind_share_the_time_that_their_debt_allows(is_busy, objects, shares):
    runtime, budget = VirtualRuntime(), ArchiveBudget(DEFAULTS)
    if is_busy:
        budget.note_producer(float("inf"))
    for kind, count in zip(Work, objects, strict=True):
        for _ in ("one log", "another"):
            Debt(budget, kind).set(int(count * DEFAULTS.archive_object_bytes / 2))

    async def work(kind) -> None:
        pace = ArchivePace(runtime, budget, kind)
        for _ in range(100):
            await runtime.sleep_ms(5)
            await pace.rest()

    for kind, share in zip(Work, shares, strict=True):
        begun_ms = runtime.monotonic_ms()
        await asyncio.gather(work(kind), work(kind), work(kind))
        assert 1500 / (runtime.monotonic_ms() - begun_ms) == pytest.approx(share, rel=0.02)


@on_virtual_time
async def test_tiny_pieces_of_gentle_work_share_a_step(monkeypatch):
    runtime, budget, now_ms, rests = VirtualRuntime(), ArchiveBudget(DEFAULTS), 0.0, []

    async def sleep_ms(delay_ms):
        nonlocal now_ms
        now_ms += delay_ms
        rests.append(delay_ms)

    monkeypatch.setattr(runtime, "monotonic_ms", lambda: now_ms)
    monkeypatch.setattr(runtime, "sleep_ms", sleep_ms)
    budget.note_producer(float("inf"))
    pace = ArchivePace(runtime, budget, Work.COPYING)
    for _ in range(161):
        now_ms += SHORTEST_STEP_MS / 8
        await pace.rest()
    assert len(rests) == 21
    assert 20 * SHORTEST_STEP_MS / now_ms == pytest.approx(GENTLE_SHARE, rel=0.02)
