"""The released version, for tests of what it shares with this one."""

import io
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest
from tests.processes import clean_env

ROOT = Path(__file__).resolve().parents[2]
RELEASED = "73890b9"


def released_env(directory, release=RELEASED, folders=("src",)):
    """Where processes find the source of the released version; they run with the libraries of this one."""
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        pytest.skip("needs a git clone of the project with its history")
    packed = subprocess.run(
        ["git", "archive", release, *folders], cwd=ROOT, check=True, capture_output=True
    )
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(directory / "released")
    return clean_env(PYTHONPATH=str(directory / "released" / "src"))
