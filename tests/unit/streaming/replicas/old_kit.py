"""Stores snapshots as the replicas of 0.6.0 did. The state is that of ``kit.Rows``."""

import json
from dataclasses import replace

from woodpecker.log.cursor import cursors_of
from woodpecker.log.formats import records
from woodpecker.log.rules import channel_snapshots, snapshots
from woodpecker.log.rules.channel_snapshots import Head, Listing, Owner, SnapshotPosition
from woodpecker.log.rules.snapshots import StoredSnapshot
from woodpecker.streaming.client.subscriptions.admin import create_everywhere


class OldSaver:
    """Writes a round of messages for each snapshot, keeps two snapshots, and trims."""

    def __init__(self, channel, log, name="state"):
        self.channel, self.log, self.name = channel, log, name
        self.seen, self.heads, self.owner = [], [], None
        self._env = log.objects._env

    @property
    def subscription(self):
        return self.owner.subscription_in(self.log.name)

    async def open(self):
        layout = self.channel._layout
        first = layout.first
        self.owner = Owner(
            replica=self.name,
            channel=f"{first.name}:0" if layout.is_first_alone else first.name,
            created_tick=(await layout.read_point(first)).created_tick,
            is_whole=layout.is_whole,
        )
        await self._list()
        if layout.is_first_alone:
            await layout.confine(self.subscription)
        admins = dict(zip(layout.partitions, await self.channel._admins(), strict=True))
        await create_everywhere(layout, admins.__getitem__, self.subscription)
        return self

    async def save(self, rounds, *, trims=True):
        for name in rounds:
            ends = []
            for number in range(count := self.channel.partitions):
                partition = self.channel.partition(number) if count > 1 else self.channel
                async with partition.producer() as producer:
                    ends.append((await producer.send(f"{name}{number}".encode())).after())
                self.seen.append(f"{name}{number}")
            await self._store(ends)
            if len(self.heads) == 2:
                await self._release(trims=trims)
        return self

    async def _store(self, ends):
        data, owner = json.dumps(self.seen).encode(), self.owner
        number = self.heads[0].snapshot.seq + 1 if self.heads else 1
        stored = StoredSnapshot(
            seq=number, token=self._env.runtime.token(), parts=2, digest=records.digest_of(data)
        )
        points = [await self.channel._layout.read_point(x) for x in self.channel._layout.partitions]
        places = tuple(
            SnapshotPosition(
                at.seq, at.index, at.tick, at.low, at.term, at.origin.vcid, point.created_tick
            )
            for at, point in zip(ends, points, strict=True)
        )
        head = Head(owner=owner, snapshot=stored, places=places, messages=len(self.seen))
        for name, part in zip(self.objects_of(head), (data[:3], data[3:]), strict=False):
            await self.log.objects.put(name, part)
        await self.log.objects.put(self.objects_of(head)[-1], records.encode_snapshot_head(head))
        evicted, self.heads = self.heads[1:], [head, *self.heads[:1]]
        await self._list()
        for old in evicted:
            await self.log.objects.delete(*self.objects_of(old))

    def objects_of(self, head):
        name, stored = self.owner.name, head.snapshot
        return [*snapshots.part_names(name, stored), channel_snapshots.head_name(name, stored)]

    async def _list(self):
        """Raises: InvalidRequest: the list is fenced."""
        listing = Listing(owner=self.owner, kept=tuple(head.snapshot for head in self.heads))

        def decide(found):
            if found is not None:
                records.decode_listing(found.data)
            cursor = found or records.Cursor(position=0)
            return replace(cursor, data=records.encode_listing(listing))

        name = snapshots.CURSOR_PREFIX + self.owner.name
        await cursors_of(self._env).change(self.log.log_id, name, decide)

    async def _release(self, *, trims):
        for admin, at in zip(await self.channel._admins(), self.heads[-1].places, strict=True):
            state = await admin.state(self.subscription, create=True)
            await admin.commit(state, replace(state.done, seq=at.seq, index=at.index, low=at.low))
        if trims:
            await self.channel.trim("latest")
