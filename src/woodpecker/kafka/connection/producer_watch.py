"""Samples the requests in flight, to find the producers that their own settings hold back.

It looks at each connection once a second, so a request pays nothing for it.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice

from woodpecker.kafka.connection.connection import KafkaConnection
from woodpecker.kafka.connection.produce_calls import ProduceCall
from woodpecker.streaming.codec.kafka_records import read_head
from woodpecker.streaming.core.cluster.held_producers import (
    SAMPLES,
    WINDOW,
    Batch,
    HeldProducer,
    Sample,
    held_producer,
)

SAMPLE_MS = 1_000
# These bound the memory and the work of one round, and the size of a member's report.
WATCHED_MAX_COUNT, BATCHES_MAX_COUNT, NAMED_MAX_COUNT, CLIENT_MAX_LENGTH = 64, 16, 5, 100


class ProducerWatch:
    """Keeps the latest samples of the connections that are nearly always producing."""

    def __init__(self) -> None:
        self._samples: dict[int, deque[Sample]] = {}  # by the number of the connection
        self._newest = -1  # the connection that began to be watched last

    def look(self, connections: Iterable[KafkaConnection]) -> list[HeldProducer]:
        """Take one more sample of each connection, and return a few that are held back.

        The connections must come in the order of their numbers.
        """
        before, self._samples = self._samples, {}
        room = WATCHED_MAX_COUNT - len(before)
        found: dict[tuple[str, str], HeldProducer] = {}
        for connection in connections:
            session = connection.session
            samples = before.get(session.number)
            if samples is None and (room <= 0 or session.number <= self._newest):
                continue
            calls = connection.produce_calls(WINDOW + 1)
            if not (calls or samples) or any(call.throttle_ms for call in calls):
                continue
            if samples is None:
                samples, room, self._newest = deque(maxlen=SAMPLES), room - 1, session.number
            samples.append(_sample_of(calls))
            held = held_producer(session.client[:CLIENT_MAX_LENGTH], session.host, samples)
            if held is not None:
                found.setdefault((held.client, held.host), held)
            # A connection that shows nothing makes room for the next one in line.
            if held is not None or len(samples) < SAMPLES:
                self._samples[session.number] = samples
        if room > 0:
            self._newest = -1
        return list(islice(found.values(), NAMED_MAX_COUNT))


def _sample_of(calls: Sequence[ProduceCall]) -> Sample:
    # A refused batch can have any name and content.
    batches = (
        Batch(*name, len(data), read_head(data).count)
        for call in calls
        for name, data, outcome in zip(
            call.envelope.names, call.batches, call.outcomes or (), strict=False
        )
        if outcome.error is None
    )
    return Sample(len(calls), [*islice(batches, BATCHES_MAX_COUNT)])
