"""Earlier releases: the previous one as a peer, and any one as the writer of stored data.

A program that runs with a release's source can import only what that release has.
"""

import io
import shutil
import subprocess
import tarfile
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import pytest
from tests.processes import clean_env

ROOT = Path(__file__).resolve().parents[2]
PREVIOUS, PREVIOUS_VERSION = "5465d469", "0.7.0"


def unpack(release, target, *folders):
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        pytest.skip("needs a git clone of the project with its history")
    packed = subprocess.run(
        ["git", "archive", release, *folders], cwd=ROOT, check=True, capture_output=True
    )
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extractall(target, filter="fully_trusted")


def released_env(release=PREVIOUS):
    """Where processes find the source of the released version; they run with the libraries of this one.

    All tests share one copy of a release, because compiling it takes seconds.
    """
    shared = ROOT / ".cache/released" / release
    if not shared.exists():
        unpacked = shared.with_name(f"{release}.{uuid4().hex}")
        unpack(release, unpacked, "src")
        # Another worker may have been quicker.
        with suppress(OSError):
            unpacked.rename(shared)
    return clean_env(PYTHONPATH=str(shared / "src"))
