"""The disk space that bulk data must leave free.

A service has to write in order to free space: records, checkpoints, metadata and a new segment. If
messages could take the last byte of a disk, deleting them would be impossible.
"""

from __future__ import annotations

import shutil
from pathlib import Path

HEADROOM_BYTES = 128 << 20


def free_and_headroom(path: Path) -> tuple[int, int]:
    """Return the free bytes and the headroom of the disk for a file, which need not exist yet.

    Raises: OSError.
    """
    usage = shutil.disk_usage(next((one for one in path.parents if one.exists()), path))
    return usage.free, min(HEADROOM_BYTES, usage.total // 4)
