"""The life of one large slice, with a real member and real commands under a limit on memory."""

import asyncio
import os
from contextlib import suppress

import psutil
from benchmarks.memory import loads
from benchmarks.memory.limit import Limit
from tests.kit.rig.cluster import QUICK, Cluster
from tests.kit.rig.run import TIED
from tests.processes import clean_env, running_async

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.kafka.wire import records_api as api
from woodpecker.streaming.core.archive.joining import goal_of
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.testing.servers.minio import MinioServer

MESSAGE_BYTES, MOST_FETCHED_BYTES = 100_000, 2_000_000
AT_ONCE = 40
NOISE = os.urandom(2 * MESSAGE_BYTES)


def payload_of(offset):
    return (b"%08d" % offset + NOISE[offset % MESSAGE_BYTES :])[:MESSAGE_BYTES]


class Life:
    def __init__(self, run, slice_bytes, limit_bytes):
        self.run, self.slice_bytes, self.limit_bytes = run, slice_bytes, limit_bytes
        self.count = (slice_bytes + 40_000_000) // MESSAGE_BYTES
        self.minio = MinioServer(run.directory / "minio", host=TIED)
        self.url, self.place = self.minio.url(prefix="store"), self.minio.url(prefix="place")
        self.limit, self.commands = Limit(limit_bytes), Limit(limit_bytes, "commands")
        self.details = run.report.details
        self.positions = []

    async def play(self):
        run = self.run
        run.stack.push_async_callback(self.limit.remove)
        run.stack.push_async_callback(self.commands.remove)
        run.stack.push_async_callback(self.minio.kill)
        await self.minio.start()
        os.environ.update(self.minio.credentials)
        await self.serve(self.url)
        await self.join()
        await self.read_single_messages()
        await self.compare("bulk")
        await self.command("verify", "channel", "verify", "bulk")
        await self.command("backup", "backup", self.place)
        await self.command("backups_verify", "backups", "verify", self.place)
        await self.command("backup_to_path", "backup", directory := run.directory / "backup")
        await self.trim()
        await self.command("restore_channel", "restore", self.place, "--channel", "bulk=copy")
        await self.compare("copy")
        for name, source in (("restore", self.place), ("restore_from_path", directory)):
            await self.stop()
            self.url = self.minio.url(prefix=name)
            await self.command(name, "restore", source)
            await self.serve(self.url)
            await self.compare("bulk")
        await self.stop()
        self.details["has_cgroup"] = self.limit.group is not None
        self.note_peak("member", self.limit)

    async def serve(self, url):
        # Trimmed bytes may otherwise stay for a day.
        settings = QUICK | {"archive_dead_age_ms": 5000, "sweep_interval_ms": 5000}
        # A channel joins at its own fraction of this limit, and "bulk" has the vcid 1.
        settings["archive_slice_bytes"] = int(self.slice_bytes / goal_of(1))
        settings["archive_unjoined_slices"] = 0
        told = {"WOODPECKER_STREAMING_MEMORY_BYTES": str(self.limit_bytes)}
        self.member = Cluster(self.run, url).add(
            program=self.limit.around(WOODPECKER),
            settings=settings,
            env={} if self.limit.group else told,
        )
        await self.member.start()
        server = psutil.Process(self.member.pid)
        processes = [server, *server.children(recursive=True)]
        self.following = self.run.spawn(self.limit.follow(processes))

    async def stop(self):
        self.following.cancel()
        await self.member.kill()

    def note_peak(self, name, limit):
        self.details[f"{name}_mib"] = limit.peak_bytes >> 20
        self.run.say(f"{name} had a peak of {limit.peak_bytes >> 20} MiB")
        self.run.check(limit.peak_bytes < self.limit_bytes, f"{name} stays below the limit")

    async def command(self, name, *words):
        argv = self.commands.around([*WOODPECKER, "--store", self.url, *map(str, words)])
        self.commands.peak_bytes, env = 0, clean_env(**self.minio.credentials)
        async with running_async(TIED.command(argv), env=env, stdout=None) as child:
            # Following ends with one of these errors when the command does.
            with suppress(AssertionError, psutil.NoSuchProcess):
                async with asyncio.timeout(self.run.patience_s):
                    await self.commands.follow([psutil.Process(child.pid)])
            assert await child.wait() == 0, f"{name} has failed"
        self.note_peak(name, self.commands)

    async def sizes(self):
        """Return the sizes of the archive's objects in the bucket."""
        return [one.size for one in await self.log.objects.list("archive/")]

    async def join(self):
        async with wp.streaming.connect(self.member.address) as client:
            channel = await client.create_channel("bulk")
            # A log with a single channel has no archive.
            await client.create_channel("other", partitions=16)
            async with channel.producer() as producer:
                for first in range(0, self.count, AT_ONCE):
                    offsets = range(first, min(first + AT_ONCE, self.count))
                    sends = (producer.send(payload_of(offset)) for offset in offsets)
                    self.positions += await asyncio.gather(*sends)
        self.run.say("all messages are written")
        store = await self.run.stack.enter_async_context(wp.connect(self.url, read_only=True))
        self.log = await store.open_log(log_of(channel.partition(0)._info.pchannel))

        async def is_joined():
            sizes = await self.sizes()
            self.details["slice_bytes"] = largest = max(sizes, default=0)
            has_all = 1 <= sum(sizes) / (self.count * MESSAGE_BYTES) < 1.2
            return has_all and largest >= self.slice_bytes

        await self.run.until(is_joined, "the slice is joined, and its parts are gone", poll_s=1)
        self.run.struck("join")
        self.note_peak("member", self.limit)

    async def read_single_messages(self):
        """Count what the member fetches for one message. It restarts, so no index is cached."""
        reads = (self.kafka, self.kafka_by_time, self.native, self.native_by_time)
        for number, read in enumerate(reads, 1):
            self.following.cancel()
            await self.member.stop()
            await self.serve(self.url)
            async with wp.streaming.connect(self.member.address) as client:
                channel = await client.open_channel("bulk")
                assert not [one async for one in channel.consume("latest", end="tail")]
                before = await self.received_when_quiet()
                await read(channel, self.count * number // 7)
                fetched = await self.received_when_quiet() - before
            self.details[f"{read.__name__}_bytes"] = fetched
            self.run.say(f"{read.__name__} has fetched {fetched} bytes")
            is_little = MESSAGE_BYTES < fetched <= MOST_FETCHED_BYTES
            self.run.check(is_little, f"{read.__name__} fetches one message with at most 2 MB")

    async def received_when_quiet(self):
        seen = [-MESSAGE_BYTES]

        async def is_quiet():
            seen.append((await self.member.metrics())["store_received_bytes_total"])
            return seen[-1] - seen[-2] < MESSAGE_BYTES

        await self.run.until(is_quiet, "the member stops reading", poll_s=1)
        return seen[-1]

    async def kafka(self, _channel, offset):
        wanted = api.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1)
        topics = [api.FetchTopic(topic="bulk", partitions=[wanted])]
        request = api.FetchRequest(max_wait_ms=5000, min_bytes=1, max_bytes=1, topics=topics)
        async with loads.connect(self.member) as wire:
            (found,) = (await wire.ask(request)).responses[0].partitions
        assert payload_of(offset) in b"".join(found.records)

    async def kafka_by_time(self, channel, offset):
        time_ms = self.positions[offset].tick // 1000
        wanted = api.ListOffsetsPartition(partition_index=0, timestamp=time_ms)
        topics = [api.ListOffsetsTopic(name="bulk", partitions=[wanted])]
        async with loads.connect(self.member) as wire:
            (found,) = (await wire.ask(api.ListOffsetsRequest(topics=topics))).topics[0].partitions
        assert found.offset == sum(one.tick // 1000 < time_ms for one in self.positions)
        await self.kafka(channel, found.offset)

    async def native(self, channel, offset, start=None):
        reader = channel.consume(start or self.positions[offset], end=self.positions[offset + 1])
        assert [bytes(one.payload) async for one in reader] == [payload_of(offset)]

    async def native_by_time(self, channel, offset):
        await self.native(channel, offset, wp.streaming.Tick(self.positions[offset].tick))

    async def compare(self, name, offset=0):
        async with wp.streaming.connect(self.member.address) as client:
            async for one in (await client.open_channel(name)).consume(end="tail"):
                assert (one.offset, one.position) == (offset, self.positions[offset])
                assert bytes(one.payload) == payload_of(offset), f"offset {offset} differs"
                offset += 1
        assert offset == self.count, f"{name} ends at offset {offset}"
        self.run.say(f"all messages of {name} are as they were written")

    async def trim(self):
        first = self.slice_bytes // MESSAGE_BYTES * 2 // 5
        async with wp.streaming.connect(self.member.address) as client:
            await (await client.open_channel("bulk")).trim(self.positions[first])

        async def is_freed():
            self.details["trimmed_archive_bytes"] = size_bytes = sum(await self.sizes())
            return size_bytes < (self.count - first) * MESSAGE_BYTES + MOST_FETCHED_BYTES

        await self.run.until(is_freed, "the trimmed bytes leave the store", poll_s=1)
        self.run.struck("trim")
        await self.compare("bulk", first)
