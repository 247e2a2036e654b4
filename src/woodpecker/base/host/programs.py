"""Finds the third-party servers that Woodpecker can start for development and tests.

The search covers the path first, then the folder that ``make servers`` fills in a clone.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from woodpecker.errors import NotFound

MADE = Path(__file__).resolve().parents[4] / ".cache" / "servers" / "bin"  # Only in a clone.
_SOURCES = {
    "etcd": "apt install etcd-server",
    "etcdctl": "apt install etcd-client",
    "weed": "SeaweedFS, from conda-forge or github.com/seaweedfs/seaweedfs/releases",
    "minio": "minio-server, from conda-forge",
    "rclone": "1.65 or newer, from conda-forge or rclone.org/downloads",
    "fake-gcs-server": "go install github.com/fsouza/fake-gcs-server@latest",
}
# Programs begin with these bytes on Linux, on macOS, and on macOS if built for several CPUs.
_MAGICS = (b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")


def how_to_get(name: str) -> str:
    """Return one line that explains how to install a missing program."""
    return f"no {name} on the path: {_SOURCES[name]} (in a clone: make servers)"


HOW_TO_GET_ETCD = how_to_get("etcd")
HOW_TO_GET_S3 = how_to_get("weed")


class ProgramMissing(NotFound):
    """A third-party server is not installed. The message says how to get it."""


def find_program(name: str) -> Path | None:
    """Return the path of a program, or None if it is not installed."""
    return next(_found(name), None)


def require_program(name: str) -> Path:
    """Return the path of a program. Raises: ProgramMissing."""
    found = find_program(name)
    if found is None:
        raise ProgramMissing(how_to_get(name))
    return found


def find_etcd() -> Path | None:
    """Return the path of the etcd to use, or None."""
    return find_program("etcd")


def find_newer_etcd() -> Path | None:
    """Return an etcd from ``make servers``, or None. Debian's is older."""
    return next((path for path in _found("etcd") if path.parent not in _system()), None)


def find_weed() -> Path | None:
    """Return the path of SeaweedFS (``weed``), or None."""
    return find_program("weed")


@cache
def weed_alone(program: Path) -> tuple[str, ...]:
    """Return the arguments that make ``weed mini`` serve S3 only.

    Newer versions would otherwise start more services on ports of their own.
    """
    done = subprocess.run(  # noqa: S603  a program that was found
        [program, "mini", "-h"], capture_output=True, text=True, check=False
    )
    flags = ["-webdav=false", "-admin.ui=false", "-master.telemetry=false"]
    others = ("s3.port.iceberg", "s3.port.lance")
    return (*flags, *(f"-{name}=0" for name in others if name in done.stderr + done.stdout))


def _system() -> list[Path]:
    return [Path(folder) for folder in (*os.get_exec_path(), "/usr/bin", "/usr/local/bin")]


def _found(name: str) -> Iterator[Path]:
    for folder in (*_system(), MADE, Path(sys.executable).parent):
        if _is_program(folder / name):
            yield folder / name


def _is_program(path: Path) -> bool:
    # Skip the wrapper scripts that packages install, because a signal would stop only the script.
    if shutil.which(str(path)) is None:
        return False
    with path.open("rb") as file:
        return file.read(4) in _MAGICS
