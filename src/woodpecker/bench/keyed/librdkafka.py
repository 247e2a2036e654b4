"""The keyed load with librdkafka, as a process of its own. ``clients.py`` describes its input and output."""

import json
import os
import struct
import sys
import threading
import time
from typing import Any

from woodpecker.bench.peers.base import client_library

STAMP = struct.Struct("<qd")  # the number of the slice, and when the message was sent
POLL_S, CHECK_S = 0.1, 0.01
LEAST_SLEEP_S = 0.001  # waking up for each message would take the server's cores


class _Load:
    """Producers, and readers that each have a group of their own."""

    def __init__(
        self, address: str, topic: str, size_bytes: int, drain_s: float, *, producers: int,
        readers: int, producer_settings: dict[str, str],
    ) -> None:  # fmt: skip
        library = client_library("confluent_kafka", "confluent-kafka")
        common = {"bootstrap.servers": address, "log_level": 0}
        self._producers = [library.Producer(common | producer_settings) for _ in range(producers)]
        self._consumers = [
            library.Consumer(common | {"group.id": f"{topic}-{n}", "auto.offset.reset": "earliest"})
            for n in range(readers)
        ]
        self._topic = topic
        self._padding = os.urandom(max(0, size_bytes - STAMP.size))
        self._drain_s = drain_s
        self._slice = self._key = 0
        self._received: list[tuple[float, float]] = []
        self._acknowledged: list[float] = []

    def start(self) -> None:
        """Start the readers, and wait until each has its partitions."""
        for consumer in self._consumers:
            is_assigned = threading.Event()
            threading.Thread(
                target=self._consume, args=(consumer, is_assigned), daemon=True
            ).start()
            is_assigned.wait()

    def _consume(self, consumer: Any, is_assigned: threading.Event) -> None:  # noqa: ANN401  no types
        """Note when each message of the present slice arrives, until the process ends."""
        consumer.subscribe([self._topic], on_assign=lambda *_: is_assigned.set())
        while True:
            message = consumer.poll(POLL_S)
            if message is not None and not message.error():
                number, sent = STAMP.unpack_from(message.value())
                if number == self._slice:
                    self._received.append((sent, time.monotonic() - sent))

    def produce(self, rate: float, count: int) -> dict[str, list[float]]:
        """Send ``count`` messages at ``rate``, and wait until they have arrived."""
        self._slice += 1
        self._received, self._acknowledged = [], []
        begun = time.monotonic()
        for number in range(count):
            if (early := begun + number / rate - time.monotonic()) > 0:
                time.sleep(max(early, LEAST_SLEEP_S))
            self._key += 1
            value = STAMP.pack(self._slice, time.monotonic()) + self._padding
            producer = self._producers[number % len(self._producers)]
            producer.produce(self._topic, value, b"%d" % self._key, on_delivery=self._note)
            producer.poll(0)
        until = time.monotonic() + self._drain_s
        for producer in self._producers:
            producer.flush(max(0, until - time.monotonic()))
        while len(self._received) < count * len(self._consumers) and time.monotonic() < until:
            time.sleep(CHECK_S)
        received = [latency for _, latency in sorted(self._received)]
        return {"received": received, "acknowledged": self._acknowledged}

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self._acknowledged.append(message.latency())


def main(
    address: str, topic: str, size_bytes: str, drain_s: str, producers: str, readers: str,
    *settings: str,
) -> None:  # fmt: skip
    """Serve the commands on standard input. ``settings`` are the producers', as ``name=value``."""
    load = _Load(
        address, topic, int(size_bytes), float(drain_s), producers=int(producers),
        readers=int(readers), producer_settings=dict(one.split("=") for one in settings),
    )  # fmt: skip
    load.start()
    print("ready", flush=True)
    for line in sys.stdin:
        rate, count = line.split()
        print(json.dumps(load.produce(float(rate), int(count))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
