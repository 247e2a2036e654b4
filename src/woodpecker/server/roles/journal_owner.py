"""Records which store a journal's directory belongs to, and refuses it for any other [C471]."""

import logging
from contextlib import AsyncExitStack
from pathlib import Path

from woodpecker.app.client import open_objects
from woodpecker.app.store.marker import store_at
from woodpecker.app.store.urls import as_url
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.formats.records import StoreMarker, decode_store_marker, encode_store_marker
from woodpecker.log.journal.disk import Disk
from woodpecker.log.journal.disk_files import DirectoryDisk
from woodpecker.log.journal.replay import IDENTITY, is_unused
from woodpecker.log.storage.url import parse_store_url

OWNER = "store-id"
ADVICE = "correct --store, or give an empty --dir if the store is new or restored from a backup"

_log = logging.getLogger("woodpecker.logstore")


async def check_owner(
    directory: Path, store: str, runtime: Runtime, disk: Disk | None = None
) -> None:
    """Check, without writing to the store at this URL, that a directory may serve it.

    A journal that holds nothing of any log may move to another store.

    Args:
        disk: the directory, if the caller has opened it already.
    Raises: InvalidRequest. Unavailable: the store is unreachable. Corrupt.
    """
    if not (mismatch := await _mismatch(directory, store)):
        return
    refusal = InvalidRequest(f"{mismatch}: {ADVICE}")
    try:
        async with AsyncExitStack() as stack:
            if disk is None:
                disk = DirectoryDisk(directory)
                stack.push_async_callback(disk.close)
            may_move = await is_unused(disk, runtime)
    except (OSError, WoodpeckerError) as error:
        raise refusal from error
    if not may_move:
        raise refusal
    _log.warning("%s. The journal is empty, so it is used anyway; check --store", mismatch)


async def _mismatch(directory: Path, store: str) -> str:
    """Return what shows that the directory has served another store, or "".

    A directory of an earlier version does not name its store, so any store that exists will do.
    """
    if read_if_present(directory, IDENTITY) is None:
        return ""
    objects = open_objects(store)
    try:
        found = await store_at(objects)
    finally:
        await objects.close()
    url = parse_store_url(as_url(store)).url
    if found is None:
        return f"--dir {directory} holds a store's journal, but there is no store at {url}"
    if (data := read_if_present(directory, OWNER)) is None:
        return ""
    owner = decode_store_marker(data, where=str(directory / OWNER)).store_id
    if owner == found:
        return ""
    return (
        f"--dir {directory} belongs to store {owner}, according to its file {OWNER!r}, but "
        f"{url} is store {found}"
    )


async def record_owner(disk: Disk, store_id: str) -> None:
    """Name the store in a directory that has passed ``check_owner``. Raises: Unavailable."""
    data = encode_store_marker(StoreMarker(store_id=store_id))
    try:
        if await disk.load(OWNER) != data:
            await disk.store(OWNER, data)
    except OSError as error:
        raise Unavailable(
            f"--dir cannot be written: {error}; repair or replace its disk"
        ) from error


def read_if_present(directory: Path, name: str) -> bytes | None:
    """Return a small file of a journal's directory, or None. Raises: InvalidRequest."""
    try:
        return (directory / name).read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise InvalidRequest(f"--dir {directory} cannot be read: {error}") from error
