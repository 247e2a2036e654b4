"""Disks of their own for tests."""

import os
import subprocess

import pytest


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 40 MiB, really full when it is full."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to mount a small tmpfs: run the tests as root")
    path = tmp_path / "small"
    path.mkdir()
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", str(path)],
        check=False,
        capture_output=True,
    )
    if done.returncode:
        pytest.skip(f"tmpfs cannot be mounted here: run the tests where it can ({done.stderr!r})")
    yield path
    subprocess.run(["umount", "--lazy", str(path)], check=True)
