"""One SQLite database of records: schema and statements. Blocks; runs in the thread of its store.

- Write-ahead journal with ``synchronous=FULL``: a commit that returned is on disk.
- A write is one statement. Those that stand in a queue together share a transaction, so one wait for the disk;
  nothing is waited for inside one.
- A version is the row's id, given by AUTOINCREMENT: larger than any the database ever gave, also
  after removals (https://sqlite.org/autoinc.html). A changed record is a new row.
- The journal is folded back (a checkpoint) only under the writer's lock, mode FULL. SQLite's own way, beside
  other writers, can lose a commit in versions before 3.51.3 (https://sqlite.org/wal.html#walresetbug).
- No RETURNING (SQLite 3.35): enterprise distributions still ship 3.34.
"""

import os
import shutil
import sqlite3
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from woodpecker.base.host.directories import make_directory, sync_directory
from woodpecker.base.host.permissions import FILE_MODE, fit_in
from woodpecker.errors import Conflict, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.metadata import sqlite_rebuild
from woodpecker.log.metadata.base import Record
from woodpecker.log.metadata.sqlite_errors import translated
from woodpecker.log.metadata.worker import Job, Outcome

APPLICATION_ID = 0x57504D31  # "WPM1" in the file's header: a Woodpecker metadata database, format 1
ZEROED = 1  # as ``user_version``: its free pages hold zeros. Versions up to 0.7.0 left their bytes.
CREATE = "INSERT OR IGNORE INTO record (key, value) VALUES (?, ?)"
REPLACE = (
    "INSERT OR REPLACE INTO record (key, value) "
    "SELECT key, ? FROM record WHERE key = ? AND version = ?"
)
REMOVE = "DELETE FROM record WHERE key = ? AND version = ?"
GET = "SELECT key, value, version FROM record WHERE key = ?"
VERSION = "SELECT version FROM record WHERE key = ?"
LIST = (
    "SELECT key, value, version FROM record "
    "WHERE key >= ? AND key > ? AND key < ? ORDER BY key LIMIT ?"
)
AFTER_ASCII = "\x7f"  # keys are printable ASCII, so this sorts after all of them
PREPARE_PAUSE_MS = 20
TOGETHER_BUSY_MS = 100  # each call by itself waits longer
CHECKPOINT_WRITES = 256
CHECKPOINT_BYTES = 4 << 20  # of a journal that is found
CHECKPOINT_BUSY_MS = 1000


