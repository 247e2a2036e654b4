"""Port: the disk under a node's journal. Adapters: ``disk_files.py`` (O_DIRECT), a simulated one in tests.

Offsets and sizes are whole units of 4096 bytes; buffers handed in are aligned where the disk needs it.
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol

UNIT_BYTES = 4096


class JournalFile(Protocol):
    """One preallocated file of the journal."""

    number: int
    size_bytes: int

    def write(self, parts: Sequence[memoryview], offset: int) -> asyncio.Future[None]:
        """Write ``parts`` consecutively at ``offset`` and sync them.

        Writes to one disk run in the order of the calls, each after the previous one is synced. The
        parts must not change until the future is done. If it fails with OSError, every later write
        to this disk fails too, because the disk's contents are unknown after a failed sync.
        """

    async def read(self, offset: int, size_bytes: int) -> memoryview:
        """Read the stored or written bytes, or fewer at the end of the file. Raises: OSError."""

    async def sync(self) -> None:
        """Make everything that ``read`` has shown durable (a disk has a cache). Raises: OSError."""

    async def close(self) -> None:
        """Release it; waits for writes under way."""


class Disk(Protocol):
    """The directory of one node, held by one process."""

    async def load(self, name: str) -> bytes | None:
        """Read a small file, or return None if it is missing. Raises: OSError."""

    async def store(self, name: str, data: bytes) -> None:
        """Replace a small file atomically and durably. Raises: OSError."""

    async def files(self) -> Sequence[int]:
        """Numbers of the journal files, sorted. Raises: OSError."""

    async def create(self, number: int, size_bytes: int) -> JournalFile:
        """Durably create a journal file for sequential writing. Raises: OSError (no space).

        When it is reopened, it has only zeros after the last write, or ends there.
        """

    async def open(self, number: int) -> JournalFile:
        """Open an existing one. Raises: OSError."""

    async def delete(self, number: int) -> None:
        """Delete a journal file. Raises: OSError."""

    async def forgo_spares(self, below: int) -> None:
        """Delete the files that are kept for reuse, and keep none with a lower number. Raises: OSError."""

    def free_bytes(self) -> tuple[int, int]:
        """Free and total bytes of the file system. Raises: OSError."""

    async def close(self) -> None:
        """Release the directory."""
