"""Counts what a real server asks of its disk: the syncs of a job, and the bytes of a busy log."""

from __future__ import annotations

import asyncio
import os
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from woodpecker.app.streaming import connect
from woodpecker.base.host.machine import disk_bytes_of, now
from woodpecker.bench.processes import HOST, free_port
from woodpecker.bench.queues.crew import Crew, woodpecker_system
from woodpecker.streaming.client.messages import Message

JOBS, JOB_RATE, WORKERS = 400, 200, 2
BLOCKS = b"woodpecker_blocks_total"
# Times and sizes are a thirtieth of the defaults, so ten seconds stand for five minutes.
SHORTENED = (
    "WOODPECKER_TEST_SETTINGS=archive_interval_ms=2000,archive_min_age_ms=2000,"
    f"free_interval_ms=1000,tail_bytes={17 << 20},archive_object_bytes={4 << 20},"
    f"checkpoint_bytes={2 << 20},free_roll_bytes={1 << 20}"
)
SECONDS, BURST_RATE, BURST, MESSAGE_BYTES = 10, 100, 100, 1000
COMPACTED, KEYS = BURST // 5, 3_333


async def syncs_of_a_job(directory: Path) -> float:
    """Return the blocks for each single job, including its acknowledgement. Each has one sync."""
    http = f"{HOST}:{free_port()}"
    async with woodpecker_system(directory, http=http) as system, AsyncExitStack() as stack:
        crew = Crew(replace(system, kind="native:PlainQueue"), 1, directory, stack)
        await crew.start_producer()
        await crew.start_workers(range(WORKERS))
        before = await asyncio.to_thread(_blocks, http)
        await crew.paced(JOB_RATE, JOBS / JOB_RATE)
        return (await asyncio.to_thread(_blocks, http) - before) / JOBS


def _blocks(http: str) -> float:
    with build_opener(ProxyHandler({})).open(f"http://{http}/metrics", timeout=60) as response:
        return sum(float(line.split()[-1]) for line in response if line.startswith(BLOCKS))


async def bytes_of_a_byte(directory: Path) -> tuple[float, float]:
    """Return the bytes written and read for each byte of 10 MB/s, of which a fifth is compacted."""
    payload = os.urandom(MESSAGE_BYTES)
    async with woodpecker_system(directory, SHORTENED) as system, connect(system.address) as client:
        plain = await client.create_channel("plain")
        compacted = await client.create_channel("compacted", compact=True)
        async with plain.producer() as many, compacted.producer() as few:
            before, begun = disk_bytes_of(system.pid), now()
            for burst in range(SECONDS * BURST_RATE):
                await asyncio.sleep(begun + burst / BURST_RATE - now())
                keys = range(burst * COMPACTED, (burst + 1) * COMPACTED)
                await asyncio.gather(
                    many.send_many([payload] * (BURST - COMPACTED)),
                    few.send_many([Message(payload, key=b"%d" % (key % KEYS)) for key in keys]),
                )
        written, read = disk_bytes_of(system.pid)
    sent_bytes = SECONDS * BURST_RATE * BURST * MESSAGE_BYTES
    return (written - before[0]) / sent_bytes, (read - before[1]) / sent_bytes
