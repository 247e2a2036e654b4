"""One member grows to three as real processes, with a SIGKILL after every step of the split."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from tests.combinations.growth import steps
from tests.combinations.growth.load import (
    PACE_S,
    PARTITIONS,
    PATIENCE_S,
    PAYMENTS,
    POLL_S,
    SETTINGS,
    Load,
    until,
)
from tests.seeds import drawn

import woodpecker as wp
from woodpecker.app import backup
from woodpecker.app.streaming import connect
from woodpecker.host.children import WOODPECKER
from woodpecker.storage.local_files import TEMP_PREFIX
from woodpecker.testing.internal.faults.members import JOURNAL
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.process import Host

confluent_kafka = pytest.importorskip("confluent_kafka")

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]


class Kafka:
    def __init__(self, members):
        self._options = {
            "bootstrap.servers": ",".join(member.kafka for member in members),
            "reconnect.backoff.max.ms": 500,
            "log_level": 0,
        }
        self._producer = None

    async def transact(self, messages, *, commit):
        await asyncio.to_thread(self._transact, messages, commit)

    def _transact(self, messages, commit):
        if self._producer is None:
            options = {"transactional.id": "writer", "transaction.timeout.ms": PATIENCE_S * 1000}
            self._producer = confluent_kafka.Producer(self._options | options)
            self._producer.init_transactions(PATIENCE_S)
        producer = self._producer
        producer.begin_transaction()
        for partition, (key, value) in enumerate(messages):
            producer.produce(PAYMENTS, value, key, partition=partition)
        assert not producer.flush(PATIENCE_S)
        time.sleep(PACE_S)
        (producer.commit_transaction if commit else producer.abort_transaction)(PATIENCE_S)

    async def read(self, topic):
        return await asyncio.to_thread(self._read, topic)

    def _read(self, topic):
        options = {"group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False}
        consumer = confluent_kafka.Consumer(self._options | options | {"fetch.wait.max.ms": 50})
        consumer.assign([confluent_kafka.TopicPartition(topic, n, 0) for n in range(PARTITIONS)])
        found, ended = [], set()
        while len(ended) < PARTITIONS:
            message = consumer.poll(PATIENCE_S)
            assert message is not None
            if message.error() is None:
                found.append((message.key(), message.value()))
            else:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF
                ended.add(message.partition())
        consumer.close()
        return found


@asynccontextmanager
async def members_in(directory, count):
    """Start the first of some members, which die at the steps named in ``directory / "kills"``."""
    settings = SETTINGS | {"first_pchannels": 1, "expected_nodes": 1}
    shortened = ",".join(f"{name}={value}" for name, value in settings.items())
    members = [
        MemberNode(
            f"member-{number}",
            directory,
            store=str(directory / "store"),
            host=Host(address=f"127.0.0.{number}", is_tied=True),
            serves_kafka=True,
            env=JOURNAL | {"WOODPECKER_TEST_SETTINGS": shortened},
        )
        for number in range(1, count + 1)
    ]
    for member in members:
        member.argv[: len(WOODPECKER)] = sys.executable, "-P", steps.__file__, f"{directory}/kills"
    try:
        await members[0].start()
        async with connect([one.channels for one in members], timeout_s=PATIENCE_S) as client:
            yield members, client
    finally:
        for member in members:
            await member.kill()
            shutil.rmtree(member.disk, ignore_errors=True)
    for member in members:
        assert "Traceback" not in member.log_file.read_text()


async def rebalance_with_kills(load, members, kills):
    """Each attempt gets one step further than the one before."""

    async def restart_the_dead():
        while True:
            for member in members:
                if not member.is_running:
                    member.spawn()
            await asyncio.sleep(POLL_S)

    kills.mkdir()
    for step in steps.STEPS:
        (kills / step).touch()
    async with asyncio.TaskGroup() as tasks:
        restarting = tasks.create_task(restart_the_dead())
        await load.rebalance()
        await until(lambda: not any(kills.iterdir()))
        await load.rebalance()
        restarting.cancel()


def files_in(directory):
    for folder, _, names in os.walk(directory):
        # A temporary file of a killed process is deleted only when it is a day old.
        for name in (name for name in names if not name.startswith(TEMP_PREFIX)):
            with suppress(FileNotFoundError):
                yield Path(folder, name).read_bytes()


@pytest.mark.parametrize("mode", drawn(1, ["file", "object", "quorum"]))
async def test_kills_after_every_step_of_a_split_lose_nothing(mode, tmp_path):
    original, restored = tmp_path / "original", tmp_path / "restored"
    async with members_in(original, 3) as (members, client):
        load = Load(client, Kafka(members))
        async with wp.connect(str(original / "store"), background=False) as store:
            async with load.running():
                await asyncio.gather(*(member.start() for member in members[1:]))
                await (await store.open_log("stream.p0")).alter(mode=mode)
                await rebalance_with_kills(load, members, original / "kills")
            await backup.back_up(store, tmp_path / "backup", lambda *_: None)
            for name in await store.list_logs():
                if name.startswith("stream.p"):
                    assert (await store.environment.catalog.read(name)).options.mode == mode
                    # The members collect the garbage of killed writers only every few hours.
                    await store.run_background(name)
        await load.check_stored(client, Kafka(members))
        await load.check_expiry(lambda: files_in(original / "store"))

    restored.mkdir()
    async with wp.connect(str(restored / "store"), background=False) as store:
        await backup.restore(store, tmp_path / "backup", lambda *_: None)
    async with members_in(restored, 1) as (members, client):
        await load.check_stored(client, Kafka(members))
