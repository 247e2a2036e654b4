"""Moves the snapshots of one node between its functions, its folder and their store.

[C1165] A save fails if a file's size, time or inode changes between ``checkpoint`` and the end of
the upload. A file is not read again only while the kept snapshot has a link to it, which keeps
its inode from being reused, and it has the size and time that it had when it was hashed.
"""

import asyncio
import io
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Literal

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, Corrupt, InvalidRequest
from woodpecker.log.replicas.downloading import ArrivingFile, Download
from woodpecker.log.replicas.folder import (
    FILES,
    Folder,
    KeptSnapshot,
    link_tree,
    temporary_folder,
)
from woodpecker.log.replicas.local_files import (
    SPOOLED_BYTES,
    STREAM,
    OneFile,
    SnapshotFile,
    Stamp,
    Tree,
    UnclosableFile,
    create_tree,
    discard,
    scan,
    wrote_nothing,
)
from woodpecker.log.replicas.part_store import PartStore
from woodpecker.log.replicas.reading import StoredSnapshotReader, verify
from woodpecker.log.replicas.uploading import Source, Upload
from woodpecker.log.replicas.window import has_threads, off_loop
from woodpecker.log.rules import snapshot_parts as rules
from woodpecker.log.rules.snapshot_parts import HASH_BYTES, Contents, IndexedFile, PartMap

__all__ = ["Draft", "Fetched", "Transfer", "verify"]

TICK_MS, LONGEST_TICK_MS = 2.0, 2_500.0  # FAT counts times in steps of two seconds
READ_BUFFER_BYTES = 256 << 10
UNFIT_BASES = 16
SYNCS_AT_ONCE = 8  # a file system commits concurrent syncs together

Target = IO[bytes] | Path


class Transfer:
    """What one replica needs to save and load. Without a ``folder``, it keeps nothing."""

    def __init__(self, runtime: Runtime, folder: str | os.PathLike[str] | None = None) -> None:
        is_path = isinstance(folder, str | os.PathLike) and isinstance(os.fspath(folder), str)
        if folder is not None and not (is_path and os.fspath(folder)):
            raise InvalidRequest(f"folder={folder!r}: give the path of a folder, or None")
        self.runtime = runtime
        self.unfit_bases = deque[bytes](maxlen=UNFIT_BASES)  # their roots
        self._path = None if folder is None else Path(folder).absolute()
        self._folder: Folder | None = None

    @property
    def has_folder(self) -> bool:
        """Whether it keeps the last snapshot."""
        return self._folder is not None

    async def open(self) -> None:
        """Lock the folder. Call ``close`` even if this fails. Raises: InvalidRequest."""

        def lock(path: Path) -> None:
            self._folder = Folder(path)

        if self._path is not None and self._folder is None:
            await off_loop(partial(lock, self._path))

    async def close(self) -> None:
        """Unlock the folder. A second call has no effect."""
        if self._folder is not None:
            await off_loop(self._folder.close)

    @asynccontextmanager
    async def draft(self, form: Literal["stream", "files"]) -> AsyncIterator[Draft]:
        """Provide the room for one new snapshot, and delete it afterwards unless it is kept."""
        async with AsyncExitStack() as stack:
            draft = Draft(self, form)
            with _local_errors():
                await draft.prepare(stack)
            yield draft

    @asynccontextmanager
    async def fetch(
        self, store: PartStore, contents: Contents, named: str, *, streams: bool = False
    ) -> AsyncIterator[Fetched]:
        """Download a snapshot, which errors call ``named``.

        Args:
            streams: ``load`` runs in a thread, so it may begin while parts still arrive. On the event
                loop it would block the download, and perhaps the server too.
        Raises: Corrupt, OSError, and the errors of the store.
        """
        async with AsyncExitStack() as stack:
            fetched = Fetched(self, StoredSnapshotReader(self.runtime, store, contents, named))
            await fetched.begin(stack, streams=streams and has_threads())
            yield fetched

    async def workspace(self, stack: AsyncExitStack) -> tuple[Folder, Path]:
        """Internal: create a folder for one snapshot, which the stack deletes."""
        made, token = list[tuple[Folder, Path]](), self.runtime.token()

        def make() -> None:
            folder = self._folder or temporary_folder()
            made.append((folder, folder.new_workspace(token)))

        def leave() -> None:
            for folder, path in made:
                folder.leave(path)

        stack.push_async_callback(off_loop, leave)
        await off_loop(make)
        return made[0]

    async def outwait(self, workspace: Path, stamps: Sequence[Stamp | None]) -> None:
        """Internal: wait until a write would give any of these files another time [C1165]."""
        times, probe = {stamp.modified_ns for stamp in stamps if stamp}, workspace / "clock"

        def now_ns() -> int:
            probe.write_bytes(b"0")
            return probe.stat().st_mtime_ns

        for _ in range(int(LONGEST_TICK_MS / TICK_MS)):
            if await off_loop(now_ns) not in times:
                return
            await self.runtime.sleep_ms(TICK_MS)


