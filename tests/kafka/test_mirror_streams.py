"""A Kafka Streams application with state moves from a real Kafka by the steps of the manual."""

import asyncio
import json
import shlex
import shutil
from contextlib import closing
from dataclasses import replace

import pytest
from confluent_kafka import TopicPartition
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.docs.pages import blocks
from tests.kafka.applications.harness import KEYS, PARTITIONS, Run
from tests.kafka.test_applications import streams
from tests.kafka.test_mirror import BROKER, TIMEOUT_S, consumer_of, until, with_kafka
from tests.processes import COMMAND, running
from tests.unit.cli.kit import Cli

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

REPARTITION = "counter-KSTREAM-REPARTITION-0000000001-repartition"


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
async def test_its_output_is_exact(tmp_path, is_killed):
    application = replace(await streams(), env={"JAVA_TOOL_OPTIONS": "-Dpurge.ms=300"})

    def scenario(kafka, directory, cleanup):
        service = Standalone(directory, Location(str(directory / "store")), ())
        cleanup.callback(service.close)
        service.location.create()
        service.start()
        run = cleanup.enter_context(closing(Run(application, kafka, directory / "application")))
        asyncio.run(move(run, service, is_killed))

    await with_kafka(tmp_path, BROKER, scenario)


def is_purged(address):
    with consumer_of(address) as consumer:
        partitions = [TopicPartition(REPARTITION, at) for at in range(PARTITIONS)]
        bounds = [consumer.get_watermark_offsets(one, TIMEOUT_S) for one in partitions]
    # The last offset is the marker of a transaction.
    return all(start >= end - 1 for start, end in bounds)


def is_caught_up(cli):
    found = json.loads(cli("-o", "json", "mirror", "status").stdout)
    return (
        len(found["topics"]) == 4
        and {one["state"] for one in found["topics"]} == {"caught up"}
        and [(one["state"], one["is_active_in_source"]) for one in found["groups"]]
        == [("caught up", False)]
    )


async def move(run, service, is_killed):
    cli, kafka = Cli(service.location.store), run.address
    copy, promote = (
        shlex.split(one.replace("\\\n", "").replace("kafka-1:9092", kafka))[1:]
        for one in blocks("docs/guides/mirror.md", "sh", section="Move a Kafka Streams application")
    )
    run.start()
    run.feed(3 * KEYS)
    await run.check_output()
    for option in ("--dry-run", "--once"):
        done = await asyncio.to_thread(cli, *copy, option)
        assert done.exit_code == 0, done.output
    # The application deletes what it has repartitioned before the mirror sees it.
    run.feed(5 * KEYS)
    await run.check_output()
    await run.until(lambda: is_purged(kafka), "the repartition topic is purged")
    with running([*COMMAND, "--store", cli.store, *copy], stdout=None) as mirror:
        if is_killed:
            async with run.open_transaction():
                run.kill()
            shutil.rmtree(run.directory / "state")
        else:
            run.feed(50 * KEYS)
            await run.until_written(run.fed - 40 * KEYS)
            run.stop()
        run.feed(2 * KEYS)
        run.flush()
        await asyncio.to_thread(until, lambda: is_caught_up(cli))
        done = await asyncio.to_thread(cli, *promote)
        assert done.exit_code == 0, done.output
        assert mirror.wait(TIMEOUT_S) == 0
    run.move_to(service.servers[0].kafka)
    run.start()
    run.feed(3 * KEYS)
    await run.check_output()
