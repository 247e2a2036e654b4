"""Measures a disk, and keeps a part of it in a file. ``log/rules/disk_space.py`` has the rules. Blocks."""

import os
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from woodpecker.base.host.permissions import FILE_MODE, fit_in
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.rules.disk_space import DiskSpace, headroom_of

SET_ASIDE_FILE = "freeing-reserve"


def measure_disk(path: Path) -> DiskSpace:
    """Measure the disk for a file, which need not exist yet. Raises: OSError."""
    usage = shutil.disk_usage(next((parent for parent in path.parents if parent.exists()), path))
    return DiskSpace(
        total_bytes=usage.total, free_bytes=usage.free, headroom_bytes=headroom_of(usage.total)
    )


def measure_store(path: Path, directory: Path) -> DiskSpace:
    """Like ``measure_disk``, but also find what is set aside in a directory."""
    disk = measure_disk(path)
    with suppress(FileNotFoundError):
        return replace(disk, aside_bytes=(directory / SET_ASIDE_FILE).stat().st_size)
    return disk


def set_aside(directory: Path, size_bytes: int) -> None:
    """Make a file in a directory hold this much, or delete it for 0. Raises: OSError.

    Any number of processes may do this at once, because nobody reads the file.
    """
    path = directory / SET_ASIDE_FILE
    if not size_bytes:
        path.unlink(missing_ok=True)
        return
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
    try:
        fit_in(fd, directory)
        if (held_bytes := os.fstat(fd).st_size) < size_bytes:
            DataFile(fd, path, is_direct=False).allocate(held_bytes, size_bytes)
        else:
            os.ftruncate(fd, size_bytes)
    finally:
        os.close(fd)
