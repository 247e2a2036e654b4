"""Fixtures of the tests that also run on macOS and Windows.

Windows can start neither a server nor SeaweedFS, so ``PORTABLE_SERVER`` and ``PORTABLE_BUCKET``
may give the address and the URL of running ones.
"""

import asyncio
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

collect_ignore = {
    "darwin": ["test_windows.py"],
    "win32": ["test_macos.py", "test_directories.py"],
}.get(sys.platform, ["test_macos.py", "test_windows.py"])


def pytest_collection_modifyitems(items):
    """A share names its files, and pytest then collects them in spite of ``collect_ignore``."""
    ignored = {Path(__file__).with_name(name) for name in collect_ignore}
    items[:] = [item for item in items if item.path not in ignored]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The address of a ``woodpecker up``."""
    if address := os.environ.get("PORTABLE_SERVER"):
        yield address
        return
    from tests.integration.streaming_kit import up

    service = up(tmp_path_factory.mktemp("server"))
    service.argv += ["--kafka", "off"]
    try:
        asyncio.run(service.start())
        yield service.address
    finally:
        service.cleanup()


@pytest.fixture
def bucket(request, monkeypatch):
    """The URL of an empty prefix in a bucket, whose credentials are in the environment."""
    prefix = uuid.uuid4().hex
    if url := os.environ.get("PORTABLE_BUCKET"):
        return url.replace("?", f"/{prefix}?")
    seaweed = request.getfixturevalue("seaweed")
    for name, value in seaweed.credentials.items():
        monkeypatch.setenv(name, value)
    return seaweed.url(prefix=prefix)


@pytest.fixture
def command(tmp_path):
    """Runs a command in a process, and returns its output, or its error if ``code`` is not 0."""

    def run(*words, stdin=b"", code=0):
        argv = [sys.executable, "-m", "woodpecker", *words]
        done = subprocess.run(
            argv, input=stdin, cwd=tmp_path, capture_output=True, check=False, timeout=120
        )
        assert done.returncode == code, done.stderr + done.stdout
        return done.stderr if code else done.stdout

    return run
