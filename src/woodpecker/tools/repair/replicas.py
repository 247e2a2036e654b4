"""Lists a replica's snapshots again, if its log or channel has been trimmed past those that the metadata lists."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from woodpecker.app.replica_checks import read_channels
from woodpecker.app.unadopted_replicas import can_start, followed_by, is_usable
from woodpecker.errors import Corrupt, NotFound, WoodpeckerError
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import records
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.snapshots import PART_BYTES
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.channel_snapshots import HEAD, Head, Listing
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import is_hidden, service_of
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.tools.repair.channel_replicas import relist_channel
from woodpecker.tools.repair.report import Findings


async def relist_snapshots(env: Environment, manifest: Manifest, *, dry_run: bool) -> Findings:
    """Give each replica that cannot start its newest complete snapshot."""
    findings, objects = Findings(), LogObjects(env, manifest.name, manifest.log_id)
    if manifest.deleting or not manifest.trim_point:
        return findings
    sizes = {obj.name: obj.size for obj in await objects.list(snapshots.OBJECT_PREFIX)}
    for replica, found in snapshots.newest_complete(sizes, PART_BYTES).items():
        prefix = snapshots.prefix_of(replica)
        if any(stored.startswith(prefix) and stored.endswith(HEAD) for stored in sizes):
            continue  # it is the replica of a channel
        name = snapshots.CURSOR_PREFIX + replica
        cursor = (await cursors_of(env).load(manifest.log_id, name)).cursor
        kept = () if cursor is None else records.decode_snapshots(cursor.data, where=name)
        if snapshots.can_restore(kept, replica, sizes, manifest.trim_point):
            continue
        what = f"replica {replica!r} of log {manifest.name!r}"
        if found.seq < manifest.trim_point or not snapshots.still_valid((found,), manifest.losses):
            findings.unknown.append(f"the state of {what}, which has no usable snapshot")
            continue
        findings.changes.append(f"{what} gets back its snapshot at seq {found.seq}")
        if not dry_run:
            await _relist(env, manifest, replica, found)
    return findings


async def relist_for_channels(
    env: Environment, manifests: Iterable[Manifest], *, dry_run: bool
) -> Findings:
    """Give the replicas of channels the snapshots that their lists lack."""
    findings, channels, manifests = Findings(), None, list(manifests)
    if any(is_hidden(manifest) and not manifest.is_tombstone for manifest in manifests):
        channels = await _channels_if_readable(env)
        for topic in channels.topics.values():
            try:
                findings.add(await relist_channel(env, channels, topic, dry_run=dry_run))
            except WoodpeckerError as error:
                # A plan has already noted the logs that it must repair first.
                if not (dry_run and isinstance(error, StaleMetadata)):
                    findings.problems.append(f"the replicas of channel {topic.name!r}: {error}")
    for manifest in manifests:
        if manifest.deleting or service_of(manifest):
            continue
        log = SnapshotLog(env, manifest.name, manifest.log_id)
        heads = await log.stored_heads()
        # A name whose list belongs to another channel keeps that list.
        listings = {head.owner.name: Listing(owner=head.owner) for head in heads}
        for existing, is_fenced in (await log.all_listings()).items():
            listings[existing.owner.name] = existing
            if is_fenced:
                del listings[existing.owner.name]
        for listing in listings.values():
            channels = channels or await _channels_if_readable(env)
            findings.add(await _relist_unadopted(log, listing, heads, channels, dry_run=dry_run))
    return findings


async def _channels_if_readable(env: Environment) -> Channels:
    # Until the service is repaired, a plan can only look for snapshots that are gone.
    with suppress(Corrupt, NotFound):
        return await read_channels(env)
    return Channels()


async def _relist_unadopted(
    log: SnapshotLog, listing: Listing, heads: list[Head], channels: Channels, *, dry_run: bool
) -> Findings:
    owner = listing.owner
    # On a running store, a saver may have replaced the list since it was read.
    if await can_start(log, listing, channels) or await log.kept(owner) != listing.kept:
        return Findings()
    unlisted = [
        candidate
        for candidate in heads
        if candidate.owner == owner and candidate.snapshot not in listing.kept
    ]
    for head in sorted(unlisted, key=lambda candidate: candidate.snapshot.seq, reverse=True):
        if await is_usable(log, head, channels):
            if not dry_run:
                await log.swap(owner, listing.kept, (head.snapshot,))
            text = f"{owner} gets back its snapshot {head.snapshot.seq} in log {log.name!r}"
            return Findings(changes=[text])
    if not listing.kept and followed_by(owner, channels) is None:
        return Findings()
    return Findings(unknown=[f"the state of {owner}, which has no usable snapshot"])


async def _relist(
    env: Environment, manifest: Manifest, replica: str, found: snapshots.StoredSnapshot
) -> None:
    objects, digest = LogObjects(env, manifest.name, manifest.log_id), Checksum()
    for part in snapshots.part_names(replica, found):
        digest.update(await objects.get(part))
    data = records.encode_snapshots((replace(found, digest=digest.hex),))
    cursor = records.Cursor(position=found.seq, data=data)
    await cursors_of(env).change(
        manifest.log_id, snapshots.CURSOR_PREFIX + replica, lambda _: cursor
    )
