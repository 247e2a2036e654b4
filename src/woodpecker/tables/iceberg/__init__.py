"""Copies a channel into an Iceberg table. See docs/guides/iceberg.md.

Most modules of this package import pyiceberg, so callers load them only after ``require_pyiceberg``.

``Channel.to_iceberg`` joins a channel (``streaming/client/read/iceberg_source.py``) and a table
(``table.py``, in a thread of ``threaded.py``) through ``ports.py``. The rules are in
``core/progress.py``.

1. ``sink.py`` takes the positions from the table, and reads each partition from there to its
   present end. ``positions.py`` checks that they belong to this channel, and decides what happens
   at a gap. The sinks of one process take turns (``room.py``).
2. ``conversion.py`` builds rows with the builders of ``arrow``. For a new field, ``fields.py``
   chooses a type, and ``schema.py`` adds the column in a commit of its own. ``placing.py`` finds
   another column for a value that does not fit, and ``schema.py`` then renames the first.
3. ``files.py`` builds Parquet files on the local disk, and ``storage.py`` uploads them.
4. The sink looks at the table again, and commits the files with their positions unless another sink
   has committed (``commits.py``). It then moves the subscription, and stores its report there
   (``reporter.py``) for ``status`` and the metrics.
5. ``expiry.py`` expires snapshots by the rules of ``core/upkeep.py``, and ``orphans.py`` deletes
   what a killed sink has left.
"""

from importlib import import_module

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest, NotFound

COMMIT_BYTES = 512 << 20
COMMIT_AFTER_S = 300.0


class TableGone(NotFound):
    """The table was dropped or renamed while its sink was running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Appended:
    """What ``Channel.to_iceberg`` has added to a table.

    Attributes:
        rows: The number of rows, one for each message.
        misfits: How many of them have a reason in the column ``error``.
        files: The number of data files.
        file_bytes: The size of those files.
        commits: The number of commits that added them.
    """

    rows: int = 0
    misfits: int = 0
    files: int = 0
    file_bytes: int = 0
    commits: int = 0

    def __add__(self, other: Appended) -> Appended:
        return Appended(
            rows=self.rows + other.rows,
            misfits=self.misfits + other.misfits,
            files=self.files + other.files,
            file_bytes=self.file_bytes + other.file_bytes,
            commits=self.commits + other.commits,
        )


def require_pyiceberg() -> None:
    """Raise InvalidRequest, with what to install, if pyiceberg cannot write tables."""
    try:
        import_module("pyiceberg.io.pyarrow")
    except ImportError as error:
        raise InvalidRequest(
            f"writing an Iceberg table needs an extra: pip install 'woodpecker-wal[iceberg]' ({error})"
        ) from error
