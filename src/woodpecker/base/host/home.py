"""Finds home directories, which users in containers often do not have."""

import os
from collections.abc import Mapping
from pathlib import Path

from woodpecker.base.host.local_paths import local_path
from woodpecker.errors import InvalidRequest


def home_of(environ: Mapping[str, str]) -> Path | None:
    """Return the user's home, or None if HOME is unset and the system does not know the user."""
    if environ.get("HOME"):
        return Path(environ["HOME"])
    try:
        return Path.home()
    except RuntimeError:
        return None


def expanded(path: str | os.PathLike[str]) -> Path:
    """Expand ``~`` in a path. Raises: InvalidRequest: it is a URL, or there is no such home."""
    try:
        return local_path(path, "a file or directory").expanduser()
    except RuntimeError:
        raise InvalidRequest(
            f"{os.fspath(path)}: there is no such home directory: write the path in full"
        ) from None
