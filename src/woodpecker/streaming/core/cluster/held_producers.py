"""Recognizes a Kafka producer that its own settings hold back, from samples of its requests.

Such a producer nearly always has the same few requests in flight, because it sends the next one as
soon as it may. That alone is normal on a distant bucket, where a producer just puts more into each
request. It is held back only if it cannot: its batches are full, or a request has only one partition.
"""

from collections.abc import Sequence
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

SAMPLES = 12
MOSTLY = 0.75
# Clients with idempotence allow five requests in flight, and so does Java's producer by default.
WINDOW = 5
# The usual values of batch.size. Batches that merely have the same size may come from steady traffic.
BATCH_LIMITS = (*(16_384 << n for n in range(7)), 50_000, 100_000, 200_000, 500_000, 1_000_000)
LARGE_BYTES = 400_000

SMALL_BATCHES, FEW_REQUESTS, MANY_PARTITIONS = "small_batches", "few_requests", "many_partitions"


class Batch(NamedTuple):
    """A batch in flight."""

    topic: str
    partition: int
    size_bytes: int
    records: int


class Sample(NamedTuple):
    """What one connection has in flight at one moment. It is empty if the server is the limit."""

    requests: int = 0
    batches: Sequence[Batch] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldProducer:
    """A producer that its own settings hold back.

    Attributes:
        topic: That of its largest batch.
        cause: ``SMALL_BATCHES``, ``FEW_REQUESTS`` or ``MANY_PARTITIONS``.
        requests: How many it keeps in flight.
        batch_bytes: The size of its largest batch.
    """

    client: str
    host: str
    topic: str
    cause: str
    requests: int
    batch_bytes: int


def held_producer(client: str, host: str, samples: Sequence[Sample]) -> HeldProducer | None:
    """Return what holds a producer back, or None if its last ``SAMPLES`` samples show nothing."""
    requests = max((sample.requests for sample in samples), default=0)
    full = [sample for sample in samples if sample.requests == requests and sample.batches]
    if len(samples) < SAMPLES or len(full) < MOSTLY * len(samples) or requests > WINDOW:
        return None
    batches = [batch for sample in full for batch in sample.batches]
    largest = max(batches, key=lambda batch: batch.size_bytes)
    if sum(_is_full(batch, largest, requests) for batch in batches) >= MOSTLY * len(batches):
        is_small = largest.size_bytes < LARGE_BYTES
        cause = SMALL_BATCHES if is_small else FEW_REQUESTS if requests < WINDOW else ""
    else:
        cause = MANY_PARTITIONS if requests == WINDOW and _partitions_take_turns(full) else ""
    if not cause:
        return None
    return HeldProducer(
        client=client, host=host, topic=largest.topic, cause=cause, requests=requests,
        batch_bytes=largest.size_bytes,
    )  # fmt: skip


def _is_full(batch: Batch, largest: Batch, requests: int) -> bool:
    """Return whether one more record would not have fitted into a batch."""
    size = batch.size_bytes
    if size < 0.9 * largest.size_bytes:
        return False
    if batch.records <= 1:
        # With fewer requests, the application may be waiting for each message.
        return requests == WINDOW and 2 * size > BATCH_LIMITS[0]
    record_bytes = size / batch.records
    return any(0.98 * limit - record_bytes <= size <= 1.02 * limit for limit in BATCH_LIMITS)


def _partitions_take_turns(samples: Sequence[Sample]) -> bool:
    """Return whether each request has one partition, and there are far more of those than requests."""
    if any(len(sample.batches) > sample.requests for sample in samples):
        return False
    named = [{(batch.topic, batch.partition) for batch in sample.batches} for sample in samples]
    is_spread = sum(len(partitions) == WINDOW for partitions in named) >= MOSTLY * len(named)
    return is_spread and len(set().union(*named)) > 2 * WINDOW
