"""The metrics page of a node: every metric has a value; series are bounded."""

from pathlib import Path

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.journal import metrics
from woodpecker.log.journal.disk_files import DirectoryDisk
from woodpecker.log.journal.node import Node
from woodpecker.log.journal.settings import NodeSettings

PROCESS = {
    "ready": True,
    "disk_stalled": False,
    "beat_age_ms": 5,
    "connections": 1,
    "unanswered_bytes": 0,
}


def _samples(status: dict[str, object]) -> dict[tuple[str, str], float]:
    """By name and value of the only label."""
    registry = CollectorRegistry()
    registry.register(metrics.StatusCollector(status))
    return {
        (sample.name, next(iter(sample.labels.values()), "")): sample.value
        for family in text_string_to_metric_families(generate_latest(registry).decode())
        for sample in family.samples
    }


def _log(number: int) -> dict[str, object]:
    newest = {"segment_id": 3, "last": 9, "synced": 7, "lac": 9}
    return {
        "log": f"log-{number:04d}", "log_id": "", "unsealed_bytes": number, "fenced": 1,
        "lag_blocks": 2, "newest": newest,
    }  # fmt: skip


async def test_every_metric_has_a_value_in_the_status_of_a_real_node(tmp_path: Path) -> None:
    settings = NodeSettings(node="n", file_bytes=1 << 20)
    node = await Node.open(DirectoryDisk(tmp_path / "disk"), SystemRuntime(), settings=settings)
    status = {**PROCESS, **node.status(), "largest_logs": [_log(1)]}
    await node.close()
    names = {name for name, _ in _samples(status)}
    for metric in metrics.ALL:
        assert metrics.PREFIX + metric.name + "_total" * metric.is_counter in names


def test_every_metric_has_a_name_of_its_own_and_a_meaning() -> None:
    assert len({metric.name for metric in metrics.ALL}) == len(metrics.ALL)
    assert all(metric.meaning for metric in metrics.ALL)


def test_series_of_logs_are_bounded() -> None:
    logs = [_log(number) for number in range(1, 151)]
    status: dict[str, object] = {"logs": 2000, "unsealed": {"bytes": 100_000}, "largest_logs": logs}
    samples = _samples(status)
    unsealed = {
        log: value
        for (name, log), value in samples.items()
        if name == "woodpecker_logstore_log_unsealed_bytes"
    }
    assert len(unsealed) == metrics.MAX_LOGS + 1
    assert unsealed["log-0150"] == 150
    assert unsealed[metrics.OTHERS] == 100_000 - sum(range(51, 151))
    assert samples["woodpecker_logstore_log_lag_blocks", "log-0150"] == 2
    assert samples["woodpecker_logstore_log_lac_block", "log-0150"] == 9


def test_a_node_that_only_starts_has_metrics_too() -> None:
    samples = _samples({"ready": False, "node": "n"})
    assert samples["woodpecker_logstore_ready", ""] == 0
