"""Measures a full and an incremental backup and two restores, beside a plain copy.

Each of them runs in a process of its own (``steps.py``), which reports its peak memory.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace

from woodpecker.app.client import connect
from woodpecker.base.host.machine import load_average
from woodpecker.bench.append import Say
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.processes import running
from woodpecker.bench.report import Report, Row, lines, to_json
from woodpecker.bench.stopping import run_benchmark
from woodpecker.bench.target import Target, make_target, open_target
from woodpecker.cli.dev.bench_run import say
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.log.client import Client
from woodpecker.streaming import standalone
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember

SIZE, AT_ONCE = 16_384, 64
LOGS = CHANNELS = 4
# One more channel has this share of the volume, and is restored alone.
SMALL, SMALL_SHARE = "small", 100
QUIET_S, SETTLE_S = 8, 600
# The same background work as by default, but without the minutes that it waits.
SETTINGS = replace(
    standalone.SETTINGS,
    session_ttl_ms=30_000,
    checkpoint_age_ms=1_000,
    archive_interval_ms=1_000,
    archive_min_age_ms=1_000,
    free_interval_ms=1_000,
    free_patience_ms=2_000,
)

Fill = Callable[[Client, int], Awaitable[None]]


async def run(target: Target, volume_bytes: int, say: Say) -> list[Row]:
    """Measure plain logs and channels, each at a tenth of the volume and at all of it."""
    rows = []
    for volume in (volume_bytes // 10, volume_bytes):
        for kind, fill in (("logs", _fill_logs), ("channels", _fill_channels)):
            name = f"{volume / 1e6:,.0f} MB in {kind}"
            say(f"{name}: writing")
            scratch = [make_target(target.url) for _ in range(4)]
            try:
                rows += await _measure(name, fill, volume, scratch, say)
            finally:
                for one in scratch:
                    await one.remove()
    return rows


async def _measure(
    name: str, fill: Fill, volume: int, scratch: list[Target], say: Say
) -> list[Row]:
    store, copy, place, restored = (one.url for one in scratch)
    async with connect(store) as client:
        await fill(client, volume)
    say(f"{name}: copying and backing up")
    plain = await _step("copy", store, copy)
    await scratch[1].remove()
    full = await _step("backup", store, place)
    async with connect(store) as client:
        await fill(client, max(volume // 100, SIZE * LOGS))
    later = await _step("backup", store, place)
    say(f"{name}: restoring")
    restore = await _step("restore", place, restored)
    if restore["entries"] != later["entries"]:
        raise Corrupt(f"{name}: the restore differs from the backup", where=place)
    shares = {
        "sent_percent": 100 * later["sent_bytes"] / full["sent_bytes"],
        "read_percent": 100 * later["read_bytes"] / full["sent_bytes"],
    }
    rows = [
        Row(
            name=f"full backup, {name}",
            figures=_speed(full),
            limit=_speed(plain),
            ratio=_speed(full)["mb_s"] / _speed(plain)["mb_s"],
        ),
        Row(
            name=f"after 1% more, {name}",
            figures={**shares, "took_s": later["seconds"], "peak_rss_mb": later["peak_rss_mb"]},
        ),
        Row(name=f"restore, {name}", figures=_speed(restore)),
    ]
    if fill is _fill_channels:
        part = await _step("channel", place, restored)
        figures = {
            "size_mb": part["bytes"] / 1e6,
            "read_percent": 100 * part["read_bytes"] / later["bytes"],
            "took_s": part["seconds"],
            "peak_rss_mb": part["peak_rss_mb"],
        }
        rows.append(Row(name=f"restore of one channel, {name}", figures=figures))
    return rows


def _speed(step: dict[str, float]) -> dict[str, float]:
    return {
        "size_mb": step["bytes"] / 1e6,
        "mb_s": step["bytes"] / 1e6 / step["seconds"],
        "peak_rss_mb": step["peak_rss_mb"],
    }


async def _step(step: str, source: str, target: str) -> dict[str, float]:
    argv = [sys.executable, "-m", "benchmarks.backup.steps", step]
    # Variables, because the URLs may contain keys.
    async with running(argv, env={"BENCH_SOURCE": source, "BENCH_TARGET": target}) as process:
        output, _ = await process.communicate()
    if process.returncode:
        raise Unavailable(f"the step {step!r} of the benchmark has failed")
    figures: dict[str, float] = json.loads(output)
    return figures


def _batches(volume_bytes: int) -> list[int]:
    count = volume_bytes // SIZE
    return [min(AT_ONCE, count - first) for first in range(0, count, AT_ONCE)]


async def _fill_logs(client: Client, volume_bytes: int) -> None:
    payloads = Payloads(SIZE)
    for number in range(LOGS):
        log = await client.create_log(f"log{number}", exist_ok=True)
        async with await log.open_writer() as writer:
            for count in _batches(volume_bytes // LOGS):
                await writer.append_many(payloads.take(count))
    await client.run_background()
    await _until_quiet(client)


async def _fill_channels(client: Client, volume_bytes: int) -> None:
    name, runtime, payloads = standalone.NAME, client.environment.runtime, Payloads(SIZE)
    network = MemoryNetwork(runtime)

    async def send(user: StreamingClient, number: int) -> None:
        channel = await user.create_channel(f"channel{number}", exist_ok=True)
        small = await user.create_channel(SMALL, partitions=CHANNELS, exist_ok=True)
        sent = 0
        async with channel.producer() as producer, small.partition(number).producer() as few:
            for count in _batches(volume_bytes // CHANNELS):
                await producer.send_many(payloads.take(count))
                # Its messages lie between the others', so they are spread over all objects.
                if (sent + count) // SMALL_SHARE > sent // SMALL_SHARE:
                    await few.send_many(payloads.take(1))
                sent += count

    async with SimulatedMember(client, network, name, SETTINGS):
        async with StreamingClient(network.dialer("client"), [name], runtime=runtime) as user:
            await asyncio.gather(*(send(user, number) for number in range(CHANNELS)))
        await _until_quiet(client)
        if not await (await client.open_log("stream.p0")).objects.list("archive/"):
            raise Unavailable("the channels of the benchmark were not archived")


async def _until_quiet(client: Client) -> None:
    """Wait until the size of the store has hardly changed for ``QUIET_S``."""
    env, sizes = client.environment, list[int]()
    for _ in range(SETTLE_S):
        sizes.append(
            sum([one.size async for page in env.adapters.objects("").list("") for one in page])
        )
        if len(sizes) > QUIET_S and max(sizes[-QUIET_S:]) - min(sizes[-QUIET_S:]) < SIZE * LOGS:
            return
        await env.runtime.sleep_ms(1000)
    raise Unavailable(f"the background work has not settled in {SETTLE_S} s")


async def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backup", description=__doc__)
    parser.add_argument("store", help="a directory, or a bucket that can hold metadata")
    parser.add_argument("--megabytes", type=int, default=2000, help="the size of the store")
    parser.add_argument("--json", action="store_true", help="print JSON instead of text")
    given, load = parser.parse_args(), load_average()
    async with open_target(given.store) as target:
        rows = await run(target, given.megabytes * 1_000_000, say)
    report = Report(
        command="backup", store=target.settings.public_url, rows=rows, load_average=load
    )
    print(to_json(report) if given.json else "\n".join(lines(report)))


if __name__ == "__main__":
    run_benchmark(main())
