"""Nodes that send the requests about replicas by hand, to a cluster on virtual time."""

import asyncio
import functools
import inspect
from dataclasses import replace

from tests.unit.streaming.split_kit import run_cluster

from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.channel_snapshots import SnapshotPosition
from woodpecker.streaming.core.bookmarks import bookmark_of
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.records import KeepOptions, SnapshotFolder, SnapshotObject
from woodpecker.streaming.requests import Locate, replicas

TRIMS = KeepOptions(trims=True)


def on_cluster(test=None, *, members=1):
    """Run a test with a ``Service`` whose channel "rows" has two partitions."""
    if test is None:
        return functools.partial(on_cluster, members=members)

    @functools.wraps(test)
    def run(**others):
        async def scenario(cluster):
            await cluster.grow()
            async with cluster.store() as store:
                rows = await cluster.client.create_channel("rows", partitions=2)
                (first,) = (await cluster.ask(Locate(names=("rows",)))).channels
                await test(Service(cluster, store, rows, first.vcid), **others)

        run_cluster(scenario, members=members, timeout_s=200_000)

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return run


class Service:
    def __init__(self, cluster, store, rows, vcid):
        self.cluster, self.store, self.rows, self.vcid = cluster, store, rows, vcid
        self.ask, self.client = cluster.ask, cluster.client
        self.ends = {}
        self.rounds = 0

    def node(self, session="a", name="state", **options):
        return Node(self, session, name, **options)

    async def write(self):
        """Write a message to each partition, whose payload is the number of the round."""
        self.rounds += 1
        for number in range(self.rows.partitions):
            async with self.rows.partition(number).producer() as producer:
                self.ends[number] = (await producer.send(b"%d" % self.rounds)).after()

    async def rounds_left(self):
        return sorted({int(one.payload) async for one in self.rows.consume(end="tail")})

    async def objects(self, log=""):
        name = log or names.hidden_log(self.vcid)
        log_id = (await self.store.environment.catalog.read(name)).log_id
        return LogObjects(self.store.environment, name, log_id)

    async def stored(self, log=""):
        """Return the numbers of the saves that have an object."""
        found = await (await self.objects(log)).list(names.OBJECT_PREFIX)
        return sorted({int(obj.name.rpartition("/")[2][:20]) for obj in found})

    async def described(self, name="state"):
        (found,) = [one for one in await self.rows.replicas() if one.name == name]
        return found

    async def listed(self, name="state"):
        return [one.number for one in (await self.described(name)).snapshots if not one.is_retired]

    def terms(self):
        members = (side.member for side in self.cluster.town.sides.values())
        return [member.coordinator.leadership for member in members if member.coordinator.is_leader]

    async def replace_coordinator(self):
        sides = self.cluster.town.sides
        for slot, machine in list(self.cluster.machines.items()):
            if not machine.has_ended and sides[machine.name].member.coordinator.is_leader:
                self.cluster.kill(slot)
        await self.cluster.grow()


class Node:
    def __init__(self, service, session, name, *, keep=TRIMS, log=None, partition=None):
        self.service, self.session, self.keep, self.log = service, session, keep, log
        self.partitions = None if partition is None else [partition]
        channel = f"rows:{partition}" if partition else "rows"
        self.ref = replicas.ReplicaRef(channel=channel, name=name, is_whole=partition is None)
        self.known = 0

    def positions(self):
        ends = self.service.ends
        return [
            SnapshotPosition(at.seq, at.index, at.tick, at.low, at.term, at.origin.vcid)
            for at in map(ends.get, self.partitions or sorted(ends))
        ]

    async def register(self):
        await self.service.ask(replicas.RegisterReplica(replica=self.ref, keep=self.keep))

    async def begin(self, **fields):
        if self.log is not None:
            fields = {"log": self.log.name, "log_id": self.log.log_id} | fields
        reply = await self.service.ask(
            replicas.BeginSave(
                replica=self.ref,
                session=self.session,
                node=f"node {self.session}",
                keep=self.keep,
                known=self.known,
                **fields,
            )
        )
        self.known = reply.newest.number if reply.newest else self.known
        return reply

    async def upload(self, begun):
        """Store one part, and return the request that lists it with all of its base's."""
        part = SnapshotObject(name=names.part_name(begun.number, begun.token, 0), size=1_000)
        objects = await self.service.objects(begun.folder.log)
        await objects.put(begun.folder.prefix + part.name, bytes(part.size))
        return replicas.FinishSave(
            replica=self.ref,
            number=begun.number,
            token=begun.token,
            positions=self.positions(),
            size=part.size,
            objects=(part,),
        )

    async def finish(self, request):
        reply = await self.service.ask(request)
        self.known = reply.newest.number if reply.newest else self.known
        return reply

    async def save(self, rounds=1, *, is_incremental=False):
        """Write a round and save it, so many times. Return the last reply."""
        for _ in range(rounds):
            await self.service.write()
            begun = await self.begin()
            if begun.outcome == replicas.NEWER:
                begun = await self.begin()
            request = await self.upload(begun)
            if is_incremental and begun.base:
                request = replace(request, objects=(*request.objects, *begun.base.objects))
            reply = await self.finish(request)
            assert reply.outcome == replicas.LISTED
        return reply

    async def abort(self, begun):
        request = replicas.AbortSave(replica=self.ref, number=begun.number, token=begun.token)
        return await self.service.ask(request)

    async def load(self, **fields):
        request = replicas.BeginLoad(replica=self.ref, session=self.session, **fields)
        return await self.service.ask(request)

    async def follow(self):
        await self.service.ask(replicas.EndLoad(replica=self.ref, session=self.session))

    async def report(self, **fields):
        ends = self.service.ends
        fields = {"bookmark": bookmark_of(ends.values()) if ends else ""} | fields
        report = replicas.ReplicaReport(
            replica=self.ref, session=self.session, node=f"node {self.session}", **fields
        )
        return await self.service.ask(replicas.ReportReplicas(reports=[report]))

    async def keep_reporting(self, seconds, every_s=5, **fields):
        for _ in range(seconds // every_s):
            await asyncio.sleep(every_s)
            await self.report(**fields)


def full_name(folder: SnapshotFolder, obj: SnapshotObject) -> str:
    return folder.prefix + obj.name
