"""Two servers for the same programs: a real Kafka, and ``woodpecker up``."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_asyncio
from tests.integration.streaming_kit import up

from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import kafka_server

# The records have times of the past: Kafka would delete them after a few minutes.
SETTINGS = "auto.create.topics.enable=true\nlog.retention.ms=-1\n"
# With Kafka's usual interval, each rebalance of the consumer protocol takes ten seconds.
SETTINGS += (
    "group.consumer.min.heartbeat.interval.ms=200\ngroup.consumer.heartbeat.interval.ms=200\n"
)
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "woodpecker"


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def real(tmp_path_factory):
    """Address of a real Kafka of one node."""
    directory = tmp_path_factory.mktemp("kafka")
    try:
        async with kafka_server(directory, CACHE, settings=SETTINGS) as (address, _):
            yield address
    except NotHere as error:
        pytest.skip(f"{error}; on Debian: apt install default-jdk-headless maven")


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def ours(tmp_path_factory):
    """Where ``woodpecker up`` serves Kafka's clients."""
    service = up(tmp_path_factory.mktemp("woodpecker"))
    service.argv += ["--kafka", "127.0.0.1:0"]
    try:
        yield (await service.start())["kafka"]
    finally:
        service.cleanup()


def python_with(version):
    """A Python with this version of confluent-kafka, and its environment; fetched into a cache the first time."""
    place = CACHE / f"confluent-kafka-{version}"
    if version.startswith("2."):
        if not place.exists():
            _fetch(
                [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target"],
                place,
                f"confluent-kafka=={version}",
            )
        return sys.executable, {"PYTHONPATH": str(place)}
    if not place.exists():  # PyPI has it for older Pythons only
        if shutil.which("micromamba") is None:
            pytest.skip("confluent-kafka 1.9 comes from conda-forge: install micromamba")
        _fetch(
            ["micromamba", "create", "-y", "-q", "-c", "conda-forge", "-p"],
            place,
            "python=3.11",
            f"python-confluent-kafka={version}",
        )
    return str(place / "bin" / "python"), {}


def built_by_go(program, *words):
    """``program``, made by ``go WORDS`` of what is in the directory ``go``."""
    go = shutil.which("go")
    if go is None:
        pytest.skip("franz-go and sarama need Go 1.26: see go.dev/dl")
    argv = [go, words[0], "-o", str(program), *words[1:]]
    subprocess.run(argv, cwd=Path(__file__).with_name("go"), check=True, timeout=600)
    return str(program)


def node_with(package):
    """The environment in which Node.js finds this package; fetched into a cache the first time."""
    if shutil.which("npm") is None:
        pytest.skip("KafkaJS needs Node.js with npm: apt install nodejs npm")
    place = CACHE / package
    if not place.exists():
        _fetch(["npm", "install", "--silent", "--no-audit", "--prefix"], place, package)
    return {"NODE_PATH": str(place / "node_modules")}


def _fetch(command, place, *packages):
    """Whole, or not at all."""
    try:
        subprocess.run(
            [*command, str(place), *packages], check=True, capture_output=True, timeout=300
        )
    except subprocess.SubprocessError:
        shutil.rmtree(place, ignore_errors=True)
        raise
