"""Adds up what the logs in each directory report about their disk."""

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.streaming.frames import DiskStatus
from woodpecker.streaming.requests import PchannelInfo


def disks_of(pchannels: Iterable[PchannelInfo]) -> list[DiskStatus]:
    """Return one status for each directory, sorted by name."""
    found: dict[str, DiskStatus] = {}
    for disk in (
        pchannel.status.disk for pchannel in pchannels if pchannel.status and pchannel.status.disk
    ):
        known = found.get(disk.directory) or DiskStatus(free_bytes=disk.free_bytes)
        found[disk.directory] = replace(
            disk,
            free_bytes=min(known.free_bytes, disk.free_bytes),
            retained_bytes=known.retained_bytes + disk.retained_bytes,
            copying_bytes=known.copying_bytes + disk.copying_bytes,
            deleting_bytes=known.deleting_bytes + disk.deleting_bytes,
            limit_bytes=known.limit_bytes + disk.limit_bytes,
        )
    return [found[name] for name in sorted(found)]


def capacity_of(disk: DiskStatus) -> int:
    """Return the part of a disk that the service uses or can use, which leaves out other files."""
    return disk.free_bytes + disk.retained_bytes + disk.copying_bytes + disk.deleting_bytes
