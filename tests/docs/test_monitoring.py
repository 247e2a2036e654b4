"""The pages on metrics and alerts agree with the code and the shipped rules."""

import asyncio
import re
from pathlib import Path

import pytest
from prometheus_client import REGISTRY
from tests.docs import pages

from woodpecker.log.journal import metrics
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.server import named_metrics
from woodpecker.server.backup_metrics import AGE
from woodpecker.server.disk_metrics import FREE, USED
from woodpecker.server.roles import troubles
from woodpecker.server.roles.kafka import COUNTS
from woodpecker.server.roles.streaming_pages import (
    BLOCKED,
    BUDGET,
    BUDGET_HELD,
    BUDGET_RECLAIMS,
    BUDGET_WAITING,
    DOWN,
    ISSUER_UP,
    MEMBER,
    PCHANNEL,
    POOL,
    POOL_ALLOCATED,
    SHARES,
    TOKEN_CHECKS,
    TURN_COUNTERS,
    TURN_GAUGES,
)
from woodpecker.streaming.settings import DEFAULTS

PAGE = "docs/reference/metrics.md"
ALERTS = "docs/reference/alerts.md"
RULES = "deploy/monitoring/alerts.yaml"


def known_metrics() -> set[str]:
    gauges = (*Gauge, *named_metrics.GAUGES, named_metrics.MISSING_LOGS, USED, FREE, AGE)
    return {
        troubles.METRIC,
        *(f"woodpecker_{name}_total" for name in (*Counter, *named_metrics.COUNTERS, "events")),
        *(f"woodpecker_{name}" for name in (*gauges, *Histogram)),
        *(f"woodpecker_kafka_{name}" for name in COUNTS),
        *(f"woodpecker_{name}_bucket" for name in Histogram),
        *(f"{metrics.PREFIX}{m.name}{'_total' * m.is_counter}" for m in metrics.ALL),
        *(f"woodpecker_stream_{name}" for name in (*MEMBER, *PCHANNEL, DOWN, BLOCKED)),
        *(f"woodpecker_stream_{name}" for name in (TOKEN_CHECKS, ISSUER_UP, BUDGET, SHARES)),
        *(f"woodpecker_stream_{name}" for name in (POOL, POOL_ALLOCATED)),
        *(f"woodpecker_stream_{name}" for name in (BUDGET_HELD, BUDGET_RECLAIMS, BUDGET_WAITING)),
        *(f"woodpecker_stream_{name}" for name in (*TURN_COUNTERS, *TURN_GAUGES)),
    }


def text_of(path: str) -> str:
    return (pages.ROOT / path).read_text(encoding="utf-8")


@pytest.mark.parametrize("path", [PAGE, RULES, "deploy/monitoring/dashboard.json"])
def test_named_metrics_exist(path: str) -> None:
    named = set(re.findall(r"\bwoodpecker_\w+", text_of(path)))
    assert len(named) > 10
    assert named - known_metrics() == set()


def test_the_page_and_the_rules_have_the_same_alerts() -> None:
    rules = []
    for rule in text_of(RULES).split("- alert: ")[1:]:
        delay = re.findall(r"^ +for: (\w+)$", rule, re.MULTILINE) or ["none"]
        rules.append((rule.split()[0], *re.findall(r"severity: (\w+)", rule), *delay))
    section = r"^## (Woodpecker\w+)\n\n\*\*(\w+), (?:after (\w+)|at once)\."
    listed = re.findall(section, text_of(ALERTS), re.MULTILINE)
    assert [(name, level.lower(), delay or "none") for name, level, delay in listed] == rules


def test_the_page_states_the_bound_on_series() -> None:
    families = len(named_metrics.GAUGES) + len(named_metrics.COUNTERS)
    most = families * (DEFAULTS.metrics_limit + 1)
    assert f"{families} × (N + 1) series in each process, which is {most:,}" in text_of(PAGE)  # noqa: RUF001  the page's sign


def test_the_findings_that_the_guide_to_slowness_names_exist() -> None:
    rows = re.findall(r"^\| (`.+`) \|", text_of("docs/guides/slow.md"), re.MULTILINE)
    folders = ("server/findings", "streaming/node/upkeep", "streaming/core/cluster")
    files = (file for one in folders for file in (pages.ROOT / "src/woodpecker" / one).glob("*.py"))
    source = "".join(file.read_text(encoding="utf-8") for file in files)
    signs = re.findall("`(.+?)`", " ".join(rows))
    assert len(signs) > 5
    assert [sign for sign in signs if sign not in source] == []


def test_the_program(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = set(REGISTRY._collector_to_names)
    try:
        asyncio.run(pages.run(pages.blocks(PAGE, "python"), {}, tmp_path))
    finally:
        for collector in set(REGISTRY._collector_to_names) - before:
            REGISTRY.unregister(collector)
    assert capsys.readouterr().out == "[]\n"
