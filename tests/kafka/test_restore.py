"""Readers that keep running while their server is replaced by a restored one skip nothing [C131]."""

import asyncio
import signal
import sys
from contextlib import AsyncExitStack, closing, suppress

from confluent_kafka import Consumer, TopicPartition
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import run
from tests.kafka.conftest import up_for_kafka
from tests.processes import running_async
from tests.unit.tools.backup.kit import send

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.streaming import Standalone

KEPT, LOST, NEW = list(range(5)), list(range(100, 110)), list(range(200, 240))

NATIVE_READER = """
import sys
import woodpecker as wp

with wp.blocking.streaming.connect(sys.argv[1]) as client:
    channel, start = client.open_channel("t"), "earliest"
    for _ in range(2):
        try:
            if sys.argv[2] == "consume":
                for message in channel.consume(start):
                    print(int(message.payload), flush=True)
            else:
                with channel.subscribe("s") as subscription:
                    for message in subscription:
                        subscription.ack(message)
                        print(int(message.payload), flush=True)
        except wp.OutOfRange as error:
            assert "restored from a backup" in str(error)
            start = error.earliest
"""


def kafka_reader(stack, address, kind):
    settings = {
        "bootstrap.servers": address,
        "group.id": kind,
        "group.protocol": "consumer" if kind == "consumer" else "classic",
        "auto.offset.reset": "earliest",
        "auto.commit.interval.ms": 100,
        "reconnect.backoff.max.ms": 200,
    }
    consumer = stack.enter_context(closing(Consumer(settings)))
    if kind == "assigned":
        consumer.assign([TopicPartition("t", 0, 0)])
    else:
        consumer.subscribe(["t"])

    async def take():
        while (message := consumer.poll(0)) is None or message.error():
            await asyncio.sleep(0.02)
        return int(message.value())

    return take


async def native_reader(stack, address, kind, env):
    argv = (sys.executable, "-c", NATIVE_READER, address, kind)
    process = await stack.enter_async_context(running_async(argv, env=env))

    async def take():
        return int(await process.stdout.readline())

    return take


async def all_get(readers, numbers):
    missing = {kind: set(numbers) for kind in readers}

    async def follow(kind):
        while missing[kind]:
            missing[kind].discard(await readers[kind]())

    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(*map(follow, readers)), 60)
    assert not {kind: left for kind, left in missing.items() if left}


async def test_librdkafka_and_a_released_client_get_every_message_after_a_restore(tmp_path):
    server, store, backup = up_for_kafka(tmp_path), tmp_path / "store", str(tmp_path / "backup")
    env = released_env()
    async with AsyncExitStack() as stack:
        stack.callback(server.cleanup)
        await server.start()
        async with connect(server.address) as client:
            channel = await client.create_channel("t")
            readers = {
                kind: kafka_reader(stack, server.kafka, kind)
                for kind in ("assigned", "classic", "consumer")
            }
            for kind in ("consume", "subscribe"):
                readers[kind] = await native_reader(stack, server.address, kind, env)
            await send(channel, KEPT)
            await all_get(readers, KEPT)
            await asyncio.to_thread(run, store, "backup", backup)
            await send(channel, LOST)
            await all_get(readers, LOST)
        await server.end(signal.SIGKILL)
        store.rename(tmp_path / "lost")
        await asyncio.to_thread(run, store, "restore", backup)
        async with (
            wp.connect(str(store)) as opened,
            Standalone(opened) as service,
            service.connect() as client,
        ):
            await send(await client.open_channel("t"), NEW)
        await server.start()
        await all_get(readers, NEW)
