"""One connection that speaks Kafka's protocol, one small request after the other, on ``woodpecker up``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds_of, now
from woodpecker.bench.figures import Slice
from woodpecker.bench.pairs import Measure
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.bench.target import Target
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, NewTopic
from woodpecker.streaming.codec.kafka_records import Record, pack

TOPIC, VALUE, TIME_MS = "bench", bytes(1024), 1_750_000_000_000
TIMEOUT_MS = 30_000


@asynccontextmanager
async def lone_requests(target: Target) -> AsyncIterator[tuple[Measure, int]]:
    """Slices of single records, each acknowledged before the next, and the server's process id.

    Raises: Unavailable: the server does not start, or refuses a record.
    """
    assert target.directory is not None
    port = free_port()
    argv = [*WOODPECKER, "--store", str(target.directory / "store"), "up", "--port", "0"]
    argv += ["--kafka", f"{HOST}:{port}"]
    log = target.directory / "up.log"
    async with serving(argv, port, log) as process, KafkaClient(HOST, port) as broker:
        topic = NewTopic(name=TOPIC, num_partitions=1, replication_factor=1)
        await broker.ask(CreateTopicsRequest(topics=[topic]))
        records = pack([Record(0, TIME_MS, None, VALUE)], base_offset=0)
        partition = ProducePartition(index=0, records=records)
        data = ProduceTopic(name=TOPIC, partition_data=[partition])
        request = ProduceRequest(acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[data])

        async def take(seconds: float) -> Slice:
            done, cpu, begin = Slice(), cpu_seconds_of(process.pid), now()
            while now() - begin < seconds:
                answer = await broker.ask(request)
                if answer.responses[0].partition_responses[0].error_code:
                    raise Unavailable(f"the server refuses a record: {answer}")
                done.entries += 1
            done.seconds = now() - begin
            done.servers_cpu_seconds = cpu_seconds_of(process.pid) - cpu
            return done

        yield take, process.pid
