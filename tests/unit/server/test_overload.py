"""The operator learns that a process is full, with what, and what would help."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.server.findings.attention import needs_of
from woodpecker.server.roles.streaming_pages import _turn_metrics
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.overload import (
    PATIENT_KIND,
    WINDOW_MS,
    Overload,
    TurnCounts,
    overload_between,
)
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize(
    ("kind", "waits", "waited_ms", "is_full"),
    [
        ("commit", 100, 20_000, True),
        ("commit", 1_000, 20_000, False),  # many short waits
        ("commit", 3, 3_000, False),  # one pause
        (Kind.EMPTY_ANSWER, 100, 200_000, False),
    ],
)
def test_only_long_and_frequent_waits_are_an_overload(kind, waits, waited_ms, is_full):
    before = dict.fromkeys(("produce", kind), TurnCounts(500, 7, 9))
    after = {"produce": TurnCounts(800, 7, 9), kind: TurnCounts(600, 7 + waits, 9 + waited_ms)}
    expected = Overload(wait_ms=200, kind="produce", percent=75) if is_full else None
    assert overload_between(before, after, WINDOW_MS) == expected
    assert PATIENT_KIND == Kind.EMPTY_ANSWER


@on_virtual_time
async def test_status_names_a_full_process_until_it_has_recovered():
    async def notices():
        await asyncio.sleep(WINDOW_MS / 1000 + 2)
        state = await ask_coordinator(service.native._env, DescribeCluster(), "describe")
        return [need.text for need in needs_of(state, []) if "CPU time" in need.text]

    async with a_service() as service:
        assert not await notices()
        # Work takes no virtual time, so nothing could really wait for long here.
        queue = service.node.scheduler.queues[Kind.COMMIT]
        queue.work_us, queue.waits, queue.waited_s = 10**7, 100, 30
        (text,) = await notices()
        assert "queued for 300 ms" in text and "commit less often" in text
        samples = [
            one for metric in _turn_metrics(service.node.scheduler) for one in metric.samples
        ]
        values = {one.name: one.value for one in samples if one.labels == {"kind": "commit"}}
        assert values["woodpecker_stream_turn_wait_ms_total"] == 30_000
        assert not await notices()
