"""A server with default settings on a real file system of its own, and Kafka clients that load it."""

import json
import os
import random
import shutil
import subprocess
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from tests.integration.released_kit import released_env
from tests.processes import COMMAND, clean_env, spawn

from woodpecker.base.host.ports import free_port

MB = 1_000_000
NOISE = random.Random(1).randbytes(4 << 20)
RECORD_BYTES = 50_000


@contextmanager
def loop_disk(directory, size_mb):
    """Yield the mount point of a new ext4 file system. The kernel frees its device afterwards."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to mount a loop device: run the tests as root")
    image, path = directory / f"image-{size_mb}", directory / f"disk-{size_mb}"
    path.mkdir()
    mkfs = ["mkfs.ext4", "-q", "-m0", image, f"{size_mb * MB // 1024}k"]
    subprocess.run(mkfs, check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)
        image.unlink()


def free_mb(disk):
    return shutil.disk_usage(disk).free // MB


def take_the_last_byte(disk):
    with (disk / "of-others").open("ab", buffering=0) as file:
        if size_bytes := max(shutil.disk_usage(disk).free - MB, 0):
            with suppress(OSError):
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size_bytes)
        with suppress(OSError):
            while True:
                file.write(bytes(1024))


def body(number):
    at = number * 7919 % (len(NOISE) - RECORD_BYTES)
    return b"%012d" % number + NOISE[at : at + RECORD_BYTES - 12]


class Server:
    """``woodpecker up`` on a disk. ``release`` names the commit of another version."""

    def __init__(self, disk, *flags, release=None):
        self.disk, self.output = disk, disk.parent / f"{disk.name}.log"
        self._store = ["--store", str(disk / "store")]
        kafka = f"127.0.0.1:{free_port()}"
        ports = ["--port", str(free_port()), "--kafka", kafka, "--http", f"127.0.0.1:{free_port()}"]
        self._argv = [*COMMAND, "up", *self._store, *ports, *flags]
        self.client = {"bootstrap.servers": kafka, "log_level": 0, "reconnect.backoff.max.ms": 500}
        self._admin = AdminClient(self.client)
        self.start(release)

    def start(self, release=None):
        env = released_env(release) if release else clean_env()
        self._process = spawn(self._argv, env=env, stdout=self.output, stderr=self.output)

    def kill(self):
        self._process.kill()
        self._process.wait()

    close = kill

    def status(self):
        done = subprocess.run(
            [*COMMAND, "--output", "json", "status", *self._store],
            env=clean_env(),
            capture_output=True,
            check=True,
        )
        return json.loads(done.stdout)

    def create(self, name, partitions, config=None):
        topic = NewTopic(name, partitions, 1, config=config or {})
        self._repeat(lambda: self._admin.create_topics([topic]), KafkaError.TOPIC_ALREADY_EXISTS)

    def delete(self, name):
        self._repeat(lambda: self._admin.delete_topics([name]), KafkaError.UNKNOWN_TOPIC_OR_PART)

    def alter(self, name, key, value):
        entry = ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", name, incremental_configs=[entry])
        self._repeat(lambda: self._admin.incremental_alter_configs([resource]))

    def _repeat(self, request, done_code=None):
        for _ in range(10):
            (future,) = request().values()
            if not (error := future.exception()) or error.args[0].code() == done_code:
                return
            time.sleep(1)
        raise error

    def starts(self, topic, partitions):
        """Return the first offset of each partition."""
        with closing(Consumer(self.client | {"group.id": "none"})) as reader:
            asked = (TopicPartition(topic, one) for one in range(partitions))
            return [reader.get_watermark_offsets(one, timeout=30)[0] for one in asked]

    def read(self, topic, partitions):
        """Yield every record."""
        config = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
        config |= {"auto.offset.reset": "earliest", "fetch.queue.backoff.ms": 20}
        with closing(Consumer(self.client | config)) as reader:
            reader.assign([TopicPartition(topic, one, -2) for one in range(partitions)])
            left = set(range(partitions))
            while left:
                for one in reader.consume(200, 0.1):
                    if not one.error():
                        yield one
                    elif one.error().code() == KafkaError._PARTITION_EOF:
                        left.discard(one.partition())


class Feed(threading.Thread):
    """Sends numbered records at a rate, and skips those for which its queue has no room.

    Attributes:
        acked: by partition and offset, the number of each acknowledged record.
        waits: for each record, when it was acknowledged and how long it had waited.
    """

    def __init__(self, server, topic, partitions, mb_s, keys=1 << 60):
        super().__init__(daemon=True)
        self.acked, self.waits, self.errors = {}, [], Counter()
        self.last_s = time.monotonic()
        self._server, self._topic, self._partitions = server, topic, partitions
        self._mb_s, self._keys, self._is_stopped = mb_s, keys, False
        config = {"enable.idempotence": True, "linger.ms": 50, "message.timeout.ms": 600_000}
        self._writer = Producer(server.client | config)
        self.start()

    @property
    def mb(self):
        return len(self.acked) * RECORD_BYTES // MB

    def run(self):
        before_s, due, number, writer = time.monotonic(), 0.0, 0, self._writer
        while not self._is_stopped:
            now_s = time.monotonic()
            due = due % 1 + min(now_s - before_s, 1) * self._mb_s * MB / RECORD_BYTES
            before_s = now_s
            for _ in range(int(min(due, 40 * MB // RECORD_BYTES - len(writer)))):
                key, partition = b"%d" % (number % self._keys), number % self._partitions
                writer.produce(self._topic, body(number), key, partition, self._delivered)
                number += 1
            writer.poll(0)
            time.sleep(0.01)

    def _delivered(self, error, message):
        if error:
            self.errors[error.name()] += 1
        else:
            self.last_s = time.monotonic()
            self.acked[message.partition(), message.offset()] = int(message.value()[:12])
            self.waits.append((self.last_s, message.latency()))

    def close(self):
        self._is_stopped = True
        self.join()
        self._writer.purge()

    def check(self):
        """Check that no record is missing or changed from each partition's start on. Return their MB."""
        found = set()
        for one in self._server.read(self._topic, self._partitions):
            if (number := self.acked.get(place := (one.partition(), one.offset()))) is not None:
                assert one.value() == body(number), place
            found.add(place)
        # Retention may overtake the reader, so only the starts after the read count.
        starts = self._server.starts(self._topic, self._partitions)
        assert [one for one in self.acked if one[1] >= starts[one[0]] and one not in found] == []
        return sum(offset >= starts[partition] for partition, offset in found) * RECORD_BYTES // MB


def wait_until(condition, what):
    """Return how many seconds it took. The limit is far above what any test expects."""
    began_s = time.monotonic()
    while not condition():
        assert time.monotonic() < began_s + 300, f"gave up waiting until {what}"
        time.sleep(0.2)
    return time.monotonic() - began_s


def until_stalled(feeds):
    wait_until(lambda: time.monotonic() > max(one.last_s for one in feeds) + 10, "writes stop")


def until_written(feed, more_mb):
    """Wait until a feed has written this much more, and fail if it stops on the way."""
    goal_mb = feed.mb + more_mb
    while (before_mb := feed.mb) < goal_mb:
        wait_until(lambda: feed.mb > before_mb, "the next write")


def report(text):
    """Print a figure, which ``pytest -s`` shows. No test asserts a time."""
    print(f"\n{text} (load average {os.getloadavg()[0]:.1f})")  # noqa: T201
