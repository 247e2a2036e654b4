"""Fills a snapshot's files from the kept snapshot and from its objects.

[C1162] A part is written only once it is verified, and ``load`` reads only parts that are written.
"""

import io
import os
import threading
from functools import partial
from typing import IO, Any

from woodpecker.base.host.allocator import keep_large_buffers
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Closed
from woodpecker.log.formats.snapshot_index import hashes_of
from woodpecker.log.replicas.folder import KeptSnapshot
from woodpecker.log.replicas.local_files import Files
from woodpecker.log.replicas.reading import READS_AT_ONCE, StoredSnapshotReader
from woodpecker.log.replicas.window import WINDOW_BYTES, Window, off_loop
from woodpecker.log.rules.snapshot_parts import Fetch, Index, PartMap, Span, fetches
from woodpecker.log.storage.base import Buffer

COPIES_AT_ONCE = 3


class Download:
    """Fetches one snapshot into some files, and tells other threads which parts are there."""

    def __init__(
        self, runtime: Runtime, stored: StoredSnapshotReader, index: Index, files: Files
    ) -> None:
        self.index = index
        self.files = files
        self.error: Exception | None = None
        self._runtime = runtime
        self._stored = stored
        self._parts = PartMap(index.files, index.part_bytes)
        self._has = bytearray(self._parts.count)
        self._changed = threading.Condition()
        self._is_given_up = False

    async def run(self, kept: KeptSnapshot | None) -> None:
        """Write all parts. Raises: Corrupt, OSError, and the errors of the store."""
        plan_bytes = len(self.index.hashes)
        if self._stored.contents.size_bytes > WINDOW_BYTES:
            keep_large_buffers()
        try:
            if kept is not None and kept.index.part_bytes == self.index.part_bytes:
                copies = await off_loop(partial(self._plan_copies, kept), plan_bytes)

                async def copy(fetch: Fetch) -> None:
                    await off_loop(partial(self._copy, kept, fetch))

                await in_pool(copy, copies, COPIES_AT_ONCE)
            planned = await off_loop(partial(fetches, self._parts, self._locate), plan_bytes)
            async with Window(self._runtime, READS_AT_ONCE) as window:
                for fetch in planned:
                    await window.start(partial(self._fetch, fetch))
        except Exception as error:
            self.error = error
            raise
        finally:
            self.give_up()

    def give_up(self) -> None:
        """Let every wait for a missing part fail."""
        with self._changed:
            self._is_given_up = True
            self._changed.notify_all()

    def wait_for(self, start: int, end: int) -> None:
        """Block until these bytes of the only file are there. Raises: Closed: they never will be."""
        first, last = start // self._parts.part_bytes, self._parts.count_in(end)
        with self._changed:
            while self._has.find(0, first, last) >= 0:
                if self._is_given_up:
                    raise Closed("the rest of the snapshot could not be downloaded")
                self._changed.wait()

    def _locate(self, part: int) -> tuple[int, int] | None:
        return None if self._has[part] else self.index.location_of(part)

    def _plan_copies(self, kept: KeptSnapshot) -> list[Fetch]:
        old = PartMap(kept.index.files, kept.index.part_bytes)
        numbers = {kept.index.hash_of(part): part for part in range(old.count)}

        def locate(part: int) -> tuple[int, int] | None:
            found = numbers.get(self.index.hash_of(part))
            return None if found is None else old.position_of(found)

        return fetches(self._parts, locate)

    def _copy(self, kept: KeptSnapshot, fetch: Fetch) -> None:
        """Take the parts that are still right from a kept file [C1164]."""
        try:
            data = memoryview(kept.tree.read(fetch.source, fetch.start, fetch.size_bytes))
        except OSError:
            return
        step = self._parts.part_bytes
        for at, span in fetch.spans:
            found = data[at - fetch.start : at - fetch.start + span.size_bytes]
            right = self._right_parts(span, found)
            if len(right) == self._parts.count_in(span.size_bytes):
                self._write(span, found)
                continue
            for number in right:
                part = found[number * step : (number + 1) * step]
                offset = span.offset + number * step
                self._write(Span(span.file, offset, len(part), span.first_part + number), part)

    async def _fetch(self, fetch: Fetch) -> None:
        obj = self.index.objects[fetch.source]
        data = memoryview(await self._stored.read(obj, fetch.start, fetch.size_bytes))

        def take() -> None:
            # The digest of a whole object is ten times as fast as the hashes of its parts.
            if is_whole := fetch.size_bytes == obj.size_bytes:
                self._stored.check(obj, data)
            for at, span in fetch.spans:
                found = data[at - fetch.start : at - fetch.start + span.size_bytes]
                count = self._parts.count_in(span.size_bytes)
                if not is_whole and len(self._right_parts(span, found)) != count:
                    raise self._stored.fails_checksum(obj)
                self._write(span, found)

        await off_loop(take, sum(span.size_bytes for _, span in fetch.spans))

    def _right_parts(self, span: Span, data: Buffer) -> list[int]:
        hashes = enumerate(hashes_of(data, self._parts.part_bytes))
        return [at for at, digest in hashes if digest == self.index.hash_of(span.first_part + at)]

    def _write(self, span: Span, data: Buffer) -> None:
        self.files.write(span.file, span.offset, data)
        count = self._parts.count_in(span.size_bytes)
        with self._changed:
            self._has[span.first_part : span.first_part + count] = b"\1" * count
            self._changed.notify_all()


class ArrivingFile(io.RawIOBase):
    """The file for a ``load`` in a thread. A read waits until its bytes have arrived.

    Args:
        whole: the underlying file, unbuffered, which is used only once it is complete.
    """

    def __init__(self, download: Download, whole: IO[bytes]) -> None:
        super().__init__()
        self._download = download
        self._whole = whole
        self._size_bytes = download.index.files[0].size_bytes
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        position = offset + (0, self._position, self._size_bytes)[whence]
        if position < 0:
            raise OSError(f"cannot seek to {position}")
        self._position = position
        return position

    def readinto(self, buffer: Any, /) -> int:  # noqa: ANN401  any writable buffer
        view = memoryview(buffer).cast("B")
        # In steps, so that a large read neither waits for all its bytes nor holds them twice.
        data = self._read(min(len(view), 1 << 20))
        view[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        self._download.wait_for(0, self._size_bytes)
        self._whole.seek(self._position)
        data = self._whole.read()
        self._position += len(data)
        return data

    def fileno(self) -> int:
        """Wait for the whole file, because reads of the descriptor cannot wait."""
        self._download.wait_for(0, self._size_bytes)
        self._whole.seek(self._position)
        return self._whole.fileno()

    def _read(self, most_bytes: int) -> bytes:
        start = self._position
        if (size_bytes := min(most_bytes, self._size_bytes - start)) <= 0:
            return b""
        self._download.wait_for(start, start + size_bytes)
        data = self._download.files.read(0, start, size_bytes)
        self._position += len(data)
        return data
