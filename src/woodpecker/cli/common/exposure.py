"""Warns about secret files that other users of this machine can read."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from urllib.parse import unquote

from woodpecker.host.exposure import others_can_read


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
