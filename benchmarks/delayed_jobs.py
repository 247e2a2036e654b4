"""Measures what jobs that wait for tomorrow cost a queue: ``python -m benchmarks.delayed_jobs``.

Every job has a time of its own, which is the worst case. The server and the client share one
process and a temporary directory. The server is restarted once, and must still hold every job.
"""

import argparse
import asyncio
import random
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import patch

import woodpecker as wp
from woodpecker.streaming import Channel, SharedSubscription, Standalone
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core.queues.delays import as_property
from woodpecker.streaming.node.queues.queue import Queue

DAY_MS, BATCH, SAMPLES = 86_400_000, 5_000, 200


@asynccontextmanager
async def _serving(
    folder: str, *, is_new: bool
) -> AsyncIterator[tuple[Channel, SharedSubscription]]:
    async with (
        wp.connect(folder) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        channel = await (client.create_channel if is_new else client.open_channel)("jobs")
        async with channel.subscribe("w", shared=True) as jobs:
            yield channel, jobs


async def _latency_ms(channel: Channel, jobs: SharedSubscription, samples: int = SAMPLES) -> float:
    """Return the median time from sending a job to its delivery."""
    times = []
    async with channel.producer() as producer:
        for _ in range(samples):
            started = time.perf_counter()
            await producer.send(b"now")
            message = await anext(jobs)
            times.append(time.perf_counter() - started)
            if message.payload != b"now":
                sys.exit("a job was delivered early")
            await jobs.ack(message)
    return statistics.median(times) * 1000


async def _fill(channel: Channel, count: int) -> None:
    draw = random.Random(1)
    async with channel.producer() as producer:
        for first in range(0, count, BATCH):
            delays = [DAY_MS + draw.randrange(DAY_MS) for _ in range(min(BATCH, count - first))]
            await producer.send_many(
                wp.Message(b"later", properties=[as_property(delay_ms)]) for delay_ms in delays
            )


def _report_costs(queue: Queue) -> None:
    fold = queue._leader.sequencer.fold
    pages = {
        id(page): page
        for page in (*queue.state.delayed.pages, *fold.queues[queue.vcid, "w"].delayed)
    }
    size_bytes = sum(
        sys.getsizeof(field)
        for page in pages.values()
        for field in (page, page.first, page.end, page.due_ms, page.columns)
    )
    started = time.process_time()
    data = encode_checkpoint(fold)
    encoded = time.process_time()
    decode_checkpoint(data)
    print(f"the timetables of the queue and the fold take {size_bytes / 1e6:.1f} MB")
    print(
        f"a checkpoint has {len(data) / 1e6:.1f} MB, and takes {(encoded - started) * 1000:.0f} ms "
        f"to encode and {(time.process_time() - encoded) * 1000:.0f} ms to decode"
    )


async def _measure(folder: str, count: int) -> None:
    with patch.object(Queue, "attach", autospec=True, side_effect=Queue.attach) as attach:
        async with _serving(folder, is_new=True) as (channel, jobs):
            print(f"a new job takes {await _latency_ms(channel, jobs):.2f} ms in an empty queue")
            await _fill(channel, count)
            # This job comes only when the queue has read all earlier ones.
            await _latency_ms(channel, jobs, 1)
            await jobs.flush()
            print(f"a new job takes {await _latency_ms(channel, jobs):.2f} ms beside them")
            _report_costs(attach.call_args.args[0])
    async with _serving(folder, is_new=False) as (channel, jobs):
        first_ms, later_ms = await _latency_ms(channel, jobs, 1), await _latency_ms(channel, jobs)
        print(
            f"after a restart, the first takes {first_ms:.0f} ms, and later ones {later_ms:.2f} ms"
        )
        if (delayed := (await channel.describe_queue("w")).delayed) != count:
            sys.exit(f"only {delayed:,} jobs still wait")


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(_measure(folder, parser.parse_args().jobs))


if __name__ == "__main__":
    main()
