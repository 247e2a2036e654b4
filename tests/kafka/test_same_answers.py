"""The same programs on a real Kafka and on ``woodpecker up``: answers, offsets, errors and times are the same."""

import asyncio
import os
import re
import shutil
import subprocess
from functools import partial
from pathlib import Path
from pprint import pformat

import pytest
import pytest_asyncio
from confluent_kafka import Producer
from tests.kafka import clients, raw
from tests.kafka.conftest import (
    CACHE,
    JAVA,
    QUICK_ARCHIVE,
    built_by_go,
    node_with,
    python_with,
    up_for_kafka,
)
from tests.kafka.librdkafka import CODECS
from tests.kafka.transactional import programs
from tests.kafka.transactional.interpreters import LIBRARIES, interpreter, interpreter_for
from tests.tiers import first_in_ci

from woodpecker.bench.peers.kafka_server import kafka_jars

HERE = Path(__file__).parent
# Ids of topics and settings of brokers come with newer versions of the protocol; ports differ.
CHANGING = re.compile(r"TopicId: \S+\t|Configs: .*|Elr: .*| synonyms=.*|(?<=127.0.0.1:)\d+")
PROGRAMS = {program.__name__: program for program in clients.PROGRAMS}
RAW = {program.__name__: program for program in raw.PROGRAMS}


@pytest.fixture
def same(real, ours):
    """Awaits ``program(address, topic)`` on both servers, and gives what both were told.

    Kafka's broker learns of a change after its controller has answered, so a busy one sometimes tells of the
    state before. Kafka therefore has three tries, each with a new topic. Woodpecker has one.
    """

    async def on_kafka(program, topic, attempt):
        (told,) = await asyncio.gather(program(real, f"{topic}-t{attempt}"), return_exceptions=True)
        return pformat(told).replace(f"{topic}-t{attempt}", f"{topic}-t1")

    async def run(program, topic):
        told, kafka = await asyncio.gather(
            program(ours, f"{topic}-t1"), on_kafka(program, topic, 1)
        )
        for attempt in (2, 3):
            if kafka != pformat(told):
                kafka = await on_kafka(program, topic, attempt)
        assert pformat(told) == kafka
        return told

    return run


@pytest.mark.parametrize("name", PROGRAMS)
async def test_programs_of_users(same, name):
    assert await same(partial(asyncio.to_thread, PROGRAMS[name]), name.replace("_", "-"))


@pytest.mark.parametrize("name", RAW)
async def test_single_requests(same, name):
    assert await same(partial(raw.run, RAW[name]), f"raw-{name}")


async def test_only_the_records_without_keys_are_blamed_for_a_refused_batch(same):
    def program(address, topic):
        programs.create_topics(address, topic, {"cleanup.policy": "compact"})
        producer, errors = Producer({"bootstrap.servers": address, "linger.ms": 60_000}), []
        producer.list_topics(topic, 30)
        # If only one record is at fault, librdkafka blames all of them, also on Kafka.
        for key in ("k", None, "k", None):
            producer.produce(topic, "v", key, 0, lambda error, _: errors.append(error.name()))
        producer.flush(30)
        return errors

    errors = await same(partial(asyncio.to_thread, program), "keyless")
    assert [one == "INVALID_RECORD" for one in errors] == [False, True, False, True]


def lines_of(argv, env=None):
    """What a program prints, without what may differ."""
    done = subprocess.run(
        argv, capture_output=True, check=False, timeout=100, env=os.environ | (env or {})
    )
    assert done.returncode == 0, done.stderr.decode()
    return [CHANGING.sub("", line) for line in done.stdout.decode().splitlines()]


@pytest.fixture
def compare(same):
    """Runs ``ARGV ADDRESS TOPIC`` on both servers, and gives the lines that both runs print."""

    async def run(argv, topic, env=None):
        return await same(lambda *where: asyncio.to_thread(lines_of, [*argv, *where], env), topic)

    return run


