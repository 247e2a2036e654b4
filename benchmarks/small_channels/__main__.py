"""Measures what many small channels cost one member of 2 GiB on a directory.

It fills a store, with a producer for each channel, and waits until all is archived. It then kills
the member, and measures the restart, the memory, and the CPU time without load and with one writer.
With `--dir`, the store is kept: the next run only adds the channels that are still missing.
Times are the member's CPU time, unless they are called a wait.
"""

import argparse
import asyncio
import random
import re
import sys
import time
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import uvloop
from benchmarks.memory.limit import Limit
from benchmarks.small_channels.made_up import REAL, make_up

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import cpu_seconds_of, peak_rss_mb, rss_mb
from woodpecker.testing.servers.process import Host, ServerProcess, free_port

MEMORY_BYTES = 2 << 30
MESSAGES, MESSAGE_BYTES = 200, 100
AT_ONCE, STEP = 256, 2_500
# A log admits about 70 new producers a second, and a single member would begin with one log.
LOGS = 3
PATIENCE_S = 900
_BACKLOG = re.compile(r"^woodpecker_stream_archive_backlog_bytes\S* (\S+)$", re.MULTILINE)


def say(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def name_of(number):
    return f"chat.tenant{number % 100}.{number}"


def messages_of(number):
    data = random.Random(number).randbytes(MESSAGES * MESSAGE_BYTES)
    return [data[at : at + MESSAGE_BYTES] for at in range(0, len(data), MESSAGE_BYTES)]


class Member(ServerProcess):
    def __init__(self, folder, limit):
        self.address, self.http = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.store = str(folder / "store")
        words = ["up", "--store", self.store, "--port", self.address.partition(":")[2]]
        words += ["--http", self.http, "--kafka", f"127.0.0.1:{free_port()}"]
        super().__init__(
            limit.around([*WOODPECKER, *words]),
            ready_url=f"http://{self.http}/readyz",
            data_dir=folder,
            env={
                "WOODPECKER_STREAMING_MEMORY_BYTES": str(MEMORY_BYTES),
                "WOODPECKER_STREAMING_PCHANNELS": str(LOGS),
            },
            host=Host(is_tied=True),
        )

    @property
    def cpu_s(self):
        return cpu_seconds_of(self.pid)

    def get(self, path):
        with open_directly(f"http://{self.http}{path}", timeout_s=60) as reply:
            return reply.read().decode()

    def metrics(self):
        return self.get("/metrics")


@asynccontextmanager
async def running(member):
    """Yield a client of the member, and kill the member afterwards."""
    member.spawn()
    try:
        await member.wait_ready(PATIENCE_S)
        async with wp.streaming.connect(member.address, timeout_s=PATIENCE_S) as client:
            yield client
    finally:
        await member.kill()


async def converse(client, numbers, *, may_exist=False):
    for number in numbers:
        channel = await client.create_channel(name_of(number), exist_ok=True)
        if not (may_exist and await read(channel)):
            async with channel.producer() as producer:
                await producer.send_many(messages_of(number))


async def fill(member, client, first, end, progress):
    # An interrupted run may have written to the channels of its last step.
    before_s, begun, may_exist = member.cpu_s, time.monotonic(), progress.exists()
    progress.write_text(str(first))
    for begin in range(first, end, STEP):
        numbers = iter(range(begin, done := min(begin + STEP, end)))
        writers = (converse(client, numbers, may_exist=may_exist) for _ in range(AT_ONCE))
        await asyncio.gather(*writers)
        may_exist = False
        progress.write_text(str(done))
        if done % (2 * STEP) == 0:
            times = f"{member.cpu_s:.0f} s, a wait of {time.monotonic() - begun:.0f} s"
            memory = f"{rss_mb(member.pid):.0f} MB, at most {peak_rss_mb(member.pid):.0f} MB"
            say(f"  {done:,} channels, {times}, {memory}")
    # The gauge is a few seconds old.
    await asyncio.sleep(10)
    async with asyncio.timeout(PATIENCE_S):
        while any(map(float, _BACKLOG.findall(await asyncio.to_thread(member.metrics)))):
            await asyncio.sleep(5)
    each_ms = 1000 * (member.cpu_s - before_s) / (end - first)
    say(f"create, write and archive: {each_ms:.2f} ms for each channel")
    say(f"peak memory while filling: {peak_rss_mb(member.pid):.0f} MB")


async def read(channel):
    batches = channel.consume_batches(start="earliest", end="tail")
    return [message.payload async for batch in batches for message in batch]


async def check(client, numbers):
    for number in numbers:
        found = await read(await client.open_channel(name_of(number)))
        assert found[:MESSAGES] == messages_of(number), f"{name_of(number)} has other messages"


async def share_of_core(member, work):
    before_s, begun = member.cpu_s, time.monotonic()
    await work
    return f"{(member.cpu_s - before_s) / (time.monotonic() - begun):.1%} of a core"


async def chat(client, seconds):
    channel = await client.create_channel("active", exist_ok=True)
    async with channel.producer() as producer:
        for _ in range(seconds):
            await producer.send(bytes(MESSAGE_BYTES))
            await asyncio.sleep(1)


async def fill_caches(client):
    channel = await client.create_channel("bulk", exist_ok=True)
    payload = random.Random(0).randbytes(1 << 19)
    async with channel.producer() as producer:
        for _ in range(MEMORY_BYTES // 2 // len(payload) // 16):
            await producer.send_many([payload] * 16)
    await client.delete_channel("bulk")


async def status(member):
    words = ["--store", member.store, "status"]
    process = await asyncio.create_subprocess_exec(*WOODPECKER, *words, stdout=-1, stderr=-2)
    output, _ = await process.communicate()
    (member.data_dir / "status.txt").write_bytes(output)


async def timed(member, label, work):
    before_s, begun = member.cpu_s, time.monotonic()
    await work
    say(f"{label}: {member.cpu_s - before_s:.2f} s, and a wait of {time.monotonic() - begun:.2f} s")


async def look_around(member, client):
    """Time the console's pages, and the calls with which a program lists its conversations."""
    one = f"channels/{name_of(0)}"
    tabs = [f"{one}/{tab}" for tab in ("messages", "partitions", "subscriptions", "replicas")]
    lists = ["channels?limit=1000", "groups", "transactions", "logs"]
    # The first visit may load what later ones find in memory.
    for path in ("overview", "members", *lists, one, *tabs) * 2:
        await timed(member, f"page {path}", asyncio.to_thread(member.get, f"/api/v1/{path}"))
    newest = client.describe_channels("chat.tenant7.", order="last_message", limit=20)
    await timed(member, "the last 20 conversations of one of 100 tenants", newest)
    await timed(member, "last(20)", (await client.open_channel(name_of(0))).last(20))


async def measure(options, folder, limit):
    count, progress = options.channels, folder / "filled"
    async with running(empty := Member(folder / "empty", limit)) as client:
        await chat(client, 2)
        empty_mb = rss_mb(empty.pid)
    member, filled = Member(folder, limit), int(progress.read_text()) if progress.exists() else 0
    if options.made_up and not filled:
        await make_up(member.store, count, name_of, converse)
        async with running(member) as client:
            await chat(client, 1)
        progress.write_text(str(count))
    elif filled < count:
        async with running(member) as client:
            await fill(member, client, filled, count, progress)
    count = max(count, filled)
    if not options.seconds:
        return
    begun = time.monotonic()
    async with running(member) as client:
        # These channels are spread over all logs.
        await check(client, range(REAL) if options.made_up else range(0, count, count // REAL + 1))
        say(
            f"first reads after a kill: {member.cpu_s:.1f} s, and a wait of {time.monotonic() - begun:.1f} s"
        )
        await asyncio.sleep(options.settle)
        idle = await share_of_core(member, asyncio.sleep(options.seconds))
        each_kb = (rss_mb(member.pid) - empty_mb) * (1 << 20) / count / 1000
        say(f"memory: {rss_mb(member.pid):.0f} MB, or {each_kb:.2f} kB for each of {count:,}")
        say(f"idle: {idle}")
        say(f"one message a second: {await share_of_core(member, chat(client, options.seconds))}")
        await timed(member, "status", status(member))
        await timed(member, "metrics", asyncio.to_thread(member.metrics))
        await look_around(member, client)
        say(f"peak memory since the restart: {peak_rss_mb(member.pid):.0f} MB")
        await timed(member, "a gigabyte for one channel", fill_caches(client))
        say(f"peak memory with full caches: {peak_rss_mb(member.pid):.0f} MB")


async def under_limit(options, folder):
    limit = Limit(MEMORY_BYTES)
    if limit.group is None:
        say("no cgroup can be made here, so the member is only told its memory")
    try:
        await measure(options, folder, limit)
    finally:
        await limit.remove()


def main():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.small_channels",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--channels", type=int, default=20_000)
    parser.add_argument("--dir", type=Path, help="keeps the store, 25 kB for each channel")
    parser.add_argument("--made-up", action="store_true", help="copy rows instead of filling")
    parser.add_argument("--settle", type=int, default=70, help="seconds before the idle time")
    parser.add_argument("--seconds", type=int, default=120, help="of each load; 0 only fills")
    options = parser.parse_args()
    with TemporaryDirectory(prefix="woodpecker-channels-") as temporary:
        uvloop.run(under_limit(options, (options.dir or Path(temporary)).resolve()))


if __name__ == "__main__":
    main()
