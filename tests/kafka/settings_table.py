"""Measures the manual's table of producer settings, with real clients on the distant bucket.

Each producer sends messages of 1 kB: first as fast as it can to one partition, and then 500 a second
with keys to 24 partitions. It prints how many were acknowledged, and their median wait in seconds.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka.admin import AdminClient, NewTopic
from tests.kafka.conftest import CACHE, built_by_go, built_by_javac

from woodpecker.base.host.children import WOODPECKER
from woodpecker.bench.distant.server import distant_server
from woodpecker.bench.peers.kafka_server import kafka_jars

HERE = Path(__file__).parent
# The topic, its partitions, and the messages a second.
LOADS = (("flood", 1, 0), ("steady", 24, 500))
ROWS = (
    ("Java", ""),
    ("Java", "batch.size=1000000 buffer.memory=268435456"),
    ("librdkafka", "enable.idempotence=true"),
    ("librdkafka", ""),
    ("aiokafka", ""),
    ("aiokafka", "max_batch_size=1000000"),
    ("franz-go", ""),
    ("franz-go", "DisableIdempotentWrite MaxProduceRequestsInflightPerBroker=20"),
)


async def output_of(*argv):
    return await asyncio.to_thread(subprocess.check_output, argv, text=True, timeout=300)


async def command_of(client, directory):
    if client == "Java":
        return built_by_javac(await kafka_jars(CACHE), HERE / "Load.java")
    if client == "franz-go":
        return [built_by_go(Path(directory, "franz-load"), "build", "./franz-load")]
    return [sys.executable, str(HERE / "python_load.py"), client]


async def create_topics(server):
    admin = AdminClient({"bootstrap.servers": server.kafka, "log_level": 0})
    topics = [NewTopic(topic, count) for topic, count, _ in LOADS]
    for created in admin.create_topics(topics, request_timeout=120).values():
        await asyncio.to_thread(created.result)


async def say_notices(operator, after_s):
    await asyncio.sleep(after_s)
    status = json.loads(await output_of(*operator, "--output", "json", "status"))
    for need in status["needs"]:
        sys.stderr.write(f"{need['text']}\n")


async def measure(server, operator, command, settings, options):
    """Return the megabytes a second of the first load, and the milliseconds of the second."""
    found = []
    for topic, _, rate in LOADS:
        load = [server.kafka, topic, str(options.seconds), str(rate), *settings.split()]
        asking = [say_notices(operator, options.seconds - 3)] if options.notices else []
        output, *_ = await asyncio.gather(output_of(*command, *load), *asking)
        found.append([*map(float, output.split())])
        await asyncio.sleep(1)  # for the requests that the producer has left behind
    return found[0][0] / 1000 / options.seconds, found[1][1] * 1000


async def main(options):
    with TemporaryDirectory() as directory:
        async with distant_server(directory) as server:
            operator = [*WOODPECKER, "--store", server.bucket.url]
            await create_topics(server)
            for client, settings in ROWS:
                if client in (options.only or [client]):
                    command = await command_of(client, directory)
                    mb_s, ms = await measure(server, operator, command, settings, options)
                    shown = ", ".join(f"`{one}`" for one in settings.split()) or "Defaults"
                    sys.stdout.write(f"| {client} | {shown} | {mb_s:.1f} MB/s | {ms:.0f} ms |\n")
                    sys.stdout.flush()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=4, help="the length of each load")
    parser.add_argument("--only", action="append", choices=[*dict(ROWS)], help="a client")
    parser.add_argument(
        "--notices", action="store_true", help="show what `status` says, which needs --seconds 20"
    )
    asyncio.run(main(parser.parse_args()))
