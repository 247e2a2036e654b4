"""``bench overview`` prints one Markdown table, and names what it could not measure."""

import asyncio
import os
import re
import shutil
from contextlib import asynccontextmanager
from functools import partial

import pytest
from tests.kafka.conftest import GET_JAVA, pip_installed
from tests.processes import COMMAND, clean_env, output_of
from typer.testing import CliRunner

from woodpecker.base.host.programs import require_program
from woodpecker.bench import overview
from woodpecker.bench.peers.base import NotHere, Peer
from woodpecker.cli.main import app

ROW = re.compile(r"^\| (.*) \| (.*) \| [\d,]+ MB/s \| [\d.]+ / [\d.]+ ms \|$", re.MULTILINE)
TINY = ("--quick", "--seconds", "0.05")


class ListLog:
    def __init__(self):
        self.sizes = []

    async def append(self, payload):
        await self.append_many([payload])

    async def append_many(self, payloads):
        await asyncio.to_thread(self.sizes.extend, map(len, payloads))


@asynccontextmanager
async def in_a_list(_place):
    yield [Peer(name="A list", settings="in memory", log=ListLog())]


@asynccontextmanager
async def absent(_place):
    raise NotHere("it is elsewhere")
    yield


@asynccontextmanager
async def broken(_place):
    raise OSError("it has crashed")
    yield


@pytest.mark.slow
@pytest.mark.parametrize(
    ("last", "reason", "exit_code"),
    [(absent, "it is elsewhere", 0), (broken, "failed: OSError('it has crashed')", 1)],
)
def test_what_is_missing_is_named_below_the_table(tmp_path, monkeypatch, last, reason, exit_code):
    starts = {
        "disk": overview.PARTS["disk"][1],
        "Absent": absent,
        "List": partial(overview._peer, in_a_list),
        "plain": overview.PARTS["plain-disk"][1],
        "Far": last,
    }
    monkeypatch.setattr(overview, "PARTS", {name: ("Disk", one) for name, one in starts.items()})
    monkeypatch.setattr(overview, "BATCH_ENTRIES", 4)
    # Other tests may have gigabytes in the page cache.
    monkeypatch.setattr("os.sync", lambda: None)
    done = CliRunner().invoke(app, ["bench", "overview", "--store", str(tmp_path), *TINY])
    assert done.exit_code == exit_code, done.output
    assert "These are bursts of 0.05 s" in done.stdout
    systems = ("Woodpecker, mode `file`", "A list", "Plain writes and syncs")
    assert ROW.findall(done.stdout) == [("Disk", system) for system in systems]
    assert "|\n|---|---|---|---|\n| Disk |" in done.stdout
    assert done.stdout.endswith(
        f"|\n\nAbsent was not measured: it is elsewhere\n\nFar was not measured: {reason}\n"
    )
    assert list(tmp_path.iterdir()) == []


def test_a_server_of_the_users_choice_is_refused():
    done = CliRunner().invoke(app, ["bench", "overview", "--server", "localbucket"])
    assert done.exit_code == 3
    assert "give only --store DIR" in done.stderr


@pytest.mark.slow
@pytest.mark.timeout(1500)
async def test_it_starts_kafka_pulsar_and_minio_and_measures_all(tmp_path):
    require_program("minio")
    if shutil.which("mvn") is None:
        pytest.skip(f"needs mvn and java; {GET_JAVA}")
    env = clean_env()
    env["PYTHONPATH"] += os.pathsep + pip_installed("pulsar-client==3.13.0")["PYTHONPATH"]
    argv = [*COMMAND, "bench", "overview", "--store", str(tmp_path), *TINY]
    output = await output_of(argv, env=env)
    on_disk = ("Kafka, synced", "Kafka, not synced", "Pulsar, synced", "Plain writes and syncs")
    on_buckets = ("Woodpecker, mode `object`", "Plain PUTs")
    assert ROW.findall(output) == [
        *((overview.DISK, system) for system in ("Woodpecker, mode `file`", *on_disk)),
        *((store, system) for store in (overview.MINIO, overview.DISTANT) for system in on_buckets),
    ], output
    assert list(tmp_path.iterdir()) == []
