"""The clients of the load that use Woodpecker's own protocol. Any error fails the run."""

import asyncio
import itertools
import os
import signal
import time
from contextlib import suppress

from tests.kit.rig.client import Client, Writer, is_doomed, new_name
from tests.kit.rig.history import (
    DEADLY,
    FAILING,
    FLAKY,
    REJECTED,
    SLOW,
    Label,
    Record,
    headers_text,
    label_of,
)
from tests.kit.rig.plan import (
    ACK_WAIT_S,
    JOBS,
    NATIVE_FOLLOWER,
    QUEUE,
    SUBSCRIPTION,
)

from woodpecker.errors import Aborted, Fenced
from woodpecker.streaming import Message, SharedMessage, SharedSubscription, Subscription
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.unpacking import TIME

PARTS, BATCH, LONE_BATCH, EXTENSIONS = 3, 5, 100, 5
POLL_S, WORK_S, RETRY_S = 0.2, 0.005, 0.2


class _OnPurpose(Exception):
    """Aborts a transaction."""


async def produce(client: Client, channel: Channel) -> None:
    plan, writer = client.plan, Writer(client, "native", channel.name)

    async def send(producer: Producer, partition: int) -> None:
        sent, value = writer.next(partition)
        await producer.submit(
            Message.tombstone(sent.key)
            if value is None
            else Message(value, key=sent.key, properties=sent.pairs)
        )
        client.history.note("sent", sent.topic, sent.name, None)

    async def keep_sending(producer: Producer, partition: int) -> None:
        while not client.ending.is_set():
            began_s = time.monotonic()
            await asyncio.gather(*(send(producer, partition) for _ in range(plan.burst)))
            client.progress(f"native {channel.name} {partition}", began_s)
            await asyncio.sleep(plan.pace_s)

    async with channel.producer(f"to-{channel.name}") as producer:
        await asyncio.gather(*(keep_sending(producer, n) for n in range(plan.partitions)))


async def transact(client: Client, channel: Channel, partition: int) -> None:
    history, writer = client.history, Writer(client, client.name, channel.name)
    numbers = itertools.count()

    async def commits(producer: Producer) -> bool:
        name = new_name()
        try:
            async with producer.transaction() as transaction:
                for _ in range(PARTS):
                    sent, value = writer.next(partition, name)
                    await transaction.send(value or b"", key=sent.key, properties=sent.pairs)
                if is_doomed(next(numbers)):
                    raise _OnPurpose
                history.note("committed?", name)
        except _OnPurpose, Aborted:
            history.note("aborted", name)
            return False
        history.note("committed", name)
        return True

    async with channel.partition(partition).producer(f"transactions-{partition}") as producer:
        while not client.ending.is_set():
            began_s = time.monotonic()
            while not await commits(producer):
                pass
            client.progress(partition, began_s)
            await asyncio.sleep(2 * client.plan.pace_s)


def record_of(message: Message) -> Record:
    label = label_of(None if message.is_tombstone else message.payload)
    pairs = () if message.is_tombstone else message.pairs
    headers = headers_text((name.decode(), value) for name, value in pairs if name != TIME)
    key = (message.key or b"").decode()
    timestamp_ms = int(message.properties.get(TIME, message.tick // 1000))
    return Record(message.offset, label.name, key, headers, timestamp_ms)


def _got(client: Client, topic: str, reader: str, life: str, message: Message) -> Label:
    return client.got(topic, reader, life, message.partition, record_of(message), message.payload)


async def follow(client: Client, channel: Channel) -> None:
    life = client.new_life()
    async for message in channel.consume():
        _got(client, channel.name, NATIVE_FOLLOWER, life, message)


async def subscribe(client: Client, channel: Channel) -> None:
    while not client.closing.is_set():
        life = client.new_life()
        # Nobody else takes the subscription, but a repeat of one's own request may.
        with suppress(Fenced):
            async with channel.subscribe(SUBSCRIPTION) as source:
                names = await _read_for_a_while(client, channel.name, life, source)
            client.history.note("confirmed", channel.name, SUBSCRIPTION, *names)
        # A backlog builds up, so that a position that is too far ahead would skip something.
        await asyncio.sleep(min(client.plan.pace_s, 1))


async def _read_for_a_while(
    client: Client, topic: str, life: str, source: Subscription
) -> list[str]:
    names, unseen = list[str](), set(range(client.plan.partitions))
    until_s = time.monotonic() + (client.plan.reopen_s or float("inf"))

    async def read() -> None:
        async for message in source:
            name = _got(client, topic, SUBSCRIPTION, life, message).name
            await source.ack(message)
            names.append(name)
            unseen.discard(message.partition)

    reading = asyncio.ensure_future(read())
    while (unseen or time.monotonic() < until_s) and not (
        reading.done() or client.closing.is_set()
    ):
        await asyncio.wait([reading], timeout=POLL_S)
    reading.cancel()
    with suppress(asyncio.CancelledError):
        await reading
    return names


async def work(client: Client, channel: Channel) -> None:
    """Run jobs. ``ShareWorker.java`` does the same with Kafka's share consumer."""
    # A single worker would fall behind if it waited for a confirmation after every few jobs.
    life, batch = client.new_life(), BATCH if client.plan.workers else LONE_BATCH
    async with channel.subscribe(QUEUE, shared=True) as jobs:
        while not client.closing.is_set():
            done = []
            for message in await jobs.take(batch, timeout_s=1):
                job = _got(client, JOBS, QUEUE, life, message)
                if await _succeeds(jobs, message, job.kind):
                    client.history.note("done", job.name)
                    await jobs.ack(message)
                    done.append(job.name)
            if done:
                await jobs.flush()
                client.history.note("confirmed", JOBS, QUEUE, *done)


async def _succeeds(jobs: SharedSubscription, message: SharedMessage, kind: str) -> bool:
    await asyncio.sleep(WORK_S)
    if kind == DEADLY:
        os.kill(os.getpid(), signal.SIGKILL)
    if kind == REJECTED:
        await jobs.reject(message, reason="rejected on purpose")
        return False
    if kind == FAILING or (kind == FLAKY and message.delivery_count == 1):
        await jobs.nack(message, delay_s=RETRY_S)
        return False
    for _ in range(EXTENSIONS if kind == SLOW else 0):
        await asyncio.sleep(ACK_WAIT_S / (EXTENSIONS - 1))
        await jobs.extend(message)
    return True


async def read_dead_letters(client: Client, channel: Channel) -> None:
    async for message in channel.consume():
        client.history.note("dead", label_of(message.payload).name)
