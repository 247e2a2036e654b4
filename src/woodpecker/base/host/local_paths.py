"""Guards against mistakes in the files that users name: a URL for a path, or a huge file."""

import os
import re
from pathlib import Path
from typing import BinaryIO

from woodpecker.errors import InvalidRequest

# ``Path`` turns two slashes into one, and on Windows into a backslash. One letter is a drive.
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+):(//|[/\\])")
_KNOWN = {"file", "memory", "s3", "s3a", "gs", "gcs", "az", "abfs", "abfss", "oss", "cos", "wp",
          "etcd", "http", "https", "ftp", "sftp", "hdfs"}  # fmt: skip


def scheme_of(path: str | os.PathLike[str]) -> str:
    """Return the scheme if this is a URL, or was one before it became a ``Path``. Otherwise ""."""
    found = _SCHEME.match(os.fspath(path))
    return found[1] if found and (found[2] == "//" or found[1].lower() in _KNOWN) else ""


def local_path(path: str | os.PathLike[str], what: str) -> Path:
    """Return the path of a local file or directory.

    Args:
        what: names the argument in the error, which does not repeat the URL and its secrets.

    Raises: InvalidRequest: it is a URL.
    """
    if scheme := scheme_of(path):
        raise InvalidRequest(f"{what} needs a local path, not a URL ({scheme}://...)")
    return Path(path)


def read_small(source: Path | BinaryIO, what: str, most_mib: int = 1) -> bytes:
    """Read a file or stream that must fit into memory, such as a key.

    Raises: InvalidRequest, which begins with ``what``: it is too large. OSError.
    """
    if isinstance(source, Path):
        with source.open("rb") as file:
            return read_small(file, what, most_mib)
    data = source.read((most_mib << 20) + 1)
    if len(data) > most_mib << 20:
        raise InvalidRequest(
            f"{what} is larger than {most_mib} MiB, which is too large for its purpose: check "
            "that it is the right file"
        )
    return data
