"""The memory and speed of a server that archives and compacts one partition with many keys.

The messages are written by a server whose archive rests. Each measurement starts a new server on a
copy of that store, so that no memory of producers is counted.
"""

import asyncio
import os
import shutil
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import cpu_seconds_of, now, peak_rss_mb, rss_mb
from woodpecker.bench.append import Say
from woodpecker.bench.archive_rounds import RESTING, server_settings
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.errors import Unavailable
from woodpecker.streaming.settings import DEFAULTS

TARGET_MIB = 256
MOST_KEYS, KEYS_A_SECOND = 1_000_000, 1_250_000  # shorter slices than the default use fewer keys
VALUE_BYTES = 100
WORKING = "archive_interval_ms=3000,archive_min_age_ms=0"
# The rest is compacted at once after the key map has overflowed.
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
PATIENCE_S, LOOK_S = 300, 0.5
MIB_PER_MB = 1e6 / (1 << 20)


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Compact with a key map that fits and one that overflows. Raises: NotHere: no librdkafka."""
    keys = min(MOST_KEYS, max(100, round(KEYS_A_SECOND * plan.seconds)))
    found = []
    with TemporaryDirectory(dir=base) as directory:
        filled, copy = Path(directory, "filled"), Path(directory, "copy")
        await asyncio.to_thread(filled.mkdir)
        say("writing")
        with server_settings(RESTING):
            async with woodpecker_server(filled) as (address, pid):
                topic = await asyncio.to_thread(make_topic, address, COMPACTED)
                idle_mb = rss_mb(pid)
                await asyncio.to_thread(_fill, address, topic, keys)
        for what, max_keys in (
            (f"archiving and compacting {keys:,} keys", DEFAULTS.compaction_max_keys),
            ("the same with a key map for half of them", keys // 2 + 1),
        ):
            say(what)
            await asyncio.to_thread(shutil.copytree, filled, copy)
            with server_settings(f"{WORKING},compaction_max_keys={max_keys}"):
                found += await _compact(copy, topic, keys, what, idle_mb)
            await asyncio.to_thread(shutil.rmtree, copy)
    return found


async def _compact(store: Path, topic: str, keys: int, what: str, idle_mb: float) -> list[Found]:
    async with woodpecker_server(store) as (address, pid):
        begun, cpu_before = now(), cpu_seconds_of(pid)
        await asyncio.to_thread(_await_compaction, address, topic, 2 * keys)
        seconds, cpu_s = now() - begun, cpu_seconds_of(pid) - cpu_before
        peak_mb = peak_rss_mb(pid)
    return [
        Found(
            goal=Goal(f"{what}, peak memory above the idle service", TARGET_MIB, " MiB"),
            value=(peak_mb - idle_mb) * MIB_PER_MB,
            limit=f"idle: {idle_mb * MIB_PER_MB:.0f} MiB",
        ),
        Found(
            goal=Goal(f"{what}, records", None, "/s"),
            value=2 * keys / seconds,
            ours=f"{cpu_s / seconds:.2f} cores",
        ),
    ]


def _fill(address: str, topic: str, keys: int) -> None:
    """Write each key twice, and then one more key twice, which shows when compaction has ended."""
    library, errors = client_library("confluent_kafka", "confluent-kafka"), list[object]()
    options = {"bootstrap.servers": address, "log_level": 0, "enable.idempotence": True}
    options |= {"delivery.report.only.error": True, "on_delivery": lambda e, _: errors.append(e)}
    producer = library.Producer(options)
    # Values that repeat would let the archive's blocks be compressed to almost nothing.
    noise = os.urandom(1 << 20)
    for number in range(2 * keys + 2):
        key = b"key-%d" % (number % keys) if number < 2 * keys else b"last"
        at = number * VALUE_BYTES % (len(noise) - VALUE_BYTES)
        while True:
            try:
                producer.produce(topic, noise[at : at + VALUE_BYTES], key)
                break
            except BufferError:
                producer.poll(0.005)
    if producer.flush(PATIENCE_S) or errors:
        raise Unavailable(f"not all messages were acknowledged: {errors[:1] or 'timed out'}")


def _await_compaction(address: str, topic: str, offset: int) -> None:
    """Wait until the message at ``offset`` is gone. Raises: Unavailable."""
    library = client_library("confluent_kafka", "confluent-kafka")
    options = {"bootstrap.servers": address, "log_level": 0, "group.id": "bench"}
    consumer = library.Consumer(options | {"enable.auto.commit": False, "fetch.wait.max.ms": 100})
    try:
        until = now() + PATIENCE_S
        while now() < until:
            consumer.assign([library.TopicPartition(topic, 0, offset)])
            message = consumer.poll(10 * LOOK_S)
            if message is not None and not message.error() and message.offset() > offset:
                return
            consumer.unassign()
            time.sleep(LOOK_S)
    finally:
        consumer.close()
    raise Unavailable(f"the topic was not compacted within {PATIENCE_S} s")
