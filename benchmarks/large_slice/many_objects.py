"""Backs up a log with very many objects, each of which holds a real but tiny slice.

A tiny object and one of a gigabyte are both a single chunk, so their rows differ by a few digits.
The store and the place are in memory. Each step has a new process, which loads them from a file and
then measures by how much it grows. For the first backup, that includes the place's new objects.
"""

import asyncio
import multiprocessing
import pickle
import resource
import time
from concurrent.futures import ProcessPoolExecutor

import psutil
from tests.unit.tools.backup.place_kit import ignore

from woodpecker.app import client
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.formats import keys
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.codec.slices import PLAIN, Entry, SliceWriter
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.verify import ArchiveVerifier
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.standalone import Standalone
from woodpecker.tools import backup
from woodpecker.tools.backup.place import BackupRepository


def measure(directory, count):
    path, source = directory / "buckets", MemoryBucket()
    source.writes = 10**33  # makes its etags as long as those of S3
    path.write_bytes(pickle.dumps((source, MemoryBucket())))
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, spawn, max_tasks_per_child=1) as pool:
        pool.submit(_step, path, _fill, count).result()
        return {name: pool.submit(_step, path, _back_up).result() for name in ("first", "second")}


def _step(path, work, *more):
    async def connected():
        runtime = SystemRuntime()
        objects = MemoryObjectStore(buckets[0], runtime)
        async with client.connect_through(
            objects, "s3://bucket/wal", runtime=runtime, background=False, observer=SILENT
        ) as store:
            return await work(store, *buckets, *more)

    with path.open("rb") as file:
        buckets = pickle.load(file)
    result = asyncio.run(connected())
    path.write_bytes(pickle.dumps(buckets))
    return result


async def _fill(store, source, _place, count):
    async with Standalone(store) as service, service.connect() as native:
        info = (await native.create_channel("t")).partition(0)._info
    env, log = store.environment, await store.open_log(log_of(info.pchannel))
    records = StreamRecords(env.catalog.store, env.runtime)
    fold = await ArchiveVerifier(Lineage(log), records, env.runtime).fold()
    slices, objects, tick = [], {}, fold.last_tick
    for at in range(count):
        writer, token = SliceWriter(info.vcid, 1), (1 << 62) + at
        writer.add(Entry(PLAIN, at, 1, 1, at, tick + at, at, 1, tick // 1000, 1, [b"x"]))
        one, parts = writer.finish(token, 0)
        slices.append(one)
        objects[token] = ArchiveObject(token, tick, 0, one.size_bytes)
        source.put(keys.caller_object(log.log_id, name_of(objects[token])), b"".join(parts), 0)
    fold.archive_objects.add_slices(slices, objects, tick)
    fold.archives.extend(Extension(info.vcid, 0, count, count, count, tuple(slices)))
    name = checkpoints.name_of(fold.next_seq, env.runtime.token())
    ref = await checkpoints.put_checkpoint(log, env.runtime, fold, name)
    record = CheckpointsRecord(checkpoints=(ref,), has_archive=True)
    await records.change(CHECKPOINTS.key(log.log_id), lambda _: record)


async def _back_up(store, _source, bucket):
    runtime = store.environment.runtime
    place = BackupRepository(MemoryObjectStore(bucket, runtime), runtime)
    before_bytes, before_s = psutil.Process().memory_info().rss, time.process_time()
    made = await backup.back_up_to(store, place, ignore)
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
    return {
        "memory_mb": (peak_bytes - before_bytes) // 10**6,
        "cpu_s": round(time.process_time() - before_s, 1),
        "sent_mb": made.sent_bytes // 10**6,
        # Each log has a recipe, and the backup has an index.
        "data_chunks": sum(made.name in key for key in bucket.objects) - made.logs - 1,
    }
