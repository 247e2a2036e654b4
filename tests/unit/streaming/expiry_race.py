"""Writers that race with expiry, conditional deletions and new channels of the same name [C1811].

Every acknowledged message must be in its channel at the end, or have been read by the caller that
deleted it, or have been left alone for the channel's whole ``expire_after_s``.
"""

import asyncio
import random
from collections import Counter, defaultdict
from contextlib import suppress

import woodpecker as wp

EXPIRE_AFTER_S = 2
EXPIRING, DELETED = ["idle0", "idle1", "idle2"], ["read0", "read1", "read2"]


class Race:
    """``gone_s`` is filled by the caller, who knows best when a channel was deleted."""

    def __init__(self, client, seed):
        self.client, self.rng = client, random.Random(seed)
        self.now_s = asyncio.get_running_loop().time
        self.acknowledged = defaultdict(dict)  # by name and vcid, when each payload was sent
        self.released = defaultdict(set)  # what a deletion that may have succeeded had read
        self.gone_s = {}  # by vcid
        self.outcomes = Counter()
        self.is_over = False

    async def around(self, disturbance):
        """Let all callers run until a while after ``disturbance`` has ended."""
        async with asyncio.TaskGroup() as group:
            for name in EXPIRING:
                group.create_task(self.write(name, "a"))
            for name in DELETED:
                for work in (self.write(name, "a"), self.write(name, "b"), self.delete(name)):
                    group.create_task(work)
            await disturbance
            await asyncio.sleep(5)
            self.is_over = True

    async def has_ended(self):
        """Return whether all channels with an expiry are known to be gone."""
        vcids = {vcid for name, vcid in self.acknowledged if name in EXPIRING}
        left = await self.client.list_channels()
        return vcids <= self.gone_s.keys() and set(left).isdisjoint(EXPIRING)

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
        # Nothing is left half deleted.
        for name in (*EXPIRING, *DELETED):
            async with (await self.client.create_channel(name, exist_ok=True)).producer() as new:
                await new.send(b"last")
        assert all(self.outcomes[one] for one in ("deleted", "refused", "expired")), self.outcomes
