r"""Reuses journal files, because a disk overwrites blocks faster than it fills new ones.

Replay expects zeros after the last group, but a reused file has old records there. So each write to
it ends with a mark of one unit, which the next write replaces. The mark is ``WPUSED1\n``, a random
token of 32 hex digits, and zeros. The name of the empty file ``<number>.<token>.used`` records the
token, which no payload can know.

[L32] Before replay, a reused file is truncated at a mark that none of its own records follows. The
condition matters because a lost write leaves an earlier mark in front of acknowledged groups.
Without such a mark the file stays whole, and replay treats the old records as damage. Versions that
do not know marks do the same, so a node also truncates its files when it stops.

Everything here blocks.
"""

import os
from mmap import mmap
from pathlib import Path

from woodpecker.base.host.syncs import sync_file
from woodpecker.log.disk.direct_file import DataFile, make_buffer
from woodpecker.log.formats.journal import parse_record, seed_of
from woodpecker.log.formats.records import decode_disk
from woodpecker.log.journal.disk import UNIT_BYTES
from woodpecker.log.journal.replay import IDENTITY

SCAN_BYTES = 4 << 20
_MAGIC, _SUFFIX = b"WPUSED1\n", ".used"


def mark_of(token: str) -> memoryview:
    """Return the aligned unit that follows the last write."""
    unit = mmap(-1, UNIT_BYTES)
    unit.write(_MAGIC + token.encode())
    return memoryview(unit)


def begin(file: DataFile, path: Path, token: str) -> None:
    """Mark a reused file as empty, before it is synced and renamed to ``path``. Raises: OSError."""
    file.write(mark_of(token), 0)
    path.with_suffix(f".{token}{_SUFFIX}").touch(0o600, exist_ok=False)


def cut(file: DataFile, end: int | None = None) -> None:
    """Truncate a reused file to remove its old records.

    ``end`` is the end of its last write, if known. Raises: OSError.
    """
    for note in _notes(file.path):
        at = _last_mark(file, mark_of(note.suffixes[0][1:])) if end is None else end
        if at is not None:
            os.ftruncate(file.fd, at)
            sync_file(file.fd)
        note.unlink()


def noted(directory: Path) -> list[int]:
    """Numbers of the used files; an older version may have deleted some since."""
    numbers = (note.name.partition(".")[0] for note in directory.glob(f"*{_SUFFIX}"))
    return [int(number) for number in numbers if number.isdigit()]


def forget(path: Path) -> None:
    """Remove the note that says that ``path`` is a reused file. Raises: OSError."""
    for note in _notes(path):
        note.unlink()


def _notes(path: Path) -> list[Path]:
    return list(path.parent.glob(f"{path.stem}.*{_SUFFIX}"))


def _last_mark(file: DataFile, mark: memoryview) -> int | None:
    state = decode_disk(file.path.with_name(IDENTITY).read_bytes(), where=IDENTITY)
    seed = seed_of(state.incarnations[0], int(file.path.stem))
    buffer, wanted = make_buffer(SCAN_BYTES), bytes(mark)
    for start in reversed(range(0, file.size, SCAN_BYTES)):
        count = file.read(memoryview(buffer), start)
        for at in reversed(range(0, count, UNIT_BYTES)):
            if buffer[at : at + UNIT_BYTES] == wanted:
                return start + at
            if parse_record(memoryview(buffer), seed, at) is not None:
                return None
    return None