class Draft:
    """One new snapshot. Call ``fill`` while the state stands still, and then ``upload``."""

    def __init__(self, transfer: Transfer, form: Literal["stream", "files"]) -> None:
        self._transfer = transfer
        self._form: Literal["stream", "files"] = form
        self._file: SnapshotFile | UnclosableFile | None = None
        self._folder: Folder | None = None
        self._tree = Tree(Path(), (), ())
        self._stamps: list[Stamp | None] = []

    async def prepare(self, stack: AsyncExitStack) -> None:
        """Internal: create the empty file or folder."""
        if self._form == "stream" and not self._transfer.has_folder:
            self._file = SnapshotFile()
        else:
            self._folder, workspace = await self._transfer.workspace(stack)
            self._tree = Tree(workspace / FILES, (), ())
            await off_loop(self._tree.make_folders)
            if self._form == "stream":
                self._file = UnclosableFile(io.FileIO(self._tree.path / STREAM.decode(), "x+"))
        if self._file is not None:
            stack.push_async_callback(discard, self._file)

    async def fill(
        self,
        call: Callable[[Callable[[Any], object], Any], Awaitable[object]],
        function: Callable[[Any], object],
    ) -> None:
        """Have ``call`` pass the file to ``save``, or the folder to ``checkpoint``.

        Raises: what the function raises. InvalidRequest: its result cannot be stored.
        """
        await call(function, self._tree.path if self._file is None else self._file)
        with _local_errors():
            if self._file is not None:
                self._file.flush()
                size_bytes = self._file.seek(0, os.SEEK_END)
                self._tree.files = [IndexedFile(path=STREAM, size_bytes=size_bytes)]
            else:
                self._tree, self._stamps = await off_loop(partial(scan, self._tree.path))
                await self._transfer.outwait(self._tree.path.parent, self._stamps)
        if not any(file.size_bytes for file in self._tree.files):
            raise wrote_nothing("save" if self._form == "stream" else "checkpoint")

    async def upload(
        self, store: PartStore, name_of: Callable[[int], str], base: Contents | None
    ) -> Contents:
        """Store the snapshot without listing it, or else discard what it has stored.

        Args:
            name_of: returns the name of its nth object, counted from 0.
        Raises: InvalidRequest: a linked file has changed. OSError, and the errors of the store.
        """
        tree, kept = self._tree, self._folder.kept if self._folder else None
        source = Source(
            tree if self._file is None else OneFile(self._file), tree.folders, tree.files,
            await off_loop(partial(self._linked, kept)) if kept and self._stamps else {},
            kept.index.part_bytes if kept else 0, self._changed,
        )  # fmt: skip
        upload = Upload(self._transfer.runtime, store, name_of, source)
        if upload.size_bytes > rules.MOST_BYTES:
            raise InvalidRequest(
                f"a snapshot of {upload.size_bytes:,} bytes is larger than {rules.MOST_BYTES >> 30} "
                "GiB, so it was not saved: divide the state, for example with a replica for each partition"
            )
        is_unfit = base is not None and base.root in self._transfer.unfit_bases
        try:
            index = await upload.store_parts(None if is_unfit else base)
            if self._stamps:
                await off_loop(self._check_unchanged)
            root, objects = await upload.store_index(index)
            if base is not None and len(objects) > rules.MOST_OBJECTS:
                self._transfer.unfit_bases.append(base.root)
                raise Conflict("the snapshot needs too many objects of earlier ones; try again")
            if self._folder is not None:
                await off_loop(partial(self._folder.keep, KeptSnapshot(tree, index, self._stamps)))
        except BaseException:
            await store.discard(upload.begun)
            raise
        return Contents(form=self._form, root=root, size_bytes=upload.size_bytes, objects=objects)

    def _linked(self, kept: KeptSnapshot) -> dict[int, bytes]:
        """Return the hashes of the files that are links to unchanged files of the kept snapshot."""
        firsts = PartMap(kept.index.files, kept.index.part_bytes).firsts
        numbers = {stamp: file for file, stamp in enumerate(kept.stamps) if stamp and stamp.inode}
        known = {}
        for file, stamp in enumerate(self._stamps):
            old = None if stamp is None else numbers.get(stamp)
            if old is not None and kept.tree.stamp(old) == stamp:
                start, end = firsts[old] * HASH_BYTES, firsts[old + 1] * HASH_BYTES
                known[file] = kept.index.hashes[start:end]
        return known

    def _check_unchanged(self) -> None:
        for file, stamp in enumerate(self._stamps):
            if self._tree.stamp(file) != stamp:
                raise self._changed(file)

    def _changed(self, file: int) -> InvalidRequest:
        if self._form == "stream":
            return InvalidRequest(
                "the file of save= changed after save had returned: write it there"
            )
        return InvalidRequest(
            f"the file {os.fsdecode(self._tree.files[file].path)!r} changed after checkpoint= had "
            "returned, so no snapshot was saved: link only files that the engine never writes "
            "again, and copy the others"
        )


