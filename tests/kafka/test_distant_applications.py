"""Real applications keep up with three default members on the distant bucket.

With ``pytest --tier slow -s``, these tests also print how long their messages take.
"""

import asyncio
import os
import re
import statistics
import time
from contextlib import AsyncExitStack, closing
from unittest import mock

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)
from tests.kafka.applications.harness import TIMEOUT_S, Run
from tests.kafka.test_applications import kafka_connect, streams
from tests.kafka.test_share_groups import java
from tests.processes import COMMAND, clean_env, output_of, running_async

import woodpecker as wp
from woodpecker.app.dialing import addresses_of
from woodpecker.app.streaming import connect
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.cluster import distant_cluster
from woodpecker.bench.peers.base import NotHere

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# Ten messages in each step make 200 a second, for half a minute.
STEPS, STEP_S, STEP_MESSAGES = 600, 0.05, 10
MESSAGES = STEPS * STEP_MESSAGES
PARTITIONS = 6


@pytest.fixture
async def cluster(tmp_path):
    """The URL of the store, and the members' addresses for Kafka's clients."""
    async with AsyncExitStack() as stack:
        # The bucket puts its keys into the environment.
        stack.enter_context(mock.patch.dict(os.environ))
        try:
            store, members = await stack.enter_async_context(distant_cluster(str(tmp_path)))
        except NotHere as error:
            pytest.skip(str(error))
        # A member may warn while it starts, for example because the bucket is still cold.
        started = {path: len(path.read_text()) for path in tmp_path.glob("*/*/member.log")}
        assert len(started) == len(members)
        yield store, ",".join(one.kafka for one in members)
        for path, size in started.items():
            assert "Traceback" not in (log := path.read_text())
            assert not re.findall(r".*(?:WARNING|ERROR).*", log[size:])


async def check_keeping_up(name, send, done):
    """Call ``send(numbers)`` steadily, and wait until ``done()`` has all the numbers."""
    sent_at, waits = {}, {}

    def look():
        for number in done() & sent_at.keys() - waits.keys():
            waits[number] = time.monotonic() - sent_at[number]

    began = time.monotonic()
    for step in range(STEPS):
        numbers = range(step * STEP_MESSAGES, (step + 1) * STEP_MESSAGES)
        sent_at |= dict.fromkeys(numbers, time.monotonic())
        send(numbers)
        await asyncio.sleep(began + (step + 1) * STEP_S - time.monotonic())
        look()
    backlog = MESSAGES - len(waits)
    async with asyncio.timeout(TIMEOUT_S):
        while len(waits) < MESSAGES:
            await asyncio.sleep(STEP_S)
            look()
    median, most = statistics.median(waits.values()), max(waits.values())
    print(f"\n{name}: p50 {median:.2f} s, at most {most:.2f} s, last backlog {backlog}")  # noqa: T201
    assert backlog < MESSAGES / 4


@pytest.mark.parametrize("prepare", [pytest.param(streams, marks=pytest.mark.alone), kafka_connect])
async def test_an_application_with_exactly_once(prepare, cluster, tmp_path):
    with closing(Run(await prepare(), cluster[1], tmp_path / "application")) as run:
        run.start()
        run.feed(1)
        await run.check_output()
        log = run.directory / "application.log"
        started = len(log.read_text())
        await check_keeping_up(
            prepare.__name__,
            lambda numbers: run.feed(len(numbers)),
            lambda: {number - 1 for number in run.committed.poll().numbers()},
        )
        await run.check_output()
        assert not re.findall(r".*(?:ERROR|Timeout|TIMED_OUT).*", log.read_text()[started:])


async def test_a_share_group(cluster):
    address, took, done = cluster[1], [], set()

    async def listen(worker):
        async for line in worker.stdout:
            what, number, *_ = line.split()
            (took.append if what == b"took" else done.add)(int(number))

    def send(numbers):
        for number in numbers:
            producer.produce("jobs", b"%d" % number, partition=number % PARTITIONS)

    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic("jobs", PARTITIONS, 1)])["jobs"].result(TIMEOUT_S)
    earliest = ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
    )
    group = ConfigResource(ResourceType.GROUP, "g", incremental_configs=[earliest])
    admin.incremental_alter_configs([group])[group].result(TIMEOUT_S)
    producer = Producer({"bootstrap.servers": address})
    async with AsyncExitStack() as stack:
        for _ in range(2):
            argv = [*await java("ShareWorker"), address, "jobs", "g"]
            worker = await stack.enter_async_context(running_async(argv))
            stack.push_async_callback(cancel_and_wait, asyncio.create_task(listen(worker)))
        send(range(-PARTITIONS, 0))
        async with asyncio.timeout(TIMEOUT_S):
            while len(done) < PARTITIONS:
                await asyncio.sleep(STEP_S)
        await check_keeping_up("share group", send, lambda: done)
    assert producer.flush(TIMEOUT_S) == 0
    assert sorted(took) == list(range(-PARTITIONS, MESSAGES))


async def test_a_native_queue(cluster):
    url, took = cluster[0], []

    async def work(message):
        took.append(int(message.payload))

    def send(numbers):
        for number in numbers:
            producer.submit(b"%d" % number, key=b"%d" % number)

    keys = {name: os.environ[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    printed = await output_of(
        [*COMMAND, "--store", url, "cluster", "secret"], env=clean_env(**keys)
    )
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        addresses = await addresses_of(await enter(wp.connect(url, background=False)))
        client = await enter(connect(addresses, secret=printed.strip()))
        channel = await client.create_channel("jobs", partitions=PARTITIONS)
        producer = await enter(channel.producer())
        for _ in range(2):
            jobs = await enter(channel.subscribe("workers", shared=True))
            stack.push_async_callback(cancel_and_wait, asyncio.create_task(jobs.run(work)))
        await check_keeping_up("native queue", send, lambda: set(took))
    assert sorted(took) == list(range(MESSAGES))
