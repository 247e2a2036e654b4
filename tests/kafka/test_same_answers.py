"""The same programs on a real Kafka and on ``woodpecker up``: answers, offsets, errors and times are the same."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.kafka import clients, raw
from tests.kafka.conftest import CACHE, built_by_go, node_with, python_with

from woodpecker.bench.peers.kafka_server import kafka_jars

HERE = Path(__file__).parent
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")  # for programs that soon end
# Ids of topics and settings of brokers come with newer versions of the protocol; ports differ.
CHANGING = re.compile(r"TopicId: \S+\t|Configs: .*|Elr: .*| synonyms=.*|(?<=127.0.0.1:)\d+")
PROGRAMS = {program.__name__: program for program in clients.PROGRAMS}
RAW = {program.__name__: program for program in raw.PROGRAMS}


@pytest.mark.parametrize("name", PROGRAMS)
async def test_programs_of_users(real, ours, name):
    program, topic = PROGRAMS[name], name.replace("_", "-")
    kafka, woodpecker = await asyncio.gather(
        asyncio.to_thread(program, real, topic), asyncio.to_thread(program, ours, topic)
    )
    assert woodpecker == kafka


@pytest.mark.parametrize("name", RAW)
async def test_single_requests(real, ours, name):
    topic = f"raw-{name}"
    kafka, woodpecker = await asyncio.gather(
        raw.run(RAW[name], real, topic), raw.run(RAW[name], ours, topic)
    )
    assert woodpecker == kafka


def lines_of(argv, env=None):
    """What a program prints, without what may differ."""
    done = subprocess.run(
        argv, capture_output=True, check=False, timeout=100, env=os.environ | (env or {})
    )
    assert done.returncode == 0, done.stderr.decode()
    return [CHANGING.sub("", line) for line in done.stdout.decode().splitlines()]


@pytest.fixture
def compare(real, ours):
    """Runs ``ARGV ADDRESS TOPIC`` on both servers, and gives the lines that both runs print."""

    async def run(argv, topic, env=None):
        kafka, woodpecker = await asyncio.gather(
            *(asyncio.to_thread(lines_of, [*argv, one, topic], env) for one in (real, ours))
        )
        assert woodpecker == kafka
        return kafka

    return run


@pytest.mark.parametrize("program", ["Programs", "Tools"])
async def test_javas_programs(compare, program):
    """Its client, and the tools of the command line."""
    jars = await kafka_jars(CACHE)
    assert await compare([*JAVA, "-cp", f"{jars}/*", HERE / f"{program}.java"], program)


async def test_javas_client_of_version_3(compare):
    jars = await kafka_jars(CACHE, "3.9.1", ["kafka-clients"])
    assert await compare([*JAVA, "-cp", f"{jars}/*", HERE / "Programs.java"], "java-3")


@pytest.mark.slow
@pytest.mark.parametrize("client", ["franz", "sarama"])
async def test_clients_in_go(compare, client, tmp_path):
    program = await asyncio.to_thread(built_by_go, tmp_path / client, "build", f"./{client}")
    assert "delete topic: <nil>" in await compare([program], client)


@pytest.mark.slow
async def test_kafkajs(compare):
    env = await asyncio.to_thread(node_with, "kafkajs@2.2.4")
    assert "create again false" in await compare(["node", HERE / "programs.js"], "kafkajs", env)


async def test_kcat(compare):
    if shutil.which("kcat") is None:
        pytest.skip("needs kcat: apt install kcat")
    assert "9 gone=NULL codec=zstd" in await compare(["bash", HERE / "kcat.sh"], "kcat")


# Version 1.9 comes with a Python of its own: too much to fetch for each run of CI.
@pytest.mark.parametrize("version", [pytest.param("1.9.2", marks=pytest.mark.slow), "2.0.2"])
async def test_older_versions_of_librdkafka(compare, version):
    """They know fewer requests, and choose among versions in their own way."""
    python, env = await asyncio.to_thread(python_with, version)
    lines = await compare([python, HERE / "librdkafka.py"], f"v{version}", env)
    assert lines[0] == version
