"""The clients of ``bench lasting``, each in a process of its own.

The only argument is a ``Job`` as JSON. The process prints a ``Progress`` about ten times a second.
"""

import asyncio
import gc
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

from woodpecker.app.streaming import connect
from woodpecker.base.host.machine import now, raise_open_files_limit
from woodpecker.bench.group_client import PARTITIONS, GroupClient, patiently
from woodpecker.bench.lasting.plan import STAMP, Load
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.peers.base import client_library
from woodpecker.errors import Overloaded
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.streaming.client.write.producer import Producer

REPORT_S = 0.1
STEP_S = 0.005  # Waking up for each record would take the server's cores.
STEP_BYTES, POOL_BYTES = 4 << 20, 8 << 20
WAITING_BYTES, WAITING_RECORDS = 80_000_000, 400_000
BYTES_FOR_A_LATENCY = 80_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What one process does. The role ``read`` stops at the topic's end, or after ``seconds``.

    The role ``append`` writes rows to a plain log in the store at ``address``, which it trims to
    ``keep_bytes``.
    """

    role: Literal["produce", "follow", "read", "append"]
    client: str
    address: str
    topic: str
    load: Load
    seconds: float = 0.0
    keep_bytes: int | None = None


@dataclass(kw_only=True)
class Progress:
    """What a client has done since it began. Only the latencies, in seconds, are each told once."""

    seconds: float = 0.0
    records: int = 0  # acknowledged or received
    written_bytes: int = 0  # to a bucket, by a plain log
    errors: int = 0
    last_error: str = ""
    is_at_end: bool = False
    has_ended: bool = False
    latencies: list[float] = field(default_factory=list)


class _Client:
    """Pacing and counting, which are the same for both protocols."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.progress = Progress()
        self.sent = 0
        self._payloads = Payloads(job.load.size_bytes - STAMP.size, pool_bytes=POOL_BYTES)
        self._stride = max(1, BYTES_FOR_A_LATENCY // job.load.size_bytes)
        self._begun = now()

    def due(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values that are to be sent now."""
        load, first = self.job.load, self.sent
        room = min(WAITING_RECORDS, WAITING_BYTES // load.size_bytes)
        end = self.progress.records + self.progress.errors + room
        end = min(end, first + STEP_BYTES // load.size_bytes)
        if load.mb_s:
            end = min(end, int((now() - self._begun) * load.mb_s * 1e6 / load.size_bytes))
        self.sent, stamp = max(first, end), STAMP.pack(now())
        for number, payload in enumerate(self._payloads.take(self.sent - first), first):
            yield b"%d" % number, stamp + payload

    def note_error(self, error: object) -> None:
        self.progress.errors += 1
        self.progress.last_error = str(error)

    def note_received(self, messages: list[Any], value_of: Callable[[Any], bytes]) -> None:
        """Count the messages, and time an even sample of them, or all of a slow topic."""
        if self.job.role == "follow":
            stride, moment = 1 if 0 < self.job.load.mb_s < 1 else self._stride, now()
            timed = messages[-self.progress.records % stride :: stride]
            self.progress.latencies += [moment - STAMP.unpack_from(value_of(m))[0] for m in timed]
        self.progress.records += len(messages)
        self.report()

    def wait_for_start(self) -> None:
        """Say that the process is ready, and wait until its input is closed."""
        self.report(every_s=0)
        sys.stdin.read()
        self._begun = now()

    def end(self) -> None:
        self.progress.has_ended = True
        self.report(every_s=0)

    def report(self, *, every_s: float = REPORT_S) -> None:
        if (seconds := now() - self._begun) >= self.progress.seconds + every_s:
            self.progress.seconds = seconds
            print(json.dumps(vars(self.progress)), flush=True)
            self.progress.latencies.clear()


def _produce_with_kafka(client: _Client) -> None:
    """Produce with librdkafka, which does not wait for a response's ``throttle_time_ms``."""
    job, progress = client.job, client.progress
    producer = client_library("confluent_kafka", "confluent-kafka").Producer(
        {
            "bootstrap.servers": job.address,
            "log_level": 0,
            "linger.ms": job.load.linger_ms,
            "queue.buffering.max.messages": 2 * WAITING_RECORDS,
            # A call for each acknowledgement would double the cost of a small record.
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: client.note_error(error),
        }
    )
    while True:
        for key, value in client.due():
            producer.produce(job.topic, value, key)
        producer.poll(0)
        progress.records = max(progress.records, client.sent - len(producer) - progress.errors)
        client.report()
        time.sleep(STEP_S)


def _consume_with_kafka(client: _Client) -> None:
    job, progress = client.job, client.progress
    library = client_library("confluent_kafka", "confluent-kafka")
    consumer = library.Consumer(
        {
            "bootstrap.servers": job.address,
            "log_level": 0,
            "group.id": f"{job.topic}-{job.role}",
            "auto.offset.reset": "earliest",
            "enable.partition.eof": job.role == "read",
            # By default, the client pauses for a second whenever its queue is full.
            "fetch.queue.backoff.ms": 10,
        }
    )
    unread = set(range(job.load.partitions))
    # librdkafka asks for each partition's start in a request of its own, and only then fetches.
    start = 0 if job.role == "follow" else library.OFFSET_BEGINNING
    consumer.assign([library.TopicPartition(job.topic, n, start) for n in unread])
    while unread and not 0 < job.seconds < progress.seconds:
        messages = []
        for message in consumer.consume(1000, STEP_S):
            if (error := message.error()) is None:
                messages.append(message)
            elif error.name() == "_PARTITION_EOF":
                unread.discard(message.partition())
            else:
                client.note_error(error)
        client.note_received(messages, library.Message.value)
    progress.is_at_end = not unread
    client.end()
    consumer.close()


async def _produce_natively(client: _Client) -> None:
    def note(sent: asyncio.Future[Any]) -> None:
        if (error := sent.exception()) is None:
            client.progress.records += 1
        else:
            client.note_error(error)
        client.report()

    async with connect(client.job.address) as service:
        channel = await service.open_channel(client.job.topic)
        async with channel.producer() as producer:
            while True:
                for key, value in client.due():
                    (await _submit(producer, key, value)).add_done_callback(note)
                await asyncio.sleep(STEP_S)


async def _submit(producer: Producer, key: bytes, value: bytes) -> asyncio.Future[Any]:
    while True:
        try:
            return producer.submit(value, key=key)
        except Overloaded:
            await producer.ready()


async def _consume_natively(client: _Client) -> None:
    job = client.job
    async with connect(job.address) as service:
        channel = await service.open_channel(job.topic)
        if job.load.partitions < channel.partitions:
            channel = channel.partition(0)
        with suppress(TimeoutError):
            async with asyncio.timeout(job.seconds or None):
                async for batch in channel.consume_batches(end="tail" if job.seconds else None):
                    client.note_received(batch, lambda message: message.payload)
            client.progress.is_at_end = True
        client.end()


async def _repeat_requests(client: _Client) -> None:
    """Commit offsets or transactions on each connection, one after another. An error ends it."""
    job, load, progress = client.job, client.job.load, client.progress
    host, _, port = job.address.rpartition(":")
    value, offsets = os.urandom(load.size_bytes), min(PARTITIONS, load.partitions)

    async def prepare(one: GroupClient) -> None:
        await patiently(partial(one.commit, partitions=offsets))
        if load.unit == "transactions":
            await patiently(one.register)

    async def repeat(number: int, one: GroupClient) -> None:
        while True:
            begun = now()
            if load.unit == "transactions":
                await one.transact(number % load.partitions, value)
            else:
                await one.commit(partitions=offsets)
            progress.records += 1
            progress.latencies.append(now() - begun)
            client.report()

    async with AsyncExitStack() as stack:
        connected = []
        for number in range(load.connections):
            broker = await stack.enter_async_context(KafkaClient(host, int(port)))
            connected.append(GroupClient(broker, job.topic, f"app-{number}"))
            # Waiting for an answer also keeps the server's queue of new connections short.
            await patiently(connected[-1].find_coordinators)
        await asyncio.gather(*map(prepare, connected))
        # With thousands of requests in flight, frequent collections would make this the bottleneck.
        gc.set_threshold(100_000)
        await asyncio.gather(*(repeat(number, one) for number, one in enumerate(connected)))


def main(job: Job) -> None:
    """Do the job."""
    gc.freeze()
    client, produces = _Client(job), job.role == "produce"
    if job.role == "read":
        client.wait_for_start()
    if job.load.connections:
        raise_open_files_limit()
        asyncio.run(_repeat_requests(client))
    elif job.client == "kafka":
        (_produce_with_kafka if produces else _consume_with_kafka)(client)
    else:
        asyncio.run((_produce_natively if produces else _consume_natively)(client))


if __name__ == "__main__":
    fields = json.loads(sys.argv[1])
    main(Job(load=Load(**fields.pop("load")), **fields))
