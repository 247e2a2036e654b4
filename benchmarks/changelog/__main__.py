"""Writes a changelog to a real server with default settings, and watches its archive.

It fails unless the producers keep their rate, the size levels off, and every key ends with its
newest value. The clients share the rate, and each has its own keys.
"""

import argparse
import asyncio
import random
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.processes import COMMAND, running

from woodpecker.app.streaming import connect
from woodpecker.base.host.ports import HOST, free_port
from woodpecker.bench.processes import end_with_parent
from woodpecker.errors import Overloaded
from woodpecker.streaming.settings import DEFAULTS

TOPIC, PARTITIONS = "changes", 8
CLIENTS = ("kafka", "gzip", "snappy", "lz4", "zstd", "native")
RECORD_BYTES = 210  # with its key, as it is stored
STEP_S, SAMPLE_S, WAIT_S = 0.1, 10, 120
INTERVAL_S = DEFAULTS.archive_interval_ms // 1000
# They hardly compress, so that one limit on the size suits all clients.
BODIES = [random.Random(number).randbytes(184) for number in range(4096)]


def value_of(number):
    return number.to_bytes(8) + BODIES[number % len(BODIES)]


class Changes:
    """Makes the records, and remembers the number of each key's newest."""

    def __init__(self, options):
        self.options, self.sent, self.newest = options, 0, {}

    async def steps(self, client):
        options, clients = self.options, len(self.options.clients)
        keys = [b"%08d" % key for key in range(client, options.keys, clients)]
        rng, began, own, rate = random.Random(client), time.monotonic(), 0, options.rate // clients
        while (passed_s := time.monotonic() - began) < options.seconds:
            count = min(int(passed_s * rate) - own, rate)
            chosen, numbers = rng.choices(keys, k=count), range(own, own + count)
            self.newest.update(zip(chosen, numbers, strict=True))
            self.sent, own = self.sent + count, own + count
            yield zip(chosen, map(value_of, numbers), strict=True)
            await asyncio.sleep(STEP_S)


async def write_kafka(config, codec, steps):
    errors = []
    own = {
        "compression.type": "none" if codec == "kafka" else codec,
        "enable.idempotence": True,
        "linger.ms": 50,
        "delivery.report.only.error": True,
        "on_delivery": lambda error, _: errors.append(error),
        "queue.buffering.max.messages": 1_000_000,
    }
    producer = Producer(config | own)
    async for records in steps:
        for key, value in records:
            producer.produce(TOPIC, value, key)
        producer.poll(0)
        while len(producer) > 50_000:
            await asyncio.to_thread(producer.poll, STEP_S)
    assert not await asyncio.to_thread(producer.flush, WAIT_S)
    assert not errors, errors[0]


async def write_natively(address, steps):
    async with connect(address) as service:
        channel = await service.open_channel(TOPIC)
        async with channel.producer() as producer:
            async for records in steps:
                for key, value in records:
                    try:
                        producer.submit(value, key=key)
                    except Overloaded:
                        await producer.send(value, key=key)


def megabytes(http, *names):
    with urllib.request.urlopen(f"http://{http}/metrics", timeout=WAIT_S) as response:
        text = response.read().decode()
    patterns = [rf"(?m)^woodpecker_stream_archive_{name}(?:{{.*}})? (\S+)" for name in names]
    return [sum(map(float, re.findall(pattern, text))) / 1e6 for pattern in patterns]


async def watch(http, changes):
    """Returns the megabytes that were kept at each sample, whether archived or not."""
    sizes, began = [], time.monotonic()
    names = "bytes", "dead_bytes", "backlog_bytes", "compaction_backlog_bytes"
    print("seconds   sent MB   archive      dead  uncopied      debt")
    for second in range(SAMPLE_S, changes.options.seconds + 1, SAMPLE_S):
        await asyncio.sleep(began + second - time.monotonic())
        stored, dead, uncopied, debt = await asyncio.to_thread(megabytes, http, *names)
        row = changes.sent * RECORD_BYTES / 1e6, stored, dead, uncopied, debt
        print(f"{second:7}" + "".join(f"{one:10.0f}" for one in row), flush=True)
        sizes.append(stored - dead + uncopied)
    return sizes


