"""Names the Kafka producers that their own settings hold back, and the setting that helps. Pure."""

from __future__ import annotations

from woodpecker.server.console.answers import Need
from woodpecker.streaming.core.cluster.held_producers import (
    FEW_REQUESTS,
    MANY_PARTITIONS,
    SMALL_BATCHES,
    HeldProducer,
)
from woodpecker.streaming.requests import ClusterState

NOTICES_MAX_COUNT = 5
MANUAL = "woodpecker docs from-kafka"
ADVICE = {
    SMALL_BATCHES: "its batches are full at {kilobytes} kB, with {requests} in flight. "
    "Raise batch.size to 1000000 (max_batch_size in aiokafka).",
    FEW_REQUESTS: "it has only {requests} in flight. Raise "
    "max.in.flight.requests.per.connection to 5. aiokafka, and librdkafka with idempotence, "
    "keep only one batch of a partition in flight, so give them more partitions.",
    MANY_PARTITIONS: "its partitions take turns, one in each of {requests} in flight. If it can "
    "do without idempotence, set enable.idempotence=false and leave max.in.flight at its default. "
    "Otherwise give each producer fewer partitions.",
}


def producer_notices(state: ClusterState, level: str) -> list[Need]:
    """Return a notice for each of a few producers, however many members have reported it."""
    found: dict[tuple[str, str], HeldProducer] = {}
    for node in state.nodes:
        for one in node.held_producers:
            # A newer member may know other causes.
            if node.is_alive and one.cause in ADVICE:
                found.setdefault((one.client, one.host), one)
    return [
        Need(level=level, text=_text_of(found[key]), command=MANUAL)
        for key in sorted(found)[:NOTICES_MAX_COUNT]
    ]


def _text_of(one: HeldProducer) -> str:
    requests = "1 request" if one.requests == 1 else f"{one.requests} requests"
    advice = ADVICE[one.cause].format(kilobytes=round(one.batch_bytes / 1000), requests=requests)
    return (
        f"Kafka producer {one.client!r} at {one.host} is held back by its own settings on topic "
        f"{one.topic!r}: {advice}"
    )