class RecordDatabase:
    """An open database file, for one thread. Created with its directory if absent.

    Raises (all methods): as ``translated``.
    """

    def __init__(self, path: Path, busy_ms: int) -> None:
        self._path = path
        self._busy_ms = PREPARE_PAUSE_MS
        with translated(path, writes=False):
            make_directory(path.parent)
            _make_file(path)
            self._db = sqlite3.connect(path, timeout=PREPARE_PAUSE_MS / 1000, isolation_level=None)
        self.is_broken = False  # closed on the way: it has to be opened anew
        self._checkpointed_at = 0  # in changes by this connection
        try:
            _prepare(self._db, path, busy_ms)
            if path.with_name(path.name + "-wal").stat().st_size >= CHECKPOINT_BYTES:
                self._checkpoint()
        except BaseException:
            self._db.close()
            raise

    def close(self) -> None:
        """Close; the last one folds the journal into the database."""
        with translated(self._path, writes=False):
            self._db.close()

    def wait_at_most(self, busy_ms: int) -> None:
        """Bound the wait for a lock in the statements that follow."""
        if busy_ms != self._busy_ms:
            self._db.execute(f"PRAGMA busy_timeout = {busy_ms}")
            self._busy_ms = busy_ms

    def keep_short(self) -> None:
        """After writes: fold the journal into the database from time to time. Never raises."""
        if self.is_broken:
            return
        if self._db.total_changes - self._checkpointed_at >= CHECKPOINT_WRITES:
            self._checkpoint()

    def _checkpoint(self) -> None:
        self._checkpointed_at = self._db.total_changes
        with suppress(sqlite3.Error):  # a full disk, a reader that is stopped: later
            self.wait_at_most(CHECKPOINT_BUSY_MS)
            self._db.execute("PRAGMA wal_checkpoint(FULL)").fetchone()

    def begin_rebuild(self) -> None:
        """Begin to move the records to fresh pages. Raises: also Unavailable if the disk is short."""
        with translated(self._path, writes=False):
            pages, free, page_bytes, state = (
                self._db.execute(f"PRAGMA {name}").fetchone()[0]
                for name in ("page_count", "freelist_count", "page_size", "user_version")
            )
            # Half a copy would keep the disk full.
            needed_bytes = (pages - 2 * free) * page_bytes
            if needed_bytes > shutil.disk_usage(self._path.parent).free:
                raise Unavailable(f"rebuilding {self._path} needs {needed_bytes:,} free bytes")
            if state == ZEROED:
                self._in_transaction(sqlite_rebuild.begin)
            else:
                self._db.execute("VACUUM")
                self._db.execute(f"PRAGMA user_version = {ZEROED}")

    def continue_rebuild(self) -> bool:
        """Take one short step, and return False if no rebuild is under way."""
        with translated(self._path, writes=False):
            has_stepped = self._in_transaction(sqlite_rebuild.step)
        self._checkpoint()
        return has_stepped

    def _in_transaction[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        self._db.execute("BEGIN IMMEDIATE")
        try:
            result = work(self._db)
            self._db.execute("COMMIT")
        finally:
            self._roll_back()
        return result

    def empty_journal(self) -> None:
        """Leave no old page in the journal."""
        with translated(self._path, writes=False):
            is_busy, _, _ = self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if is_busy:
            raise Unavailable(f"another process keeps reading {self._path}, and so its old values")

    def get(self, key: str) -> Record | None:
        with translated(self._path, writes=False):
            return select_one(self._db, key)

    def list(self, prefix: str, start_after: str, limit: int) -> Sequence[Record]:
        with translated(self._path, writes=False):
            return select_many(self._db, prefix, start_after, limit)

    def versions(self, keys: Sequence[str]) -> dict[str, str | None]:
        """The versions of ``keys`` now."""
        with translated(self._path, writes=False):
            return select_versions(self._db, keys)

    def marker(self) -> tuple[int, int]:
        """A value that differs after any change, by another connection or by this one."""
        with translated(self._path, writes=False):
            (others,) = self._db.execute("PRAGMA data_version").fetchone()
            return int(others), self._db.total_changes

    def put(self, key: str, value: bytes, expect: str | None) -> str:
        """Compare-and-swap; see ``MetadataStore.put``."""
        with translated(self._path, writes=True):
            if expect is None:
                done = self._db.execute(CREATE, (key, value))
            else:
                done = self._db.execute(REPLACE, (value, key, _row_id(expect)))
        if done.rowcount == 0:
            self._refuse(key, expect)
        return str(done.lastrowid)

    def remove(self, key: str, expect: str) -> bool:
        """Remove under a condition; see ``MetadataStore.remove``."""
        with translated(self._path, writes=True):
            done = self._db.execute(REMOVE, (key, _row_id(expect)))
        if done.rowcount == 0:
            self._refuse(key, expect)
        return True

    def together(self, jobs: Sequence[Job]) -> Sequence[Outcome] | None:
        """Run jobs that call this database in one transaction; their outcomes, in order.

        None: it came to nothing, and none of them has changed anything.
        """
        try:
            self.wait_at_most(TOGETHER_BUSY_MS)
            self._db.execute("BEGIN IMMEDIATE")
        except sqlite3.Error:
            return None
        try:
            return self._run_and_commit(jobs)
        finally:
            self._roll_back()  # whatever happened, what follows must not be taken for part of it

    def _run_and_commit(self, jobs: Sequence[Job]) -> Sequence[Outcome] | None:
        outcomes: list[Outcome] = []
        for job in jobs:
            outcome = job.run()
            if outcome.error is not None and not isinstance(outcome.error, Conflict):
                return None
            outcomes.append(outcome)
        try:
            with translated(self._path, writes=True):
                self._db.execute("COMMIT")
        except Unavailable:
            return None
        except WoodpeckerError as error:
            self._roll_back()
            failed = Outcome(error=error)
            return [failed if job.writes else job.run() for job in jobs]
        return outcomes

    def _roll_back(self) -> None:
        """End the transaction, if there is one: SQLite may have done so by itself."""
        try:
            if self._db.in_transaction:
                self._db.execute("ROLLBACK")
        except sqlite3.Error:
            self.is_broken = True
            self._db.close()  # which rolls back

    def _refuse(self, key: str, expect: str | None) -> NoReturn:
        try:
            actual = self.versions([key])[key]
        except WoodpeckerError:  # the refusal itself is what matters
            actual = None
        raise Conflict(
            f"{self._path}: {key} is at version {actual}, not {expect}; read it again",
            actual=actual,
        )


def select_one(db: sqlite3.Connection, key: str) -> Record | None:
    """The record at ``key``."""
    row = db.execute(GET, (key,)).fetchone()
    return None if row is None else _record(*row)


def select_many(
    db: sqlite3.Connection, prefix: str, start_after: str, limit: int
) -> Sequence[Record]:
    """Records under ``prefix``, in order of their keys."""
    bounds = (prefix, start_after, prefix + AFTER_ASCII, max(0, limit))
    return [_record(*row) for row in db.execute(LIST, bounds).fetchall()]


def select_versions(db: sqlite3.Connection, keys: Sequence[str]) -> dict[str, str | None]:
    """The versions of ``keys``; None where there is no record."""
    found: dict[str, str | None] = {}
    for key in keys:
        row = db.execute(VERSION, (key,)).fetchone()
        found[key] = None if row is None else str(row[0])
    return found


def check_application(db: sqlite3.Connection, path: Path) -> bool:
    """True if this is our database, False if it is empty. Raises: InvalidRequest: it is another's."""
    # In this order: another process may set the database up between the two, in one transaction.
    (tables,) = db.execute("SELECT count(*) FROM sqlite_master").fetchone()
    (application_id,) = db.execute("PRAGMA application_id").fetchone()
    if application_id == APPLICATION_ID:
        return True
    if tables or application_id:
        raise InvalidRequest(
            f"{path} is a SQLite database of another program or of another Woodpecker format "
            f"(application_id {application_id:#x}); choose another path"
        )
    return False


def _make_file(path: Path) -> None:
    """An empty file is a new database. What SQLite puts beside it later gets the same owner and rights."""
    with suppress(FileExistsError):
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
        fit_in(fd, path.parent)
        os.close(fd)


def _prepare(db: sqlite3.Connection, path: Path, busy_ms: int) -> None:
    # Switching the journal needs the file alone for a moment and does not wait for it by itself.
    pause = threading.Event()
    tries = busy_ms // (2 * PREPARE_PAUSE_MS)
    while True:
        tries -= 1
        try:
            with translated(path, writes=False):
                return _prepare_once(db, path)
        except Unavailable:
            if tries <= 0:
                raise
        pause.wait(PREPARE_PAUSE_MS / 1000)


def _prepare_once(db: sqlite3.Connection, path: Path) -> None:
    # Without this, a sync on macOS stops at the drive's cache. Other systems ignore it.
    db.execute("PRAGMA fullfsync = ON")
    ours = check_application(db, path)
    (journal,) = db.execute("PRAGMA journal_mode = WAL").fetchone()
    if journal != "wal":
        raise InvalidRequest(
            f"{path}: the file system cannot share memory between processes (journal mode {journal});"
            " put the metadata on a local file system"
        )
    db.execute("PRAGMA synchronous = FULL")
    db.execute("PRAGMA secure_delete = ON")
    db.execute("PRAGMA wal_autocheckpoint = 0")
    if ours:
        return
    db.execute("BEGIN IMMEDIATE")
    try:
        if not check_application(db, path):  # somebody may have been faster
            db.execute(sqlite_rebuild.SCHEMA.format("record"))
            db.execute(f"PRAGMA user_version = {ZEROED}")
            db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        db.execute("COMMIT")
    except BaseException:
        db.execute("ROLLBACK")
        raise
    sync_directory(path.parent)


def _row_id(version: str) -> int:
    """The row id of a version; one that no row has for a version of another store."""
    return int(version) if version.isdecimal() and len(version) < 19 else -1


def _record(key: str, value: bytes, version: int) -> Record:
    return Record(key=key, value=value, version=str(version))