async def load(changes, config, native, http):
    writers = [
        write_natively(native, changes.steps(number))
        if client == "native"
        else write_kafka(config, client, changes.steps(number))
        for number, client in enumerate(changes.options.clients)
    ]
    sizes, *_ = await asyncio.gather(watch(http, changes), *writers)
    return sizes


def print_cpu(pid, seconds):
    """Shows whether the server was slow, or the machine was busy with something else."""
    path = Path(f"/proc/{pid}/schedstat")
    if path.exists():
        ran, waited, _ = (int(word) / 1e9 / seconds for word in path.read_text().split())
        print(f"the server ran for {ran:.0%} of the time, and waited for a core for {waited:.0%}")


def read_table(config):
    consumer = Consumer(config | {"group.id": "check", "enable.partition.eof": True})
    consumer.assign([TopicPartition(TOPIC, one, OFFSET_BEGINNING) for one in range(PARTITIONS)])
    table, ended, deadline = {}, set(), time.monotonic() + WAIT_S
    while len(ended) < PARTITIONS:
        assert time.monotonic() < deadline, "the consumer did not reach the end"
        for record in consumer.consume(10_000, STEP_S):
            if error := record.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                ended.add(record.partition())
            else:
                table[record.key()] = record.value()
    consumer.close()
    return table


def judge(changes, sizes, table):
    options, samples = changes.options, 2 * INTERVAL_S // SAMPLE_S
    interval_mb = INTERVAL_S * options.rate * RECORD_BYTES / 1e6
    # The dirty ratio allows twice the newest values. A record is archived after an interval, and
    # waits for up to another until a compaction begins, which may take a third.
    most_mb = 2 * options.keys * RECORD_BYTES / 1e6 + 3 * interval_mb
    earlier_mb, last_mb = max(sizes[:-samples]), max(sizes[-samples:])
    rate = changes.sent / options.seconds
    expected = {key: value_of(number) for key, number in changes.newest.items()}
    return {
        f"{rate:,.0f} records a second": rate >= 0.97 * options.rate,
        f"a last peak of {last_mb:.0f} MB, of {most_mb:.0f} allowed": 0 < last_mb <= most_mb,
        f"level with the earlier {earlier_mb:.0f} MB": last_mb <= earlier_mb + interval_mb / 4,
        f"the newest values of {len(expected):,} keys": table == expected,
    }


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.changelog", description=__doc__)
    parser.add_argument("--rate", type=int, default=20_000, help="records a second")
    parser.add_argument("--seconds", type=int, default=330)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument(
        "--clients", nargs="+", choices=CLIENTS, default=["kafka", "zstd", "native"]
    )
    changes = Changes(parser.parse_args())
    if changes.options.seconds < 5 * INTERVAL_S:
        parser.error(f"it takes at least {5 * INTERVAL_S} seconds to see the size level off")
    port, kafka, http = free_port(), f"{HOST}:{free_port()}", f"{HOST}:{free_port()}"
    config = {"bootstrap.servers": kafka, "log_level": 0, "reconnect.backoff.max.ms": 500}
    with TemporaryDirectory() as folder:
        argv = [*COMMAND, "up", "--store", Path(folder, "store"), "--port", str(port)]
        argv += ["--kafka", kafka, "--http", http]
        with running(argv, stdout=subprocess.DEVNULL, preexec_fn=end_with_parent) as server:
            admin = AdminClient(config)
            topic = NewTopic(TOPIC, PARTITIONS, 1, config={"cleanup.policy": "compact"})
            admin.create_topics([topic], request_timeout=WAIT_S)[TOPIC].result()
            sizes = asyncio.run(load(changes, config, f"{HOST}:{port}", http))
            print_cpu(server.pid, changes.options.seconds)
            checks = judge(changes, sizes, read_table(config))
    for text, holds in checks.items():
        print("ok    " if holds else "FAILED", text)
    return int(not all(checks.values()))


if __name__ == "__main__":
    sys.exit(main())
