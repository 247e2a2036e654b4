"""Metadata in a SQLite file: for one machine, any number of processes.

The database's blocking calls run in one thread of each store; see sqlite_file.py for the rules of
durability and versions. A process that is stopped inside a write holds SQLite's lock: others then
get ``Unavailable`` with its pid.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Closed, InvalidRequest, Unavailable
from woodpecker.log.disk.reserve import DiskReserve
from woodpecker.log.metadata.base import Record
from woodpecker.log.metadata.checks import check_key, check_value
from woodpecker.log.metadata.lease import LeasesAsRecords, RecordLeases
from woodpecker.log.metadata.poller import ChangePoller
from woodpecker.log.metadata.sqlite_errors import translated
from woodpecker.log.metadata.sqlite_file import RecordDatabase
from woodpecker.log.metadata.sqlite_readonly import ReadOnlyDatabase
from woodpecker.log.metadata.worker import DatabaseThread, Job, Outcome
from woodpecker.log.rules.store_errors import GONE, StoreRefused

BUSY_MS = 2000

_Database = RecordDatabase | ReadOnlyDatabase


class SqliteMetadata(LeasesAsRecords):
    """Metadata records in the SQLite file ``path``; opened by the first call.

    Args:
        path: the database file; it and its directory are created if absent.
        runtime: clock and tasks.
        read_only: never write; no file is created where SQLite can avoid it.
        busy_ms: how long a call waits for a lock, its time in this store's queue included.
    Errors: besides the port's, InvalidRequest (no rights, not our database, or a write with
        ``read_only``), NotFound (``read_only`` and no database), Corrupt (damaged).
    Concurrency: many tasks of one event loop; many stores and processes on one file.
    """

    def __init__(
        self,
        path: str | Path,
        runtime: Runtime,
        *,
        read_only: bool = False,
        busy_ms: int = BUSY_MS,
    ) -> None:
        self._path = Path(path).absolute()
        self._runtime = runtime
        self._read_only = read_only
        self._busy_ms = busy_ms
        self._leases = RecordLeases(self, runtime)
        self._worker = DatabaseThread(f"woodpecker-sqlite {self._path.name}", self._together)
        self._database: _Database | None = None  # the worker's own
        self._opened: os.stat_result | None = None  # of the file, once it is open for writing
        self._waits = ChangePoller(self._changed_versions, runtime)
        self._marker: tuple[int, int] | None = None  # the worker's own
        self._is_together = False  # the worker's own: one transaction for several calls is open
        self._reserve = DiskReserve(self._path.with_name(self._path.name + "-reserve"))
        self._closed = False

    @property
    def url(self) -> str:
        return f"sqlite://{self._path}"

    async def get(self, key: str) -> Record | None:
        check_key(key)
        return await self._call(lambda db: db.get(key), joins=True)

    async def put(self, key: str, value: bytes, *, expect: str | None) -> str:
        check_key(key)
        check_value(key, value)
        return await self._write(lambda db: db.put(key, bytes(value), expect))

    async def remove(self, key: str, *, expect: str) -> bool:
        check_key(key)
        return await self._write(lambda db: db.remove(key, expect))

    async def list(
        self, prefix: str, *, start_after: str = "", limit: int = 1000
    ) -> Sequence[Record]:
        return await self._call(lambda db: db.list(prefix, start_after, limit))

    async def wait_change(self, key: str, version: str | None, timeout_ms: int) -> None:
        check_key(key)
        self._check_open()
        await self._waits.wait(key, version, timeout_ms)

    async def scrub(self, prefixes: Sequence[str]) -> None:
        """Rebuild the whole file without its old values. Other calls go on meanwhile."""
        # A rebuild that began earlier may have copied values that were removed since.
        await self._finish_rebuild()
        await self._write(RecordDatabase.begin_rebuild, joins=False)
        await self._finish_rebuild()
        await self._write(RecordDatabase.empty_journal, joins=False)

    async def _finish_rebuild(self) -> None:
        while True:
            began_ms = self._runtime.monotonic_ms()
            if not await self._write(RecordDatabase.continue_rebuild, joins=False):
                return
            # Other processes only poll for the lock, so it must be free for half of the time.
            await self._runtime.sleep_ms(self._runtime.monotonic_ms() - began_ms)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        await self._leases.close()
        await self._waits.close()
        try:
            await self._worker.run(self._close_database)
        finally:
            self._worker.stop()

    def require_own_file(self) -> None:
        """Raise StoreRefused if the path no longer leads to the file that was opened. It blocks.

        SQLite would go on with a file that nobody else can find, while another store may be at
        the path. Any thread may call this.
        """
        if self._opened is None:
            return
        with translated(self._path, writes=False), suppress(FileNotFoundError, NotADirectoryError):
            if os.path.samestat(self._opened, self._path.stat()):
                return
        raise StoreRefused(f"{self._path} {GONE}")

    async def _write[T](self, work: Callable[[RecordDatabase], T], *, joins: bool = True) -> T:
        def checked(database: _Database) -> T:
            if not isinstance(database, RecordDatabase):
                raise InvalidRequest(
                    f"{self.url} was opened with read_only=True: nothing is written"
                )
            return work(database)

        return await self._call(checked, joins=joins, writes=True)

    async def _call[T](
        self, work: Callable[[_Database], T], *, joins: bool = False, writes: bool = False
    ) -> T:
        self._check_open()
        until_ms = self._runtime.monotonic_ms() + self._busy_ms

        def once() -> T:
            database = self._open_database()
            if isinstance(database, RecordDatabase):
                left_ms = int(until_ms - self._runtime.monotonic_ms())
                # In steps, so that the setting seldom changes; queued calls share one wait.
                database.wait_at_most(max(1, left_ms + 99) // 100 * 100)
            return work(database)

        def run() -> T:
            try:
                done = once()
            except Unavailable:
                if self._read_only or self._is_together or not self._reserve.spend():
                    raise
                try:
                    return once()
                finally:
                    self._reserve.keep()  # before anything else takes the room
            if writes and not self._is_together:
                self._tidy()
            return done

        return await self._worker.run(run, joins=joins, writes=writes)

    def _together(self, jobs: Sequence[Job]) -> Sequence[Outcome]:
        """In the worker: several writes share one transaction, so one wait for the disk."""
        if isinstance(self._database, RecordDatabase) and sum(job.writes for job in jobs) > 1:
            self._is_together = True
            try:
                outcomes = self._database.together(jobs)
            finally:
                self._is_together = False
            if outcomes is not None:
                self._tidy()
                return outcomes
        return [job.run() for job in jobs]

    def _tidy(self) -> None:
        """In the worker, after writes."""
        if isinstance(self._database, RecordDatabase):
            self._database.keep_short()
        if not self._reserve.is_kept:
            self._reserve.keep()

    async def _changed_versions(self, keys: Sequence[str], *, anew: bool) -> dict[str, str | None]:
        """The versions of ``keys``; nothing if no record has changed since the last call."""

        def read(database: _Database) -> dict[str, str | None]:
            if isinstance(database, RecordDatabase):
                before, self._marker = self._marker, database.marker()
                if before == self._marker and not anew:
                    return {}
            return database.versions(keys)

        return await self._call(read)

    def _open_database(self) -> _Database:
        self.require_own_file()
        if isinstance(self._database, RecordDatabase) and self._database.is_broken:
            self._database = self._marker = None
        if self._database is None:
            kind = ReadOnlyDatabase if self._read_only else RecordDatabase
            self._database = kind(self._path, self._busy_ms)
            if not self._read_only:
                with translated(self._path, writes=False):
                    self._opened = self._path.stat()
        return self._database

    def _close_database(self) -> None:
        database, self._database = self._database, None
        if isinstance(database, RecordDatabase):
            database.close()

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"metadata store {self.url} is closed; open a new one")