@pytest.mark.parametrize("program", first_in_ci(2, ["Programs", "Tools", "TransactionTools"]))
async def test_javas_programs(compare, program):
    """Its client, and the tools of the command line."""
    jars = await kafka_jars(CACHE)
    assert await compare([*JAVA, "-cp", f"{jars}/*", HERE / f"{program}.java"], program)


@pytest.mark.slow
async def test_javas_client_of_version_3(compare):
    jars = await kafka_jars(CACHE, "3.9.1", ["kafka-clients"])
    assert await compare([*JAVA, "-cp", f"{jars}/*", HERE / "Programs.java"], "java-3")


@pytest.mark.parametrize("client", ["franz", "sarama"])
async def test_clients_in_go(compare, client, tmp_path):
    program = await asyncio.to_thread(built_by_go, tmp_path / client, "build", f"./{client}")
    assert "delete topic: <nil>" in await compare([program], client)


async def test_kafkajs(compare):
    env = await asyncio.to_thread(node_with, "kafkajs@2.2.4")
    assert "create again false" in await compare(["node", HERE / "programs.js"], "kafkajs", env)


async def test_kcat(compare):
    if shutil.which("kcat") is None:
        pytest.skip("needs kcat: apt install kcat")
    assert "9 gone=NULL codec=zstd" in await compare(["bash", HERE / "kcat.sh"], "kcat")


@pytest.mark.parametrize("version", first_in_ci(1, ["1.9.2", "2.0.2"]))
async def test_older_versions_of_librdkafka(compare, version):
    """They know fewer requests, and choose among versions in their own way."""
    python, env = await asyncio.to_thread(python_with, version)
    lines = await compare([python, HERE / "librdkafka.py"], f"v{version}", env)
    assert lines[0] == version


@pytest.fixture
def interpret(same, tmp_path):
    """Runs a program of ``transactional/programs.py`` with a library on both servers."""

    async def run(library, program, *arguments):
        argv, env = await interpreter_for(library, tmp_path)

        async def transcript(address, topic):
            async with interpreter(argv, env, address, topic) as client:
                await program(client, *arguments)
                return client.transcript

        return await same(transcript, f"{program.__name__}-{library}")

    return run


@pytest.mark.parametrize("library", first_in_ci(3, LIBRARIES))
async def test_transactions(interpret, library):
    assert await interpret(library, programs.transactions)


@pytest.mark.parametrize("library", first_in_ci(2, LIBRARIES))
async def test_a_transaction_that_times_out(interpret, library):
    assert await interpret(library, programs.timeout)


async def test_javas_producer_continues_after_a_timeout(interpret):
    assert await interpret("java", programs.recovery, {"idle": None, "same": 0, "other": 1})


async def test_librdkafkas_producer_continues_after_a_timeout(ours, tmp_path):
    """Kafka offers this only with transaction version 2, which librdkafka lacks."""
    async with interpreter(*await interpreter_for("librdkafka", tmp_path), ours, "late") as client:
        await programs.recovery(client, {"idle": None, "other": 1})


class TestWithQuickArchive:
    @pytest_asyncio.fixture
    async def ours(self, tmp_path):
        server = up_for_kafka(tmp_path, QUICK_ARCHIVE)
        try:
            await server.start()
            yield server.kafka
        finally:
            server.cleanup()

    @pytest.mark.parametrize(
        "library", first_in_ci(2, [one for one in LIBRARIES if one != "kafkajs"])
    )
    async def test_a_compacted_topic(self, interpret, library):
        assert await interpret(library, programs.compacted, CODECS)

    @pytest.mark.slow
    async def test_kafkajs_reads_a_compacted_topic(self, ours, tmp_path):
        """On Kafka, it does not always reach the end. The program checks each answer itself."""
        argv, env = await interpreter_for("kafkajs", tmp_path)
        async with interpreter(argv, env, ours, "compacted") as client:
            # It needs plugins for the other codecs.
            await programs.compacted(client, ("none", "gzip"))
