"""docs/monitoring.md: its program runs, and every metric that it names is one that a process shows."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest
from prometheus_client import REGISTRY
from tests.docs import pages

from woodpecker.logstore import metrics
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.server.roles.streaming_pages import MEMBER, PCHANNEL

PAGE = "docs/monitoring.md"


def test_named_metrics_exist() -> None:
    known = {
        "woodpecker_events_total",
        *(f"woodpecker_{name}_total" for name in Counter),
        *(f"woodpecker_{name}" for name in (*Gauge, *Histogram)),
        *(f"{metrics.PREFIX}{m.name}{'_total' * m.is_counter}" for m in metrics.ALL),
        *(f"woodpecker_stream_{name}" for name in (*MEMBER, *PCHANNEL)),
    }
    named = set(re.findall(r"\bwoodpecker_\w+", (pages.ROOT / PAGE).read_text(encoding="utf-8")))
    assert len(named) > 20
    assert named <= known


def test_the_program(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = set(REGISTRY._collector_to_names)
    try:
        asyncio.run(pages.run(pages.blocks(PAGE, "python"), {}, tmp_path))
    finally:
        for collector in set(REGISTRY._collector_to_names) - before:
            REGISTRY.unregister(collector)
    assert capsys.readouterr().out == "[]\n"
