"""Starts servers whose archive works all the time, or never."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.server.roles.streaming_settings import TEST_VARIABLE

NEVER_MS = 86_400_000
# Rounds begin at once, so that they and compaction run during the whole measurement.
WORKING = "archive_interval_ms=500,archive_min_age_ms=0"
RESTING = f"archive_interval_ms={NEVER_MS},archive_min_age_ms={NEVER_MS}"


@contextmanager
def server_settings(settings: str) -> Iterator[None]:
    """Give the servers that are started meanwhile these settings, which users cannot set."""
    os.environ[TEST_VARIABLE] = settings
    try:
        yield
    finally:
        del os.environ[TEST_VARIABLE]
