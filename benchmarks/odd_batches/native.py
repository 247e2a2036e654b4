"""Extreme native requests against a real server, whose figures are read from Linux's /proc.

Each client runs in a process of its own, because building such a request takes seconds.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc.aio
from tests.processes import COMMAND, clean_env, running

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.streaming import work_frames
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.services import StreamKind

ARCHIVE_SOON, ARCHIVED_S = "archive_interval_ms=1000,archive_min_age_ms=0", 4
WAIT_S = 180


async def first_of(channel, **options):
    async with channel.consume(**options) as messages:
        await anext(messages)


async def large(channel, producer, _):
    await producer.send(bytes(60 << 20))
    await asyncio.gather(*(first_of(channel) for _ in range(30)))


async def filters(channel, producer, _):
    keys = [b"%d" % number for number in range(500)]
    readers = asyncio.gather(*(first_of(channel, where=wp.Where(key=key)) for key in keys))
    await asyncio.sleep(2)
    await producer.send_many([wp.Message(b"x", key=key) for key in keys] * 40)
    await readers


async def long_filter(channel, producer, _):
    pairs = tuple((b"%x" % number, b"v") for number in range(4_096))
    await producer.send_many([wp.Message(b"x", properties=pairs)] * 50)
    await first_of(channel, where=wp.Where(properties=pairs))


async def batch(channel, producer, _):
    message = wp.Message(b"x", key=b"12345", properties=dict.fromkeys("abcdefgh", "v"))
    await producer.send_many([message] * 100_000)
    await first_of(channel)


async def transaction(channel, producer, _):
    message = wp.Message(b"x", properties={f"{number:x}": "ab" for number in range(30)})
    async with producer.transaction(keep_alive_s=60) as txn:
        for _ in range(100):
            await txn.send_many([message] * 1_000)
    await first_of(channel)
    await asyncio.sleep(ARCHIVED_S)
    await first_of(channel)


async def types(_channel, producer, _):
    with suppress(wp.InvalidRequest):
        await producer.send_many(
            [wp.Message(b"x", type=one + "\u6ce8" * 255) for one in "01"] * 50_000
        )
        raise AssertionError("no block can hold this batch")


async def settle(channel, producer, address):
    async with channel.subscribe("q", shared=True):
        pass
    for _ in range(2):
        await producer.send_many([wp.Message(b"x")] * 100_000)
    owner, method = channel._env.routing.owner(channel.pchannel), STREAMS[StreamKind.WORK]
    async with grpc.aio.insecure_channel(address) as connection:
        call = connection.stream_stream(method.path, method.up.encode, method.down.read)()
        await call.write(
            work_frames.WorkHello(
                pchannel=channel.pchannel, term=owner.term, incarnation=owner.incarnation
            )
        )
        await call.write(work_frames.Join(worker=1, vcid=channel.vcid, name="q"))
        await call.write(work_frames.Demand(worker=1, total=200_000))
        while 99_999 not in getattr(jobs := await call.read(), "offsets", ()):
            assert jobs is not grpc.aio.EOF
        frame = work_frames.Settle(
            worker=1, disposition=Disposition.ACK, generation=jobs.generation,
            offsets=range(0, 200_000, 2), number=1,
        )  # fmt: skip
        await call.write(frame)
        while not isinstance(answer := await call.read(), work_frames.Settled):
            assert isinstance(answer, work_frames.Jobs)
        await call.write(work_frames.Leave(worker=1))
        held = range(1, 200_000, 2)
        await call.write(
            work_frames.Join(
                worker=2, vcid=channel.vcid, name="q", generation=jobs.generation, held=held
            )
        )
        while not isinstance(answer := await call.read(), work_frames.Joined):
            assert answer is not grpc.aio.EOF


async def huge_filter(channel, producer, _):
    await producer.send(wp.Message(b"x", properties={"0": ""}))
    where = wp.Where(properties=[(b"%x" % number, b"") for number in range(700_000)])
    assert not [one async for one in channel.consume(end="tail", where=where)]


CASES = {
    one.__name__: one
    for one in (large, filters, long_filter, huge_filter, batch, transaction, types, settle)
}


async def play(name, address):
    async with wp.streaming.connect(address, timeout_s=WAIT_S) as client:
        channel = await client.create_channel(name)
        async with channel.producer() as producer:
            await CASES[name](channel, producer, address)


def cpu_s(process):
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def measure(name):
    """Return the longest wait of another topic in CPU seconds, and the server's peak in MiB."""
    port, longest_s = free_port(), 0.0
    address, env = f"127.0.0.1:{port}", clean_env(WOODPECKER_TEST_SETTINGS=ARCHIVE_SOON)
    argv = [
        *COMMAND,
        "up",
        "--port",
        str(port),
        "--kafka",
        "off",
        "--http",
        f"127.0.0.1:{free_port()}",
    ]
    with (
        TemporaryDirectory() as folder,
        running(
            [*argv, "--store", f"{folder}/store"],
            env=env,
            stdout=subprocess.PIPE,
            stderr=Path(folder, "log"),
        ) as server,
    ):
        assert server.stdout.readline(), "the server did not start"
        async with (
            asyncio.timeout(WAIT_S),
            wp.streaming.connect(address) as client,
            (await client.create_channel("other")).producer() as bystander,
        ):
            with running([sys.executable, "-m", __name__, name, address], stderr=None) as player:
                while player.poll() is None:
                    before_s = cpu_s(server)
                    await bystander.send(b"x")
                    longest_s = max(longest_s, cpu_s(server) - before_s)
                    await asyncio.sleep(0.02)
                assert player.returncode == 0
        return longest_s, peak_mib(server)


def peak_mib(process):
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10


if __name__ == "__main__":
    asyncio.run(play(*sys.argv[1:]))
