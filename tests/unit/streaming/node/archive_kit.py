"""Damages a leader's archive, watches its requests and records, and gives it a small disk."""

import asyncio

from tests.simulation.small_disk import Disk
from tests.unit.streaming.node.kit import VCID

from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import ChangeArchives
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.node.archive.joining import Join
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.sequencer import Sequencer

# With `fill`, each batch of three messages is a block, and each slice has two of them.
TWO_BLOCKS = {"archive_block_bytes": 1, "archive_built_bytes": 1000}
# With objects of this size, the disks below are short and tight.
DISK_OBJECTS = {"archive_object_bytes": 32_000}
SHORT_BYTES, TIGHT_BYTES = 800_000, 150_000


def pace_of(member):
    leader = member.leader
    return ArchivePace(leader.runtime, leader.context.archive_budget, Work.MERGING)


def join_of(member, slices):
    policy = member.leader.sequencer.fold.policies.of(VCID)
    return Join(member.leader, pace_of(member), VCID, slices, policy)


def object_of(member, one):
    return name_of(member.leader.sequencer.fold.archive_objects[one.token])


async def rewrite(cluster, name, change):
    objects = cluster.log.objects
    data = bytes(await objects.get(name))
    await objects.delete(name)
    await objects.put(name, change(data))


async def spoil(cluster, *offsets):
    """Change one byte in each of these messages of `fill`."""
    for one in await cluster.log.objects.list("archive/"):
        for mark in (b"<%d>" % offset for offset in offsets):
            await rewrite(cluster, one.name, lambda data, m=mark: data.replace(m, b"?" + m[1:]))


async def verifier_of(cluster):
    return ArchiveVerifier(Lineage(await cluster.reader()), cluster.admin, cluster.runtime)


async def verified(cluster, member, vcid=VCID):
    await member.leader.settled()
    await (await verifier_of(cluster)).verify(vcid, found := Verified())
    return found


def archive_reads(member):
    return sum(op == "get" and "/archive/" in key for op, key in member.site.on_objects.requests)


def watch_records(monkeypatch):
    """Return a list that collects every record which changes an archive from now on."""
    records, write_entry = [], Sequencer.write_entry

    def watched(sequencer, body, **options):
        if isinstance(body, ChangeArchives):
            records.append(body)
        return write_entry(sequencer, body, **options)

    monkeypatch.setattr(Sequencer, "write_entry", watched)
    return records


async def put_on_disk(member, total_bytes):
    """Let the leader measure a disk. Its free space changes only with ``others_bytes``."""
    disk = member.site.env.disks = member.leader.context.disks.disks = Disk(total_bytes)
    await asyncio.sleep(2)
    return disk
