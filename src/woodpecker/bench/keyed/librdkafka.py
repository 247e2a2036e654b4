"""The keyed load with librdkafka, as a process of its own. ``clients.py`` describes its input and output."""

from __future__ import annotations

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


class _Load:
    """A producer and a group's only member, both with the client's default settings."""

    def __init__(self, address: str, topic: str, size_bytes: int, drain_s: float) -> None:
        library = client_library("confluent_kafka", "confluent-kafka")
        common = {"bootstrap.servers": address, "log_level": 0}
        self._producer = library.Producer(common)
        self._consumer = library.Consumer(
            common | {"group.id": topic, "auto.offset.reset": "earliest"}
        )
        self._topic = topic
        self._padding = os.urandom(max(0, size_bytes - STAMP.size))
        self._drain_s = drain_s
        self._slice = self._key = 0
        self._received: list[tuple[float, float]] = []
        self._acknowledged: list[float] = []
        self.is_assigned = threading.Event()

    def consume(self) -> None:
        """Note when each message of the present slice arrives, until the process ends."""
        self._consumer.subscribe([self._topic], on_assign=lambda *_: self.is_assigned.set())
        while True:
            message = self._consumer.poll(POLL_S)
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
                time.sleep(early)
            self._key += 1
            value = STAMP.pack(self._slice, time.monotonic()) + self._padding
            self._producer.produce(self._topic, value, b"%d" % self._key, on_delivery=self._note)
            self._producer.poll(0)
        until = time.monotonic() + self._drain_s
        self._producer.flush(self._drain_s)
        while len(self._received) < count and time.monotonic() < until:
            time.sleep(CHECK_S)
        received = [latency for _, latency in sorted(self._received)]
        return {"received": received, "acknowledged": self._acknowledged}

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self._acknowledged.append(message.latency())


def main(address: str, topic: str, size_bytes: str, drain_s: str) -> None:
    """Serve the commands on standard input."""
    load = _Load(address, topic, int(size_bytes), float(drain_s))
    threading.Thread(target=load.consume, daemon=True).start()
    load.is_assigned.wait()
    print("ready", flush=True)
    for line in sys.stdin:
        rate, count = line.split()
        print(json.dumps(load.produce(float(rate), int(count))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
