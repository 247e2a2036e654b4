"""Removes what a directory store keeps beside its objects: temporary files and records' old versions."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.runtime.file_pool import begin_step
from woodpecker.log.storage import local_files as files
from woodpecker.log.storage.local_records import RECORD_SUFFIX, drop_old_versions

# A temporary file that was written more recently belongs to a write that has only just begun.
QUIET_MS = 2_000


def scrub(root: str, prefix: str, now_ms: int) -> str:
    """Scrub below a prefix, and return a temporary file that is too young to go, or "". It blocks.

    Raises: OSError.
    """
    top = Path(root, prefix if prefix.endswith("/") else prefix + RECORD_SUFFIX)
    young = ""
    for directory, names in _walk(top):
        if directory.endswith(RECORD_SUFFIX):
            drop_old_versions(directory, names)
        for name in names:
            if name.startswith(files.TEMP_PREFIX):
                with suppress(FileNotFoundError):
                    young = _scrub_temp(os.path.join(directory, name), now_ms) or young
    return young


def _walk(top: Path) -> Iterator[tuple[str, list[str]]]:
    def fail(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            raise error

    for directory, _, names in os.walk(top, onerror=fail):
        begin_step()
        yield directory, names


def _scrub_temp(path: str, now_ms: int) -> str:
    written_ms = os.stat(path).st_mtime_ns // 1_000_000
    if written_ms >= now_ms - files.LARGE_TEMP_MAX_AGE_MS:
        return path if written_ms < now_ms - QUIET_MS else ""
    # While an object has this second name, its first one may not be durable.
    sync_directory(os.path.dirname(path))
    os.unlink(path)
    return ""
