"""Places in a real bucket, beside a server that reports the age of the last backup."""

import asyncio
import json
import sys
import uuid

import pytest
from prometheus_client import CollectorRegistry
from tests.processes import SRC, clean_env, output_of
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.server.backup_metrics import BackupCollector


def test_a_store_in_a_directory_is_backed_up_to_a_bucket_and_restored_there(
    seaweed, tmp_path, monkeypatch
):
    def url(path):
        keys = f"access_key_id={seaweed.ACCESS_KEY}&secret_access_key={seaweed.SECRET_KEY}"
        return f"{seaweed.url(prefix=root + path)}&{keys}"

    monkeypatch.setenv("AWS_METADATA_ENDPOINT", "http://127.0.0.1:9")
    root = f"places-{uuid.uuid4().hex}"
    place, new = url("/backups"), url("/new")
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "log")
    printed = b""
    for entry in ("one", "two"):
        cli.ok("append", "log", "--entry", entry)
        printed += cli.ok("backup", place, "--keep", "1")
    printed += Cli(new).ok("restore", place) + Cli(None).ok("backups", "verify", place)
    assert Cli(new).ok("read", "log") == b"one\ntwo\n"
    assert f"/{root}/backups".encode() in printed
    assert b"?" not in printed
    for inside in (new, url("/new/a/b")):
        assert "Woodpecker store" in cli.fails(3, "backup", inside)
    assert "not empty" in cli.fails(3, "backup", url(""))
    assert "not empty" in Cli(place).fails(3, "log", "create", "log")


async def test_the_metric_appears_with_the_first_backup(tmp_path, monkeypatch):
    monkeypatch.setattr("woodpecker.server.backup_metrics.READ_MS", 10)
    async with wp.connect(tmp_path / "store") as store, asyncio.timeout(60):
        registry, collector = CollectorRegistry(), BackupCollector(store.environment.runtime)
        registry.register(collector)
        watching = asyncio.create_task(collector.watch(store.environment.catalog.store))
        await asyncio.sleep(0.05)
        assert registry.get_sample_value("woodpecker_backup_age_seconds") is None
        await asyncio.to_thread(Cli(str(tmp_path / "store")).ok, "backup", str(tmp_path / "backup"))
        while registry.get_sample_value("woodpecker_backup_age_seconds") is None:
            await asyncio.sleep(0.01)
        watching.cancel()


@pytest.mark.slow
async def test_the_benchmark_finds_that_a_later_backup_sends_little(tmp_path):
    argv = [sys.executable, "-m", "benchmarks.backup", str(tmp_path), "--megabytes=100", "--json"]
    rows = json.loads(await output_of(argv, env=clean_env(), cwd=SRC.parent))["rows"]
    shares = [row["figures"]["sent_percent"] for row in rows if row["name"].startswith("after")]
    assert len(shares) == 4
    assert max(shares) < 5
