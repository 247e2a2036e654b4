"""The first snapshot of a state, and its load by a new node, beside bare requests."""

import asyncio
import os
import time
from array import array

import obstore
from benchmarks.snapshots.rig import MB, Meter, Row

import woodpecker as wp
from woodpecker.base.runtime.waves import in_pool
from woodpecker.bench.goals.table import Goal

BARE_BYTES, BARE_AT_ONCE = 8 << 20, 16
PAGE_WORDS = 512


def write_state(file, size_mb):
    """Write noise in which no page repeats, without holding it in memory."""
    words = memoryview(bytearray(os.urandom(MB))).cast("Q")
    pages = len(words[::PAGE_WORDS])
    for number in range(size_mb):
        words[::PAGE_WORDS] = array("Q", range(number * pages, (number + 1) * pages))
        file.write(words.cast("B"))


def _bare_names(rig):
    return [f"{number:06}" for number in range(-(-rig.state_mb * MB // BARE_BYTES))]


async def _bare(rig, request):
    """Return the rate of some requests in MB/s."""
    names, began = _bare_names(rig), time.monotonic()
    await in_pool(request, names, BARE_AT_ONCE)
    return len(names) * BARE_BYTES / MB / (time.monotonic() - began)


async def bare_puts(rig):
    store, data = rig.objects("bare"), os.urandom(BARE_BYTES)

    def sync(name):
        with (rig.folder / "bare" / name).open("rb") as file:
            os.fsync(file.fileno())

    async def put(name):
        await obstore.put_async(store, name, data, use_multipart=False)
        if not rig.is_bucket:
            await asyncio.to_thread(sync, name)

    return await _bare(rig, put)


async def bare_gets(rig):
    store = rig.objects("bare")

    async def get(name):
        await obstore.get_range_async(store, name, start=0, end=BARE_BYTES)

    await asyncio.to_thread(_forget_cached, rig, "bare")
    return await _bare(rig, get)


def _forget_cached(rig, name):
    """Let the next reads of a folder come from the disk."""
    for path in (rig.folder / name).rglob("*"):
        if path.is_file() and path.stat().st_size > MB:
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _rate(what, rig, seconds, bare_mb_s, requests):
    wall_s, node_s, server_s = seconds
    mb_s, gb = rig.state_mb / wall_s, rig.state_mb / 1000
    return Row(
        goal=Goal(what, 0.5),
        value=mb_s / bare_mb_s,
        ours=f"{wall_s:.1f} s, {mb_s:.0f} MB/s (CPU for a GB: node {node_s / gb:.1f} s, "
        f"server {server_s / gb:.1f} s)",
        limit=f"bare {requests}: {bare_mb_s:.0f} MB/s",
        figures={"mb_s": mb_s, "bare_mb_s": bare_mb_s},
    )


async def first_snapshot(rig):
    def save(file):
        write_state(file, rig.state_mb)
        meter.restart()

    async with wp.streaming.connect(rig.address) as client:
        channel = await client.create_channel("rates")
        async with (
            channel.producer() as producer,
            channel.replica(len, name="state", save=save, load=print) as replica,
        ):
            await replica.wait_for(await producer.send(b"row"))
            meter = Meter(rig)
            await replica.snapshot()
            seconds, memory = meter.seconds(), meter.memory("first snapshot")
    what = f"first snapshot of {rig.state_mb:,} MB, after `save` has returned"
    return [_rate(what, rig, seconds, await bare_puts(rig), "PUTs"), memory]


async def _load(rig, what, **options):
    sizes = []

    def read(file):
        sizes.extend(map(len, iter(lambda: file.read(MB), b"")))

    await asyncio.to_thread(_forget_cached, rig, "store")
    async with wp.streaming.connect(rig.address) as client:
        channel = await client.open_channel("rates")
        meter = Meter(rig)
        async with channel.replica(len, name="state", load=read, **options):
            seconds, memory = meter.seconds(), meter.memory(what)
    assert sum(sizes) == rig.state_mb * MB
    return [_rate(what, rig, seconds, await bare_gets(rig), "GETs"), memory]


async def load(rig):
    return await _load(rig, "a new node loads it")


async def load_in_thread(rig):
    rows = await _load(rig, "the same with `load_in_thread=True`", load_in_thread=True)
    await obstore.delete_async(rig.objects("bare"), _bare_names(rig))
    async with wp.streaming.connect(rig.address) as client:
        await client.delete_channel("rates")
    return rows
