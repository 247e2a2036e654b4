"""Measures the disks of those storages that are directories."""

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from woodpecker.base.runtime.file_pool import run_limited
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.disk.headroom import measure_store, set_aside
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.log.stores import Adapters


class Disks(Protocol):
    """The disks behind a client's storages. ``storage`` is a URL of ``Manifest.storages``."""

    def name_of(self, storage: str) -> str:
        """Return the directory of a storage, or "" for a bucket. This does no I/O."""

    async def measure(self, storage: str) -> DiskSpace | None:
        """Return None for a bucket, or if the disk cannot be measured. A write then says why."""

    async def set_aside(self, storage: str, size_bytes: int) -> None:
        """Keep this much where other programs cannot take it, if that is possible."""


class LocalDisks:
    """The disks of this machine."""

    def __init__(self, adapters: Adapters) -> None:
        self._adapters = adapters

    def name_of(self, storage: str) -> str:
        path = self._path_in(storage)
        return "" if path is None else str(_store_of(path))

    async def measure(self, storage: str) -> DiskSpace | None:
        if (path := self._path_in(storage)) is not None:
            with suppress(OSError, Unavailable):
                return await run_limited(
                    str(path.parent), partial(measure_store, path, _store_of(path))
                )
        return None

    async def set_aside(self, storage: str, size_bytes: int) -> None:
        if (path := self._path_in(storage)) is not None:
            with suppress(OSError, Unavailable):
                await run_limited(str(path.parent), partial(set_aside, _store_of(path), size_bytes))

    def _path_in(self, storage: str) -> Path | None:
        try:
            return self._adapters.objects(storage).local_path("copy")
        except WoodpeckerError:
            # Whoever uses this storage gets the same error.
            return None


def _store_of(object_path: Path) -> Path:
    """Return a store's own directory, in which its objects have a folder."""
    return object_path.parent.parent
