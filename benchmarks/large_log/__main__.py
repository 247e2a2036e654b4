"""A real server opens a log with a large made-up archive, takes a load, and is split.

Then the topic is deleted. The made-up slices have no objects, so attempts to join them fail, and
listings are short. `python -m benchmarks.lasting` measures joins. This needs Linux and Go.
"""

import argparse
import asyncio
import itertools
import os
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.large_log.made_up import fill, made_up_fold, samples_of, sizes_of
from benchmarks.large_log.server import WAIT_S, command, repeating, serving
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, cheap_bucket
from confluent_kafka.admin import AdminClient
from tests.processes import clean_env

import woodpecker
from woodpecker.streaming.codec.checkpoint import encode_checkpoint
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.restore import Restoring

RECORD_BYTES, MOST_UNCONFIRMED = 16_000, 2_000


def show(name, value, most=None):
    """Prints a figure, and returns whether it misses its target."""
    is_missed = most is not None and round(value, 2) > most
    target = "" if most is None else f"  at most {most}" + "  MISSED" * is_missed
    print(f"  {name:46}{value:12,.{0 if isinstance(value, int) else 2}f}{target}", flush=True)
    return is_missed


def layout(terabytes, partitions):
    # This fold has seqs of a realistic length, unlike the short log that the server gets.
    fold, samples = made_up_fold(terabytes, partitions), samples_of(partitions)
    yield "slices before a pass of merging", fold.archives.count_slices()
    yield "objects", len(fold.archive_objects)
    rewrites = sum(one.rewrites * one.weight for one in samples) / len(samples)
    yield "merges and joins of each byte", rewrites, 1 if partitions == 32 else 3
    before_s = time.process_time()
    yield "checkpoint, MB", len(encode_checkpoint(fold)) / 1e6, 30 if partitions == 32 else None
    yield "encoding it, s of CPU", time.process_time() - before_s


def prepare(url, log, terabytes, partitions, options):
    with serving(url, log) as server:
        server.wait_for_port()
        command(url, "channel", "create", "old", "--partitions", str(partitions))
        command(url, "channel", "create", "other")
        seqs = max(map(len, sizes_of(terabytes, partitions)))
        command(url, "produce", "other", text="x\n" * seqs)
    asyncio.run(add_slices(url, terabytes, is_merged=not options.unmerged))


async def add_slices(url, terabytes, *, is_merged):
    async with woodpecker.connect(url) as client:
        env, log = client.environment, await client.open_log("stream.p0")
        tool = Restoring(StreamRecords(env.catalog.store, env.runtime), env.runtime)
        fold, index = await tool._fold(log)
        vcids = [vcid for vcid, one in fold.vchannels.items() if one.name.startswith("old")]
        for vcid in vcids:
            fold.vchannels.set_retention(vcid, None)
        fill(fold, vcids, terabytes, is_merged=is_merged)
        await tool._save_as_only_checkpoint(log, fold, index)


def wait_for_writes(server):
    server.wait_for_port()
    with server.producing() as (producer, _):
        producer.produce("other", b"x")


def start_and_load(server, partitions, options):
    wait_for_writes(server)
    yield "start, s of CPU", server.cpu_s(), 6
    yield "memory after opening, MB", server.memory_mb(), 400
    body, sent, begin_s = os.urandom(RECORD_BYTES), 0, time.monotonic()
    with server.watching_pauses() as pauses_s, server.producing() as (producer, _):
        while (elapsed_s := time.monotonic() - begin_s) < options.seconds:
            due = int(elapsed_s * options.rate * 1e6 / RECORD_BYTES) - sent
            for _ in range(min(due, MOST_UNCONFIRMED - len(producer))):
                producer.produce("old", body, partition=sent % partitions)
                sent += 1
            producer.poll(0.02)
    yield "load, MB/s", sent * RECORD_BYTES / 1e6 / (time.monotonic() - begin_s)
    yield "checkpoints under load", int(server.metric("checkpoints_total"))
    yield "slices afterwards", int(server.metric("archive_slices"))
    yield "longest pause, s of CPU", max(pauses_s), 0.25
    yield "peak of memory with caches, MB", server.memory_mb("VmHWM")


def split(server, url, partitions):
    def send():
        for partition in range(0, partitions, -(-partitions // 32)):
            producer.produce("old", bytes(2_000), partition=partition)
        producer.poll(0)

    wait_for_writes(server)
    with server.producing() as (producer, waits_s), repeating(send, 0.2):
        # The coordinator plans by the traffic that it has seen.
        time.sleep(8)
        command(url, "cluster", "rebalance")
    assert command(url, "assignment", "list").count("stream.p") > 1, "the log was not split"
    yield "longest wait of a producer in a split, s", max(waits_s), 10


def delete(server):
    wait_for_writes(server)
    with server.watching_pauses() as pauses_s:
        admin = AdminClient(server.client)
        admin.delete_topics(["old"], request_timeout=WAIT_S)["old"].result()
        time.sleep(5)
    yield "longest pause in deleting the topic, s of CPU", max(pauses_s), 0.25


def measure(terabytes, partitions, options):
    yield from layout(terabytes, partitions)
    with TemporaryDirectory() as folder, cheap_bucket(memory_mb=500) as url:
        log = options.log or Path(folder, "server.log")
        prepare(url, log, terabytes, partitions, options)
        with serving(url, log) as server:
            yield from start_and_load(server, partitions, options)
        with serving(url, log, "--workers", "2", "--pchannels", "2") as server:
            yield from split(server, url, partitions)
        with serving(url, log) as server:
            yield from delete(server)


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_log", description=__doc__)
    add = parser.add_argument
    add("--terabytes", type=float, nargs="+", default=[100, 10])
    add("--partitions", type=int, nargs="+", default=[32, 1000])
    add("--rate", type=float, default=10, help="of the load, in MB/s")
    add(
        "--seconds",
        type=float,
        default=130,
        help="of the load; 120 reach a full garbage collection",
    )
    add(
        "--unmerged",
        action="store_true",
        help="open the log just before a pass of merging, which fails",
    )
    add("--log", type=Path, help="a file for the servers' messages")
    options = parser.parse_args()
    if GO is None:
        return NEEDS_GO
    os.environ.update(clean_env(**KEYS))
    missed = 0
    for terabytes, partitions in itertools.product(options.terabytes, options.partitions):
        print(f"{terabytes:g} TB in {partitions:,} partitions", flush=True)
        missed += sum(itertools.starmap(show, measure(terabytes, partitions, options)))
    return f"targets missed: {missed}" if missed else 0


if __name__ == "__main__":
    sys.exit(main())
