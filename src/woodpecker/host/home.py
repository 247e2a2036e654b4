"""Home directories, which users of containers often have none of."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from woodpecker.errors import InvalidRequest


def home_of(environ: Mapping[str, str]) -> Path | None:
    """The home of whoever runs this; None: HOME is not set, and the system does not know this user."""
    if environ.get("HOME"):
        return Path(environ["HOME"])
    try:
        return Path.home()
    except RuntimeError:
        return None


def expanded(path: str | os.PathLike[str]) -> Path:
    """A path in which ``~`` may stand for a home. Raises: InvalidRequest: there is no such home."""
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise InvalidRequest(
            f"{os.fspath(path)}: there is no such home: write the path in full"
        ) from None
