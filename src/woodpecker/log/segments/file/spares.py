"""Keeps the files of finished segments for reuse by their log. ``log/rules/spares.py`` has the rules.

A spare is named like a file that an overtaken writer left behind, ``<segment>-spare.seg``. So if
this process dies, the sweep of any version deletes it, and so does the deletion of the log.

A writer that closes its file gives it the extended attribute ``user.woodpecker.plain`` unless a
payload imitates a block. Only such files are kept.
"""

import shutil
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from woodpecker.base.host.file_tags import add_tag, has_tag, remove_tag
from woodpecker.log.disk.direct_file import DataFile, delete_in_steps
from woodpecker.log.formats.header import MAGIC
from woodpecker.log.rules import spares as rules
from woodpecker.log.rules.file_rules import UNIT_BYTES

_PLAIN = "user.woodpecker.plain"
_UNIT_WORDS = UNIT_BYTES // len(MAGIC)


def imitates_a_block(units: memoryview) -> bool:
    """Whether a unit of this padded block, other than the first, begins as blocks do."""
    return MAGIC in units.cast("Q")[_UNIT_WORDS::_UNIT_WORDS].tobytes()


def allow_as_spare(file: DataFile) -> None:
    """Mark a file as reusable. It must be complete, and no payload in it may imitate a block."""
    with suppress(OSError):
        add_tag(file.fd, _PLAIN)


class _Spare(NamedTuple):
    path: Path
    size_bytes: int
    since_ms: float


class Spares:
    """The spare files of one process, by log directory.

    The methods block, so call them in a thread.
    """

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self._lock = threading.Lock()
        self._kept: list[_Spare] = []
        self._taken: dict[DataFile, _Spare] = {}
        self._asked_ms: dict[Path, float] = {}  # when each log last made a file here

    @property
    def is_empty(self) -> bool:
        """Whether nothing is left to expire."""
        return not (self._kept or self._asked_ms)

    @property
    def count(self) -> int:
        """The number of spare files."""
        return len(self._kept)

    def offer(self, path: Path, log: Path, segment_id: int) -> None:
        """Keep a file that is about to be deleted, if its log may soon need one."""
        with self._lock, suppress(OSError):
            if log not in self._asked_ms or not has_tag(path, _PLAIN):
                return
            found = path.lstat()
            self._taken = {file: spare for file, spare in self._taken.items() if file.is_open}
            if found.st_nlink == 1 and rules.is_worth_keeping(
                found.st_size,
                of_log=len(self._of(log)),
                kept_bytes=[spare.size_bytes for spare in (*self._kept, *self._taken.values())],
                free_bytes=shutil.disk_usage(log).free,
            ):
                remove_tag(path, _PLAIN)
                moved = path.rename(log / f"{segment_id:012d}-spare.seg")
                self._kept.append(_Spare(moved, found.st_size, self._now_ms()))

    def take(self, path: Path) -> DataFile | None:
        """Rename one of the log's spares to ``path`` and open it, or return None.

        Raises: OSError.
        """
        with self._lock:
            self._asked_ms[path.parent] = self._now_ms()
            waiting = self._of(path.parent)
            if not waiting or path.exists():
                return None
            self._kept.remove(waiting[0])
        try:
            waiting[0].path.rename(path)
        except FileNotFoundError:
            return None  # a sweep came first
        file = DataFile.open_to_overwrite(path)
        if file is not None:
            with self._lock:
                self._taken[file] = waiting[0]
        return file

    def expire(self, age_ms: float) -> None:
        """Delete the spares and forget the logs that have been unused for ``age_ms``."""
        with self._lock:
            before_ms = self._now_ms() - age_ms
            old = [spare for spare in self._kept if spare.since_ms <= before_ms]
            self._kept = self._kept[len(old) :]
            self._asked_ms = {log: ms for log, ms in self._asked_ms.items() if ms > before_ms}
        for spare in old:
            with suppress(OSError):
                delete_in_steps(spare.path)

    def _of(self, log: Path) -> list[_Spare]:
        return [spare for spare in self._kept if spare.path.parent == log]
