"""A deleted topic returns to three busy members with users, although its restore is killed."""

import asyncio
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.combinations.day import scenario
from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.table import CHOICES
from tests.combinations.day.topics import NEIGHBOUR, TOPIC
from tests.processes import COMMAND, running

import woodpecker as wp
from woodpecker.streaming.codec.records import RESTORED_LOGS, VCHANNELS
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.metadata.store import StreamRecords

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

CASE = {choice: next(iter(values)) for choice, values in CHOICES.items()} | {
    "client": "kafka",
    "topic": "compacted_partitions",
    "access": "users_tls",
    "service": "three",
    "store": "quorum",
    "backup": "place",
}


async def has_reserved_a_log(records):
    return any(one.record.stage == "writing" for one in (await records.all(RESTORED_LOGS)).values())


async def has_begun_the_topic(records):
    return (await records.load(VCHANNELS.key(TOPIC))).record.state is not Life.DELETED


async def kill_a_restore(day, place, has_come):
    """Start the command, and kill it as soon as the store shows that it has come so far."""
    location, settings = day.service.location, day.operator.settings
    env = os.environ | {
        f"WOODPECKER_{name.upper()}": str(value) for name, value in settings.items()
    }
    argv = [*COMMAND, *location.flags, "restore", place, "--channel", TOPIC]
    async with wp.connect(
        location.store, metadata=location.metadata, read_only=True, **settings
    ) as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        with running(argv, env=env, stdout=subprocess.DEVNULL) as process:
            async with asyncio.timeout(TIMEOUT_S):
                while not await has_come(records):
                    assert process.poll() is None
                    await asyncio.sleep(0.002)
            process.kill()


def keep_producing(day, should_stop):
    while not should_stop.wait(0.05):
        day.produce(NEIGHBOUR)


@pytest.mark.slow
@pytest.mark.parametrize("case", [CASE], ids=["three members"])
def test_a_killed_restore_leaves_the_whole_topic_or_none(day):
    for step in (scenario.start, scenario.create):
        step(day)
    day.produce(TOPIC)
    day.read(scenario.WAVE // 3)
    day.backups.disturb(day)
    place, should_stop = day.backups.back_up(day), threading.Event()
    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(keep_producing, day, should_stop)
        try:
            for has_come in (has_reserved_a_log, has_begun_the_topic):
                day.shell.run("channel", "alter", TOPIC, "--no-protected")
                day.client.delete(TOPIC)
                asyncio.run(kill_a_restore(day, place, has_come))
                if TOPIC in day.client.topics():
                    day.assert_topic_is_whole(day.client)
                day.shell.run("restore", place, "--channel", TOPIC)
                day.assert_topic_is_whole(day.client)
            day.read(scenario.WAVE // 3)
        finally:
            should_stop.set()
    load.result()
    day.check_messages_and_lags()
    day.service.stop()
