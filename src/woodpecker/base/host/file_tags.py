"""Tags files with empty extended attributes. Python has those only on Linux.

On other systems no file ever has a tag. Every function may raise OSError.
"""

import os
import sys
from pathlib import Path


def add_tag(fd: int, tag: str) -> None:
    """Give an open file the tag."""
    if sys.platform == "linux":
        os.setxattr(fd, tag, b"")


def has_tag(path: Path, tag: str) -> bool:
    """Return whether the file has the tag."""
    return sys.platform == "linux" and tag in os.listxattr(path)


def remove_tag(path: Path, tag: str) -> None:
    """Remove a tag that the file has."""
    if sys.platform == "linux":
        os.removexattr(path, tag)