class Fetched:
    """A snapshot that is ready for ``load`` or ``restore``.

    Attributes:
        has_failed: the error of ``use`` came from the download, and not from the user's function.
    """

    def __init__(self, transfer: Transfer, stored: StoredSnapshotReader) -> None:
        self.has_failed = False
        self._transfer = transfer
        self._stored = stored
        self._target: Target = Path()
        self._scope = Scope(transfer.runtime)
        self._arriving: tuple[Download, asyncio.Task[None]] | None = None

    async def use(self, call: Callable[[Any], Awaitable[None]]) -> None:
        """Pass the file or the folder's path to ``call``, and wait for the download's end."""
        if self._arriving is None:
            await call(self._target)
            return
        download, running = self._arriving

        async def load() -> None:
            await call(self._target)

        loading = self._scope.task(load(), "load a snapshot")
        try:
            await asyncio.gather(running, loading)
        except Exception:
            # ``load`` may have caught or wrapped the error of its read.
            if download.error is None:
                raise
            self.has_failed = True
            raise download.error from None
        finally:
            # A ``load`` in a thread is waited for, so it must not wait for parts.
            download.give_up()
            await self._scope.clear()

    async def begin(self, stack: AsyncExitStack, *, streams: bool) -> None:
        """Internal: download the snapshot or, if ``load`` may begin meanwhile, start to."""
        contents, transfer = self._stored.contents, self._transfer
        with self._noting_damage():
            if contents.form == "parts":
                self._target = file = SnapshotFile()
                stack.push_async_callback(discard, file)
                await self._stored.read_parts(file.write)
                file.seek(0)
                return
            streams &= contents.form == "stream" and contents.size_bytes > rules.OBJECT_BYTES
            if contents.form == "files" or transfer.has_folder:
                download, run = await self._into_folder(stack, streams=streams)
            else:
                download, run = await self._into_file(stack, streams=streams)
            if not streams:
                await run()
                if isinstance(self._target, Path):
                    index = download.index
                    await _sync(Tree(self._target, index.folders, index.files))
                return

        async def run_alone() -> None:
            with self._noting_damage():
                await run()

        whole = self._target
        assert not isinstance(whole, Path)
        self._target = io.BufferedReader(ArrivingFile(download, whole), READ_BUFFER_BYTES)
        self._arriving = download, self._scope.task(run_alone(), "download a snapshot")
        stack.push_async_callback(self._scope.close)

    async def _into_file(
        self, stack: AsyncExitStack, *, streams: bool
    ) -> tuple[Download, Callable[[], Awaitable[None]]]:
        index = await self._stored.index()
        self._target = file = TemporaryFile(buffering=0) if streams else SnapshotFile()  # noqa: SIM115  the stack closes it
        stack.push_async_callback(discard, file)
        if self._stored.contents.size_bytes > SPOOLED_BYTES:
            file.fileno()  # moves it to the disk before a late part can make it grow in memory
        download = Download(self._transfer.runtime, self._stored, index, OneFile(file))

        async def run() -> None:
            await download.run(None)
            if not streams:
                file.seek(0)

        return download, run

    async def _into_folder(
        self, stack: AsyncExitStack, *, streams: bool
    ) -> tuple[Download, Callable[[], Awaitable[None]]]:
        index, is_stream = await self._stored.index(), self._stored.contents.form == "stream"
        folder, workspace = await self._transfer.workspace(stack)
        tree = await off_loop(partial(create_tree, workspace / FILES, index))
        download = Download(self._transfer.runtime, self._stored, index, tree)
        self._target = tree.path
        if is_stream:
            self._target = stack.enter_context(tree.path_of(0).open("rb", 0 if streams else -1))

        async def run() -> None:
            await download.run(folder.kept)
            if folder.is_temporary:
                return
            stamps = [] if is_stream else await off_loop(tree.stamps)
            if not is_stream:
                # ``restore`` may move its files away, so it gets links to those that are kept.
                _, lent = await self._transfer.workspace(stack)
                await off_loop(partial(link_tree, tree, lent / FILES))
                await self._transfer.outwait(workspace, stamps)
                self._target = lent / FILES
            await off_loop(partial(folder.keep, KeptSnapshot(tree, index, stamps)))

        return download, run

    @contextmanager
    def _noting_damage(self) -> Iterator[None]:
        try:
            with _local_errors():
                yield
        except Corrupt:
            self._transfer.unfit_bases.append(self._stored.contents.root)
            raise


async def _sync(tree: Tree) -> None:
    """Make the files of ``restore`` durable, as an engine assumes of the files that it finds."""

    async def sync(file: int) -> None:
        await off_loop(partial(tree.sync, file))

    await in_pool(sync, range(len(tree.files)), SYNCS_AT_ONCE)
    await off_loop(tree.sync_folders)


@contextmanager
def _local_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno is not None:
            error.add_note(
                "a snapshot needs room on this node: in the replica's folder= if it has one, and "
                "else in the temporary folder, which TMPDIR chooses"
            )
        raise
