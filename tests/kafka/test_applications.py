"""Real applications with exactly-once give exact results, although they and Woodpecker are killed."""

import asyncio
import shutil
import sys
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import pytest
from tests.kafka.applications.harness import KEYS, Application, Run, count_messages
from tests.kafka.conftest import (
    CACHE,
    GET_JAVA,
    QUICK_ARCHIVE,
    built_by_javac,
    pip_installed,
    up_for_kafka,
)
from tests.tiers import first_in_ci

from woodpecker.app.streaming import connect
from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import VERSION, maven_jars

SOURCES = Path(__file__).with_name("applications")
LOGGING = "org.slf4j:slf4j-simple:2.0.20"


async def in_java(name, *coordinates):
    try:
        jars = await maven_jars(CACHE, coordinates)
    except NotHere as error:
        pytest.skip(f"{error}; {GET_JAVA}")
    sources = SOURCES / f"{name}.java", SOURCES / "Hold.java"
    java, *words = await asyncio.to_thread(built_by_javac, jars, *sources)
    # A killed JVM leaves its temporary files behind, such as the library of RocksDB.
    return [java, "-Djava.io.tmpdir=.", "-XX:-UsePerfData", *words]


async def streams():
    argv = await in_java("StreamsApp", LOGGING, f"org.apache.kafka:kafka-streams:{VERSION}")
    return Application(argv, counts=True)


async def spring():
    argv = await in_java("SpringApp", "org.springframework.boot:spring-boot-starter-kafka:4.2.1")
    return Application(argv, counts=False)


async def kafka_connect():
    parts = [f"org.apache.kafka:connect-{part}:{VERSION}" for part in ("file", "runtime")]
    return Application(await in_java("ConnectApp", LOGGING, *parts), counts=False, reads_file=True)


async def flink():
    # The connector has no release for a later Flink.
    parts = [f"org.apache.flink:flink-{part}:2.2.1" for part in ("clients", "connector-base")]
    connector = "org.apache.flink:flink-connector-kafka:5.0.0-2.2"
    return Application(await in_java("FlinkApp", LOGGING, *parts, connector), counts=True)


async def quix():
    env = await asyncio.to_thread(pip_installed, "quixstreams==3.28.1")
    return Application([sys.executable, str(SOURCES / "quix_app.py")], counts=True, env=env)


@pytest.fixture
def server(tmp_path):
    found = up_for_kafka(tmp_path)
    yield found
    found.cleanup()


async def read_natively(server):
    values = defaultdict(list)
    async with connect(server.address) as client:
        channel = await client.open_channel("output")
        async for message in channel.consume(end="tail"):
            values[message.key].append(message.payload)
    return values


@pytest.mark.timeout(600)
@pytest.mark.parametrize("prepare", first_in_ci(1, [streams, spring, kafka_connect, flink, quix]))
async def test_exact_results_after_kills(prepare, server, tmp_path):
    application, _ = await asyncio.gather(prepare(), server.start())
    with closing(Run(application, server.kafka, tmp_path / "application")) as run:
        run.start()
        run.feed(3 * KEYS)
        await run.check_output()

        # The restarted application must abort what the killed one left open.
        async with run.open_transaction():
            run.kill()
            await server.kill()
            await server.start()
        run.start()
        await run.check_output()
        await run.until(
            lambda: len(run.uncommitted.poll().numbers()) > run.fed, "aborted output is found"
        )

        # The application lives on, and finishes its transaction with the restarted server.
        async with run.open_transaction():
            await server.kill()
            await server.start()
        await run.check_output()

        # This kill comes at about the time of a commit.
        run.feed(10 * KEYS)
        await run.until_written(run.fed - 5 * KEYS)
        await server.kill()
        await server.start()
        run.feed(KEYS)
        await run.check_output()
        assert await read_natively(server) == run.expected()
    assert "Traceback" not in server.log


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_streams_restores_its_state_from_a_compacted_changelog(tmp_path, request):
    server = up_for_kafka(tmp_path, QUICK_ARCHIVE)
    request.addfinalizer(server.cleanup)
    application, _ = await asyncio.gather(streams(), server.start())
    with closing(Run(application, server.kafka, tmp_path / "application")) as run:
        run.start()
        for _ in range(10):
            run.feed(10 * KEYS)
            await run.check_output()

        # Each input has written one message to the changelog.
        await run.until(
            lambda: count_messages(server.kafka, "counter-counts-changelog") < run.fed // 10,
            "the changelog is compacted",
        )
        async with run.open_transaction():
            run.kill()
            await server.kill()
            await server.start()
        shutil.rmtree(run.directory / "state")
        run.start()
        await run.check_output()
    assert "Traceback" not in server.log
