"""One tenant of a cluster, at each of its ports: works, measures how long that takes, and tries what is not his."""

import asyncio
import json
import statistics
import threading
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.errors import WoodpeckerError

PAUSE_S = 0.2  # between two tries of what is not his
KAFKA_S = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """Of all members."""

    grpc: list[str]
    kafka: str
    http: list[str]
    ca_file: str


class Tenant:
    """``name``: of his channels, up to the first dot. ``other``: whose channels he tries.

    Attributes:
        waits_ms: of his messages and questions, by port.
        sent_bytes: acknowledged. refused: how often he was, by port.
    """

    def __init__(self, ports: Ports, key: str, name: str, other: str, size: int) -> None:
        self.waits_ms: defaultdict[str, list[float]] = defaultdict(list)
        self.refused: defaultdict[str, int] = defaultdict(int)
        self.sent_bytes = 0
        self.acked: dict[str, list[bytes]] = {f"{name}.{each}": [] for each in ("x", "y", "z")}
        self.acked_in_kafka: list[bytes] = []
        self.unknown: set[bytes] = set()
        self._ports, self._key, self._name, self._other = ports, key, name, other
        self._size = size
        self._ended = threading.Event()
        self._tasks = [
            *(asyncio.ensure_future(self._write(channel)) for channel in self.acked),
            asyncio.ensure_future(self._pry()),
            asyncio.ensure_future(self._look()),
            asyncio.ensure_future(asyncio.to_thread(self._write_to_kafka)),
            asyncio.ensure_future(asyncio.to_thread(self._pry_in_kafka)),
        ]

    def _payload(self, channel: str, number: int) -> bytes:
        return f"{channel} {number} ".encode().ljust(self._size, b".")

    def _took(self, port: str, began_s: float) -> None:
        self.waits_ms[port].append((time.monotonic() - began_s) * 1000)

    # --- gRPC ---

    def _connect(self) -> Any:
        return connect(self._ports.grpc, key=self._key, tls_ca=self._ports.ca_file, timeout_s=60)

    async def _write(self, name: str) -> None:
        async with self._connect() as client:
            channel, number = await client.create_channel(name, exist_ok=True), 0
            while not self._ended.is_set():
                async with channel.producer(name) as producer:
                    while not self._ended.is_set():
                        number += 1
                        payload, began_s = self._payload(name, number), time.monotonic()
                        try:
                            await producer.send(payload)
                        except WoodpeckerError:
                            self.unknown.add(payload)
                            break
                        self._took("gRPC", began_s)
                        self.acked[name].append(payload)
                        self.sent_bytes += len(payload)

    async def _pry(self) -> None:
        other = f"{self._other}.x"
        async with self._connect() as client:
            while not self._ended.is_set():
                for attempt in (
                    client.open_channel(other),
                    client.delete_channel(other),
                    client.broadcast([other], b"", key="k"),
                ):
                    try:
                        await attempt
                    except wp.NotFound:
                        self.refused["gRPC"] += 1
                        continue
                    raise AssertionError("got at what is not his")
                assert all(n.startswith(f"{self._name}.") for n in await client.list_channels())
                await asyncio.sleep(PAUSE_S)

    # --- HTTP ---

    def _get(self, address: str, path: str) -> tuple[int, Any]:
        basic = "Basic " + b64encode(self._key.encode()).decode()
        asked = urllib.request.Request(
            f"http://{address}/api/v1{path}", headers={"Authorization": basic}
        )
        try:
            with urllib.request.urlopen(asked, timeout=15) as reply:
                return reply.status, json.loads(reply.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code, None
        except OSError:
            return 0, None  # this member is away

    async def _look(self) -> None:
        while not self._ended.is_set():
            for address in self._ports.http:
                began_s = time.monotonic()
                status, found = await asyncio.to_thread(self._get, address, "/channels")
                if status != 200:
                    continue
                self._took("HTTP", began_s)
                assert all(one["name"].startswith(f"{self._name}.") for one in found["channels"])
                path = f"/channels/{self._other}.x/messages"
                status, _ = await asyncio.to_thread(self._get, address, path)
                assert status != 200
                self.refused["HTTP"] += status == 404
            await asyncio.sleep(PAUSE_S)

    # --- Kafka ---

    def _options(self, **more: Any) -> dict[str, Any]:
        user, _, key = self._key.partition(":")
        return {
            "bootstrap.servers": self._ports.kafka,
            "security.protocol": "sasl_ssl",
            "ssl.ca.location": self._ports.ca_file,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": user,
            "sasl.password": key,
            "log_level": 0,
            **more,
        }

    def _write_to_kafka(self) -> None:
        topic, number = f"{self._name}.k", 0
        producer = Producer(self._options(**{"enable.idempotence": True}))
        while not self._ended.is_set():
            number += 1
            payload, began_s = self._payload(topic, number), time.monotonic()
            told: list[KafkaError | None] = []
            producer.produce(
                topic,
                payload,
                on_delivery=lambda error, _, told=told: told.append(error),
            )
            while not told:
                producer.poll(0.1)
            if told[0] is None:
                self._took("Kafka", began_s)
                self.acked_in_kafka.append(payload)
                self.sent_bytes += len(payload)
            else:
                self.unknown.add(payload)

    def _pry_in_kafka(self) -> None:
        admin = AdminClient(self._options())
        while not self._ended.wait(PAUSE_S):
            try:
                topics = admin.list_topics(timeout=KAFKA_S).topics
            except KafkaException:
                continue  # a member has just gone
            assert all(name.startswith(f"{self._name}.") for name in topics)
            for futures in (
                admin.delete_topics([f"{self._other}.k"]),
                admin.delete_consumer_groups([f"{self._other}.readers"]),
            ):
                for future in futures.values():
                    assert future.exception(KAFKA_S) is not None
                    self.refused["Kafka"] += 1

    # --- the end ---

    async def phase(self, what: str, seconds: float) -> None:
        """Go on for a while, and print how long things took."""
        self.waits_ms.clear()
        await asyncio.sleep(seconds)
        for task in self._tasks:
            if task.done():
                task.result()
        told = []
        for port, waits in sorted(self.waits_ms.items()):
            p99 = statistics.quantiles(waits, n=100)[98] if len(waits) > 1 else waits[0]
            told.append(f"{port} {len(waits)}: {statistics.median(waits):.0f} / {p99:.0f} ms")
        print(f"{what}: {', '.join(told)}")  # noqa: T201  its figures

    async def stop(self) -> None:
        """All that was acknowledged is there, once, in order; nothing else is."""
        self._ended.set()
        await asyncio.gather(*self._tasks)
        assert sorted(self.refused) == ["HTTP", "Kafka", "gRPC"]
        async with self._connect() as client:
            for name, acked in self.acked.items():
                found = []
                channel = await client.open_channel(name)
                async for batch in channel.consume_batches(end="tail"):
                    found += [message.payload for message in batch]
                assert [one for one in found if one not in self.unknown] == acked
        found = await asyncio.to_thread(self._all_in_kafka)
        assert [one for one in found if one not in self.unknown] == self.acked_in_kafka

    def _all_in_kafka(self) -> list[bytes]:
        settings = {"group.id": f"{self._name}.readers", "enable.partition.eof": True}
        consumer = Consumer(self._options(**settings))
        consumer.assign([TopicPartition(f"{self._name}.k", 0, 0)])
        # The partition may be moving to the restarted member. A consumer waits for its new leader,
        # whereas a query for the end offset fails at once.
        found: list[bytes] = []
        try:
            while True:
                message = consumer.poll(1)
                if message is None:
                    continue
                if message.error() is None:
                    found.append(message.value())
                    continue
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return found
        finally:
            consumer.close()
