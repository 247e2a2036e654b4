"""Writers race with expiry, conditional deletions and new channels of the same name [C1811].

Three members are killed in turn, and their log is split. Every acknowledged message must be in its
channel at the end, or have been read by the caller that deleted it, or have been left alone for the
channel's whole ``expire_after_s``.
"""

import asyncio
import random
from collections import Counter, defaultdict
from contextlib import suppress

import pytest
from tests.seeds import seeds
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.streaming.core.refusals import Refused

pytestmark = pytest.mark.deep

EXPIRE_AFTER_S = 2
EXPIRING, DELETED = ["idle0", "idle1", "idle2"], ["read0", "read1", "read2"]


class Race:
    def __init__(self, cluster, seed):
        self.cluster, self.client, self.rng = cluster, cluster.client, random.Random(seed)
        self.now_s = asyncio.get_running_loop().time
        self.acknowledged = defaultdict(dict)  # by name and vcid, when each payload was sent
        self.released = defaultdict(set)  # what a deletion that may have succeeded had read
        self.gone_s = {}  # when a channel was first missing from all logs
        self.outcomes = Counter()
        self.is_over = False

    async def write(self, name, writer):
        options = {"expire_after_s": EXPIRE_AFTER_S} if name in EXPIRING else {}
        for number in range(1_000_000):
            if self.is_over:
                return
            payload, sent_s = f"{writer}.{number}".encode(), self.now_s()
            with suppress(wp.WoodpeckerError):
                channel = await self.client.create_channel(name, exist_ok=True, **options)
                async with channel.producer() as producer:
                    await asyncio.sleep(self.pause_s(name))
                    sent_s = self.now_s()
                    await producer.send(payload)
                    self.acknowledged[name, channel.vcid][payload] = sent_s
            await asyncio.sleep(0.01)

    def pause_s(self, name):
        return self.rng.uniform(1.5, 5.5) if name in EXPIRING else self.rng.uniform(0, 1)

    async def delete(self, name):
        while not self.is_over:
            await asyncio.sleep(self.rng.uniform(0, 1))
            with suppress(wp.WoodpeckerError):
                channel = await self.client.open_channel(name)
                seen = [one async for one in channel.consume(end="tail")]
                if not seen:
                    continue
                await asyncio.sleep(self.rng.uniform(0, 0.4))
                try:
                    await self.client.delete_channel(name, unchanged_since=seen[-1].position)
                    self.outcomes["deleted"] += 1
                except wp.Conflict, wp.InvalidRequest:
                    self.outcomes["refused"] += 1
                    continue
                except wp.WoodpeckerError:
                    self.outcomes["unknown"] += 1
                self.released[name, channel.vcid] |= {bytes(one.payload) for one in seen}

    async def watch(self):
        while True:
            await asyncio.sleep(0.05)
            for leader in self.cluster.leaders.values():
                # A successor may lack a deletion that was not durable.
                if leader.sequencer.acked == leader.sequencer.fold.next_seq:
                    for vcid in leader.sequencer.fold.deleted:
                        self.gone_s.setdefault(vcid, self.now_s())

    async def disturb(self):
        cluster, rng = self.cluster, self.rng
        for step in rng.sample(["kill", "kill", "kill", "split"], 4):
            await asyncio.sleep(rng.uniform(5, 9))
            if step == "kill":
                cluster.kill(rng.choice([*cluster.machines, cluster.leaders["p0"].context.node]))
                await asyncio.sleep(rng.uniform(0, 3))
                await cluster.grow()
                continue
            while not (await cluster.layout()).splits:
                leader = max(
                    cluster.leaders.values(), key=lambda one: len(one.sequencer.fold.vchannels)
                )
                node = rng.choice(sorted(cluster.machines.keys() - {leader.context.node}))
                with suppress(Refused):
                    await cluster.split(
                        leader.name, **{node: list(leader.sequencer.fold.vchannels)[1::2]}
                    )
                await cluster.settle()

    async def check(self):
        for (name, vcid), sent in self.acknowledged.items():
            kept = set()
            with suppress(wp.NotFound):
                channel = await self.client.open_channel(name)
                if channel.vcid == vcid:
                    kept = {bytes(one.payload) async for one in channel.consume(end="tail")}
            if name in DELETED:
                assert sent.keys() <= kept | self.released[name, vcid], (name, vcid)
            else:
                assert self.gone_s[vcid] >= max(sent.values()) + EXPIRE_AFTER_S, (name, vcid)
                self.outcomes["expired"] += 1


@pytest.mark.parametrize("seed", seeds(3, slow=30))
def test_no_acknowledged_message_is_lost_with_an_earlier_deletion(seed):
    async def scenario(cluster):
        race = Race(cluster, seed)
        await cluster.client.create_channels(["stays0", "stays1"])
        await cluster.grow()
        watching = asyncio.ensure_future(race.watch())
        async with asyncio.TaskGroup() as group:
            for name in EXPIRING:
                group.create_task(race.write(name, "a"))
            for name in DELETED:
                for work in (race.write(name, "a"), race.write(name, "b"), race.delete(name)):
                    group.create_task(work)
            await race.disturb()
            await asyncio.sleep(5)
            race.is_over = True
        await asyncio.sleep(30)
        watching.cancel()
        await race.check()
        left = set(await cluster.client.list_channels())
        assert left.isdisjoint(EXPIRING)
        # Nothing is left half deleted.
        for name in (*EXPIRING, *DELETED):
            async with (await cluster.client.create_channel(name, exist_ok=True)).producer() as new:
                await new.send(b"last")
        assert all(race.outcomes[one] for one in ("deleted", "refused", "expired")), race.outcomes

    run_cluster(scenario, seed=seed, timeout_s=1_800)
