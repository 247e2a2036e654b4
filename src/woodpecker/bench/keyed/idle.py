"""What idle partitions add to the cost of a Fetch, for ``bench guard``. It needs no Kafka client."""

from __future__ import annotations

import asyncio
from functools import partial

from woodpecker.base.host.machine import now
from woodpecker.bench.figures import Slice, pair_ratio
from woodpecker.bench.kafka import scratch_directory, woodpecker_server
from woodpecker.bench.pairs import Plan, in_turn
from woodpecker.bench.target import Target
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.frames import SIZE, write_request
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, NewTopic

TOPIC, PARTITIONS = "bench", 128
FETCH_KEY, FETCH_VERSION = 1, 11


async def idle_fetches(target: Target, plan: Plan) -> float:
    """Return the rate of Fetch requests for many idle partitions, as a share of the rate for one."""
    async with woodpecker_server(scratch_directory(target)) as (address, _):
        host, port = address.split(":")
        async with KafkaClient(host, int(port)) as broker:
            topic = NewTopic(name=TOPIC, num_partitions=PARTITIONS, replication_factor=1)
            await broker.ask(CreateTopicsRequest(topics=[topic]))
            response = await broker.ask(_request(PARTITIONS))
            if any(one.error_code for one in response.responses[0].partitions):
                raise Unavailable(f"the server refuses a Fetch: {response}")
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            sides = {"many": PARTITIONS, "one": 1}
            measures = {name: partial(_ask, reader, writer, count) for name, count in sides.items()}
            found = await in_turn(measures, plan, warm_up=("many",), warm_up_s=plan.seconds)
        finally:
            writer.close()
    return pair_ratio(*([one.entries / one.seconds for one in found[name]] for name in sides))


def _request(count: int) -> FetchRequest:
    partitions = [
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1 << 20)
        for index in range(count)
    ]
    topics = [FetchTopic(topic=TOPIC, partitions=partitions)]
    return FetchRequest(max_wait_ms=0, min_bytes=1, topics=topics)


async def _ask(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, count: int, seconds: float
) -> Slice:
    """Repeat one frame and decode no response, so that the server's work decides the rate."""
    frame = write_request(FETCH_KEY, FETCH_VERSION, 1, "bench", _request(count))
    done, begun = Slice(), now()
    while now() - begun < seconds:
        writer.write(frame)
        (size,) = SIZE.unpack(await reader.readexactly(SIZE.size))
        await reader.readexactly(size)
        done.entries += 1
    done.seconds = now() - begun
    return done
