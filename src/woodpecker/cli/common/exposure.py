"""Detects secret files that other users of this machine can read, and warns about them."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from pathlib import Path
from urllib.parse import unquote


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


def warn_of_readable_secret(metadata_url: str) -> None:
    """Warn if other users of this machine can read the cluster's secret, which lets them past all grants."""
    scheme, _, place = metadata_url.partition("://")
    if scheme not in ("sqlite", "file"):
        return
    path = Path(place if scheme == "sqlite" else unquote(place))
    # SQLite keeps recent writes in files beside its database. Only a store's directory is ours to close.
    target = shlex.quote(str(path.parent if path.name == "metadata.sqlite" else path))
    target += "" if scheme == "file" or path.name == "metadata.sqlite" else "*"
    warn_if_readable(path, target)


def warn_if_readable(secret_file: Path, to_close: str) -> None:
    """Warn if others can read this file. ``to_close`` is the quoted path that needs ``chmod``."""
    if others_can_read(secret_file):
        print(
            "warning: other users of this machine can read the cluster's secret in "
            f"{secret_file}, which grants every permission: run `chmod o-rwx {to_close}`, "
            "then `woodpecker cluster secret --renew`",
            file=sys.stderr,
        )
