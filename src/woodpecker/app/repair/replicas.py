"""Lists a replica's snapshots again, if the log has been trimmed past those that the metadata lists."""

from __future__ import annotations

from dataclasses import replace

from woodpecker.app.repair.report import Findings
from woodpecker.client.cursor import cursors_of
from woodpecker.client.environment import Environment
from woodpecker.client.objects import LogObjects
from woodpecker.client.snapshots import PART_BYTES
from woodpecker.codec import records
from woodpecker.codec.checksum import Checksum
from woodpecker.core import snapshots
from woodpecker.core.manifest import Manifest


async def relist_snapshots(env: Environment, manifest: Manifest, *, dry_run: bool) -> Findings:
    """Give each replica that cannot start its newest complete snapshot."""
    findings, objects = Findings(), LogObjects(env, manifest.name, manifest.log_id)
    if manifest.deleting or not manifest.trim_point:
        return findings
    sizes = {one.name: one.size for one in await objects.list(snapshots.OBJECT_PREFIX)}
    for replica, found in snapshots.newest_complete(sizes, PART_BYTES).items():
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


async def _relist(
    env: Environment, manifest: Manifest, replica: str, found: snapshots.Snapshot
) -> None:
    objects, digest = LogObjects(env, manifest.name, manifest.log_id), Checksum()
    for part in snapshots.part_names(replica, found):
        digest.update(await objects.get(part))
    data = records.encode_snapshots((replace(found, digest=digest.hex),))
    cursor = records.Cursor(position=found.seq, data=data)
    await cursors_of(env).change(
        manifest.log_id, snapshots.CURSOR_PREFIX + replica, lambda _: cursor
    )
