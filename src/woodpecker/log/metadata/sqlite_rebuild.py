"""Moves the records of a SQLite file to fresh pages in short steps, so that no old value is left.

``VACUUM`` would hold the writer's lock throughout. ``secure_delete`` zeroes removed rows and freed
pages, but not the copies that stay in a page whose rows were rearranged. So the rows are copied to
a new table, which takes the place of the old one, and then all pages of the old one are freed.

Each function runs in one transaction. The table ``record`` is whole after each, and the other
tables say how far a rebuild has come, so any process can continue it. A changed record has a higher
version, so the copy comes to it again. A trigger passes removals on.
"""

import sqlite3

SCHEMA = """
CREATE TABLE {} (
    version INTEGER PRIMARY KEY AUTOINCREMENT,
    key TEXT NOT NULL UNIQUE,
    value BLOB NOT NULL
)"""
STEP_ROWS, STEP_BYTES = 4096, 4 << 20

_FOLLOW_REMOVALS = """
CREATE TRIGGER follow_removals AFTER DELETE ON record
BEGIN DELETE FROM record_new WHERE key = old.key; END"""
_SIZES = "SELECT version, length(value) FROM {} WHERE version > ? ORDER BY version LIMIT ?"
_COPY = "INSERT OR REPLACE INTO record_new SELECT * FROM record WHERE version > ? AND version <= ?"
_SWAP = (
    "DROP TRIGGER follow_removals",
    # The highest version ever given may be that of a removed record.
    "DELETE FROM sqlite_sequence WHERE name = 'record_new'",
    "UPDATE sqlite_sequence SET name = 'record_new' WHERE name = 'record'",
    "ALTER TABLE record RENAME TO record_old",
    "ALTER TABLE record_new RENAME TO record",
)


def begin(db: sqlite3.Connection) -> None:
    """Begin a rebuild, unless one is under way."""
    if not _second_table(db):
        db.execute(SCHEMA.format("record_new"))
        db.execute(_FOLLOW_REMOVALS)


def step(db: sqlite3.Connection) -> bool:
    """Continue the rebuild, and return False if none is under way."""
    table = _second_table(db)
    if table == "record_new":
        (copied,) = db.execute("SELECT coalesce(max(version), 0) FROM record_new").fetchone()
        end, is_last = _next_rows(db, "record", copied)
        db.execute(_COPY, (copied, end))
        for statement in _SWAP if is_last else ():
            db.execute(statement)
    elif table:
        end, is_last = _next_rows(db, table, 0)
        db.execute("DELETE FROM record_old WHERE version <= ?", (end,))
        if is_last:
            db.execute("DROP TABLE record_old")
    return bool(table)


def _second_table(db: sqlite3.Connection) -> str:
    query = "SELECT name FROM sqlite_master WHERE name IN ('record_new', 'record_old')"
    return "".join(name for (name,) in db.execute(query))


def _next_rows(db: sqlite3.Connection, table: str, after: int) -> tuple[int, bool]:
    """Return the version at which a step ends, and whether that is the end of the table."""
    rows = db.execute(_SIZES.format(table), (after, STEP_ROWS)).fetchall()
    total_bytes = 0
    for version, size_bytes in rows:
        total_bytes += size_bytes
        if total_bytes >= STEP_BYTES:
            return version, False
    return rows[-1][0] if rows else after, len(rows) < STEP_ROWS
