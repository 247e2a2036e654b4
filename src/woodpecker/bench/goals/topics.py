"""A new librdkafka client on a thousand topics in the distant bucket, also after a crash."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import now
from woodpecker.bench.append import Say
from woodpecker.bench.distant.members import PAYLOAD
from woodpecker.bench.distant.server import DistantServer, distant_server
from woodpecker.bench.distant.topics import scaled, topic_names
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import NotHere, client_library
from woodpecker.bench.peers.kafka_server import kafka_server
from woodpecker.bench.peers.run import cache_directory
from woodpecker.errors import Unavailable

TOPICS, CREATED_AT_ONCE = 1000, 250
SEND_TARGET_S, LIST_TARGET_MS = 10.0, 300.0
PATIENCE_S = 280.0


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Create, list and write to the topics, on Kafka with its local disk and on Woodpecker."""
    names = topic_names(scaled(TOPICS, plan))
    say("Kafka")
    peer_create, peer_list, peer_send = await _on_kafka(base, names)
    say("Woodpecker")
    async with distant_server(base) as server:
        create_s = await asyncio.to_thread(_create, server.kafka, names)
        list_s = await asyncio.to_thread(_list, server.kafka, names)
        send_s, requests = await _counted_send(server, names, is_killed=False)
        again_s, requests_again = await _counted_send(server, names, is_killed=True)
    create = Goal(f"{len(names):,} topics, PUT 60 ms, librdkafka: creating them", None, " s")
    listing = Goal("listing them for the first time", LIST_TARGET_MS, " ms")
    send = Goal("one message to each from a new producer", SEND_TARGET_S, " s")
    again = Goal("the same after `kill -9`, including the restart", SEND_TARGET_S, " s")
    return [
        Found(goal=create, value=create_s, limit=peer_create),
        Found(goal=listing, value=1000 * list_s, limit=peer_list),
        Found(goal=send, value=send_s, ours=f"{requests:,} requests", limit=peer_send),
        Found(goal=again, value=again_s, ours=f"{requests_again:,} requests"),
    ]


async def _on_kafka(base: str, names: Sequence[str]) -> list[str]:
    """Return Kafka's times to create, to list and to send, as cells of the table."""
    steps = (_create, _list, _send)
    try:
        with TemporaryDirectory(dir=base) as directory:
            async with kafka_server(Path(directory), cache_directory()) as (address, _):
                times = [await asyncio.to_thread(step, address, names) for step in steps]
                # Kafka confirms a topic before it has made its files, which delays the first send.
                times[-1] = await asyncio.to_thread(_send, address, names)
    except NotHere:
        return ["Kafka is not installed"] * len(steps)
    return [f"Kafka on a disk: {seconds:.2f} s" for seconds in times]


async def _counted_send(
    server: DistantServer, names: Sequence[str], *, is_killed: bool
) -> tuple[float, int]:
    """Return the seconds and the bucket requests until each topic has taken a message."""
    before, begin = await server.bucket.traffic(), now()
    if is_killed:
        await server.kill()
        await server.start()
    await asyncio.to_thread(_send, server.kafka, names)
    return now() - begin, (await server.bucket.traffic() - before).requests.total()


def _create(address: str, names: Sequence[str]) -> float:
    library = client_library("confluent_kafka.admin", "confluent-kafka")
    admin = library.AdminClient(_settings(address))
    # The server's start must not count.
    admin.create_topics([library.NewTopic("first", 1)])["first"].result()
    begin = now()
    for first in range(0, len(names), CREATED_AT_ONCE):
        topics = [library.NewTopic(name, 1) for name in names[first : first + CREATED_AT_ONCE]]
        for created in admin.create_topics(topics, request_timeout=PATIENCE_S).values():
            created.result()
    return now() - begin


def _list(address: str, names: Sequence[str]) -> float:
    """Return the time of the first listing that is complete, which on Kafka may be a later one."""
    library, until = client_library("confluent_kafka", "confluent-kafka"), now() + PATIENCE_S
    while (begin := now()) < until:
        client = library.Producer(_settings(address))
        if client.list_topics(timeout=PATIENCE_S).topics.keys() >= set(names):
            return now() - begin
    raise Unavailable(f"{address} does not list all topics after {PATIENCE_S:.0f} s")


def _send(address: str, names: Sequence[str]) -> float:
    library, outcomes = client_library("confluent_kafka", "confluent-kafka"), list[object]()
    begin = now()
    producer = library.Producer(_settings(address))
    for name in names:
        producer.produce(name, PAYLOAD, on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(PATIENCE_S)
    if missing := len(names) - sum(error is None for error in outcomes):
        reason = next(filter(None, outcomes), f"no answer within {PATIENCE_S:.0f} s")
        raise Unavailable(f"{address} has not acknowledged {missing:,} messages: {reason}")
    return now() - begin


def _settings(address: str) -> dict[str, object]:
    return {"bootstrap.servers": address, "log_level": 0}
