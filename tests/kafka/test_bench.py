import json

import pytest
from tests.processes import COMMAND, running_async

pytestmark = pytest.mark.slow


async def test_both_systems_are_measured_in_turn(tmp_path):
    words = ("--quick", "--size", "100", "--rate", "100", "--pairs", "1", "--seconds", "0.2")
    argv = ("bench", "kafka", "--store", str(tmp_path), *words, "--json", "-")
    async with running_async([*COMMAND, *argv]) as process:
        out, _ = await process.communicate()
    rows = json.loads(out)["rows"]
    loads = {
        name: [row["name"] for row in rows if row["name"].startswith(name)]
        for name in ("Woodpecker", "Kafka, page cache", "Kafka, synced")
    }
    assert [len(found) for found in loads.values()] == [3, 3, 2]
    assert all(row["figures"]["entries_s"] > 0 for row in rows[1:])


async def test_the_keyed_load_runs_with_both_clients_on_both_systems(tmp_path):
    words = ("--quick", "--partitions", "8", "--rate", "100")
    argv = ("bench", "kafka", "--store", str(tmp_path), *words, "--json", "-")
    async with running_async([*COMMAND, *argv]) as process:
        out, _ = await process.communicate()
    rows = json.loads(out)["rows"]
    assert [row["name"].split(",")[0] for row in rows] == ["librdkafka", "java"]
    for row in rows:
        for side in (row["figures"], row["limit"]):
            assert 0 < side["p50_ms"] <= side["p99_ms"]
            assert "backlog_growth" in side


async def test_transactions_are_measured_on_a_directory_a_bucket_and_kafka(tmp_path):
    argv = ("bench", "kafka", "--store", str(tmp_path), "--quick", "--transactions", "--json", "-")
    async with running_async([*COMMAND, *argv]) as process:
        out, _ = await process.communicate()
    rows = [row for row in json.loads(out)["rows"] if "commits" in row["name"]]
    assert len(rows) == 9
    assert all(row["figures"]["entries_s"] > 0 < row["figures"]["p50_ms"] for row in rows)
