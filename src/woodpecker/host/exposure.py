"""Finds out whether other users of this machine can read a file."""

from __future__ import annotations

import os
import stat
from pathlib import Path


def others_can_read(path: Path) -> bool:
    """Whether users who are neither the owner nor in the file's group can read it."""
    if os.name != "posix":
        return False
    try:
        real = path.resolve()
        mode = real.stat().st_mode
        ways = [parent.stat().st_mode for parent in real.parents]
    except OSError:
        return False
    needed = stat.S_IROTH | (stat.S_IXOTH if stat.S_ISDIR(mode) else 0)
    return mode & needed == needed and all(way & stat.S_IXOTH for way in ways)
