"""Prints how long an extreme Kafka batch or native request holds up another topic.

A Kafka batch is tried with each kind of reader, on the service's own event loop, which is the worst
case. A figure is the most CPU time that the service's process spends while one message to the other
topic waits. The command fails if a figure is above half a second.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import struct
import sys
import time
from contextlib import suppress

from benchmarks.odd_batches import batches, native
from benchmarks.odd_batches.batches import LZ4, SNAPPY, batch_of, record, sealed
from benchmarks.odd_batches.readers import READERS, finish, load_arrow, plant
from tests.unit.kafka.service_kit import batch, service_on

from woodpecker.app import client
from woodpecker.streaming.codec.kafka_records import HEADERS_MAX_COUNT
from woodpecker.testing import virtual

LIMIT_S = 0.5
LARGEST_BYTES = 63 << 20


def in_tiny_blocks(count):
    plain = record(0, value=bytes(count))
    blocks = b"".join(struct.pack(">iBBB", 3, 1, 0, byte) for byte in plain)
    return sealed(batches.compressed(SNAPPY, b"") + blocks, 1, attributes=SNAPPY, newest_ms=2_000)


SHAPES = {
    "dense": batches.dense,
    "gaps": lambda count: batches.dense(count, step=2),
    "headers": lambda count: batches.with_many_headers(
        count // HEADERS_MAX_COUNT + 1, HEADERS_MAX_COUNT
    ),
    "one-record": lambda _: batch_of([record(0, value=bytes(LARGEST_BYTES))], LZ4, newest_ms=2_000),
    "tiny-blocks": lambda count: in_tiny_blocks(min(count, 2_000_000)),
    "false-count": lambda _: batch_of([record(0)], count=2**31 - 1, newest_ms=2_000),
}


async def report(service, title, work, seconds):
    """Print the longest wait of a bystander during some work, and return whether it is short."""
    bystander, task, longest_s = service.connect(), asyncio.ensure_future(work), 0.0
    until, before = time.monotonic() + seconds, time.process_time()
    while not task.done() and time.monotonic() < until:
        assert not (await bystander.produce("other", batch(b"x"))).error_code
        now = time.process_time()
        longest_s, before = max(longest_s, now - before), now
    note = "" if task.done() else f"  (stopped after {seconds:g} s)"
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
    return judge(title, longest_s, note)


def judge(title, longest_s, note):
    verdict = "ok" if longest_s <= LIMIT_S else "TOO LONG"
    print(f"{verdict:<9}{title:<40}{longest_s * 1000:>6.0f} ms{note}", flush=True)
    return longest_s <= LIMIT_S


async def measure(shape, data, reader, seconds):
    async with client.connect("memory://", background=False) as store, service_on(store) as service:
        producer = service.connect()
        for topic in ("t", "other"):
            await producer.create(topic)
        if reader == "Produce":
            work = producer.produce("t", data)
        else:
            await plant(service, data)
            await finish(service)
            work = READERS[reader](service)
        return await report(service, f"{shape}, {reader}", work, seconds)


def main():
    readers = ["Produce", *READERS]
    parser = argparse.ArgumentParser(prog="python -m benchmarks.odd_batches", description=__doc__)
    parser.add_argument("--shape", action="append", choices=SHAPES, help="try only this batch")
    parser.add_argument("--reader", action="append", choices=readers, help="try only this reader")
    parser.add_argument(
        "--native", nargs="*", choices=native.CASES, help="try only native requests"
    )
    parser.add_argument("--records", type=int, default=300_000, help="at most 5,000,000")
    parser.add_argument("--seconds", type=float, default=3, help="stop each reader after this time")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    virtual.run(load_arrow())
    results = []
    is_kafka_chosen, is_native_chosen = options.shape or options.reader, options.native is not None
    if is_native_chosen or not is_kafka_chosen:
        for name in options.native or native.CASES:
            longest_s, peak_mib = asyncio.run(native.measure(name))
            results.append(judge(f"native, {name}", longest_s, f"  {peak_mib:>5} MiB"))
    shapes = SHAPES if is_kafka_chosen or not is_native_chosen else ()
    for shape in options.shape or shapes:
        data = SHAPES[shape](options.records)
        results += [
            asyncio.run(measure(shape, data, reader, options.seconds))
            for reader in options.reader or readers
        ]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
