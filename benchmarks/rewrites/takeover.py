"""Measures a takeover on the distant bucket's model, by the number of slices in the fold.

The slices are made up. Requests take virtual time, to which the checkpoint's CPU time is added.
"""

import asyncio
import random
import time
import timeit
from dataclasses import replace
from statistics import mean

from woodpecker.bench.company.cluster import SimulatedCluster, run_simulated
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core.archive.joining import JOINS_BIT
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.requests import Drain
from woodpecker.streaming.settings import DEFAULTS

PARTITIONS, SLICE_BYTES, FIRST_VCID, SEEDS = 32, 750_000, 1_000, 12


def fill(fold, count, tick):
    """Adds channels whose slices are as rounds leave them."""
    rng = random.Random(0)
    tokens = [rng.getrandbits(63) | JOINS_BIT for _ in range(count // PARTITIONS)]
    for token in tokens:
        size_bytes = PARTITIONS * SLICE_BYTES
        fold.archive_objects.put(ArchiveObject(token, tick, 0, size_bytes, size_bytes))
    for vcid in range(FIRST_VCID, FIRST_VCID + PARTITIONS):
        at, slices = (vcid - FIRST_VCID) * SLICE_BYTES, []
        for number, token in enumerate(tokens, 1_000):
            ends = number * 750, number * 750 + 750
            slices.append(Slice(
                token, at, SLICE_BYTES, 200, rng.getrandbits(64), *ends, *ends, tick, tick,
                tick // 1000, 750, SLICE_BYTES, end_index=9,
            ))  # fmt: skip
        fold.vchannels[vcid] = Vchannel(name=f"old-{vcid}", seq=0, tick=0)
        fold.offsets[vcid] = Offsets()
        fold.archives[vcid] = Archive(0, 0, 0, len(slices) * SLICE_BYTES, tuple(slices))


async def paused_s(count, seed, *, is_crash):
    """Returns how long a producer waits when its leader is killed or stopped."""
    cluster = SimulatedCluster(
        ModelBucket(Distance(seed=seed)), replace(DEFAULTS, expected_nodes=3)
    )
    await asyncio.gather(*(cluster.start(f"member-{number}") for number in range(3)))
    async with cluster.client() as client:
        channels = await client.create_channels(["a", "b", "c"])
        await asyncio.sleep(20)
        name, running = next(one for one in cluster.members.items() if not one[1].is_coordinator)
        channel = next(one for one in channels if one.pchannel in running.logs)
        owner = running.member.node.owners[channel.pchannel]
        async with channel.producer() as producer:
            await producer.send(b"")
            fill(owner.serving.sequencer.fold, count, cluster.bucket.runtime.now_us())
            await owner._upkeep.write_checkpoint()
            await producer.send(b"")
            if is_crash:
                cluster.crash(name)
            else:
                coordinator = next(one for one in cluster.members.values() if one.is_coordinator)
                await cluster._network.dialer().endpoint(coordinator.address).call(Drain(node=name))
            now, longest_s = asyncio.get_running_loop().time, 0.0
            while not is_crash and channel.pchannel in running.logs:
                began_s = now()
                await producer.send(b"")
                longest_s = max(longest_s, now() - began_s)
            began_s = now()
            await producer.send(b"")
            return max(longest_s, now() - began_s)


def main():
    for count in (1_000, 50_000):
        fill(fold := Fold(features=9, counted_from=0), count, time.time_ns() // 1000)
        data = encode_checkpoint(fold)
        encode_s, decode_s = (
            min(timeit.repeat(work, timer=time.process_time, number=1, repeat=3))
            for work in (lambda f=fold: encode_checkpoint(f), lambda d=data: decode_checkpoint(d))
        )
        crash_s, move_s = (
            mean(
                run_simulated(lambda n=count, s=seed, c=is_crash: paused_s(n, s, is_crash=c))
                for seed in range(SEEDS)
            )
            for is_crash in (True, False)
        )
        print(
            f"{count:6,} slices: checkpoint {len(data) / 1e6:.1f} MB, encoded in {1000 * encode_s:.0f} ms, "
            f"decoded in {1000 * decode_s:.0f} ms; crash {crash_s + decode_s:.2f} s, "
            f"handover {move_s + encode_s + decode_s:.2f} s",
            flush=True,
        )


if __name__ == "__main__":
    main()
