"""Creates and syncs directories, so that the names in them survive a power failure."""

import os
import sys
from pathlib import Path

from woodpecker.base.host.permissions import DIRECTORY_MODE, fit_directory
from woodpecker.base.host.syncs import sync_file


def sync_directory(path: str | Path) -> None:
    """Make the names in a directory durable. Raises: OSError."""
    if sys.platform == "win32":
        # Python cannot open a directory there. Windows has no local stores, only exported files.
        return
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, durably. Raises: OSError."""
    if path.is_dir():
        return
    make_directory(path.parent)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)
    fit_directory(path)
    sync_directory(path.parent)
