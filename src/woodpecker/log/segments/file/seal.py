"""Seals in place, by hard-linking a CLOSED segment's file as the sealed object.

This needs the file's lock, which a paused writer of the segment would still hold. The file must
also have only one link, because a file that was linked is a sealed object and must never be written
again.
"""

import os
from pathlib import Path

from woodpecker.base.host.directories import make_directory, sync_directory
from woodpecker.base.host.locks import try_lock
from woodpecker.base.host.permissions import fit_directory
from woodpecker.base.host.syncs import sync_file
from woodpecker.errors import Corrupt
from woodpecker.log.disk.direct_file import DataFile


def seal(path: Path, target: Path, tail: bytes, at: int) -> bool:
    """Truncate the file at ``at``, append ``tail``, sync and link it.

    Return False if that is not possible here.

    Idempotent; a crash on the way leaves a readable segment.
    Raises: OSError (FileNotFoundError: dropped), Corrupt: blocks are missing.
    """
    file = DataFile.open(path, os.O_RDWR, direct=False)
    try:
        if not try_lock(file.fd):
            return False
        found = os.fstat(file.fd)
        if not os.path.samestat(found, os.stat(path)):
            return False
        for directory in (target.parent.parent, target.parent):
            make_directory(directory)
            fit_directory(directory)
        if found.st_nlink > 1:  # done before
            return target.exists() and target.samefile(path)
        if target.parent.stat().st_dev != found.st_dev or target.exists():
            return False
        if found.st_size < at:
            where = f"{path}@{found.st_size}"
            raise Corrupt(f"{where}: the file ends here, and its blocks at {at}", where=where)
        return _seal(file, target, tail, at)
    finally:
        file.close()


def _seal(file: DataFile, target: Path, tail: bytes, at: int) -> bool:
    os.ftruncate(file.fd, at)
    _write(file.fd, tail, at)
    sync_file(file.fd)
    try:
        os.link(file.path, target)
    except FileExistsError:
        return False
    sync_directory(target.parent)
    return True


def _write(fd: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        count = os.pwrite(fd, view, offset)
        view, offset = view[count:], offset + count
