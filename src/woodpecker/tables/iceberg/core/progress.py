"""Decides from where a sink reads, and whether it may commit. The table is its only state.

- [C320] One commit adds the data files and the position after them in each partition.
- [C321] A sink commits only on top of the commit from whose positions it has read. The catalog
  checks that the table still has the snapshot in which the sink found them.
- [C322] The positions are those of the newest commit of a sink in the current snapshot's history.
  A table property has a copy, which counts once that commit's snapshot has expired.
- [C323] The subscription moves to positions only after they are committed.
- [C324] A sink deletes only the files that it has never offered to the catalog.
- [C326] Without that snapshot, nothing shows whether its commit was rolled back. The copy then
  counts only if the table still has a row of the last commit that added any. Otherwise it has a gap.
- [C328] Positions count only in the channel in which they were read, which is known by the time of
  its creation. A sink has a gap if compaction has removed a tombstone that it had yet to read.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Literal

import msgspec
from msgspec import Struct

from woodpecker.errors import InvalidRequest
from woodpecker.tables.iceberg.core.reports import Tally

PROPERTY = "woodpecker.progress"
FORMAT = 1

Payloads = Literal["binary", "text", "json", "registry", "function"]
_ARGUMENTS: dict[Payloads, str] = {
    "binary": "payload='binary'",
    "text": "payload='text'",
    "json": "payload='json'",
    "registry": "a schema registry",
    "function": "a decode function",
}


class PartitionPosition(Struct, frozen=True, array_like=True):
    """A partition's vcid and the five fields of a position in it. This is a stored format."""

    vcid: int
    seq: int
    index: int
    tick: int
    low: int
    term: int


class RowId(Struct, frozen=True, array_like=True):
    """The columns that identify a row. A restore reuses seqs, but not times. This is a stored format."""

    partition: int
    seq: int
    index: int
    time_us: int


class SinkProgress(Struct, frozen=True, kw_only=True):
    """What a sink stores with each commit. This is a stored format.

    Attributes:
        payloads: how payloads become columns.
        commit: a random token that names this commit.
        sequence: the sequence number of its snapshot.
        places: by partition, where to read on. It lacks the partitions that were never read.
        first_row: that of the last commit that added rows, unless their absence was accepted.
        created_tick: when the channel was created, or 0 if that is unknown.
        copied: by partition, the position after the last row, or None if it has given none. It is
            empty if that is unknown.
        passed_tombstones: by partition, where removed tombstones end that are no gap. They were
            removed before the table's first row, or the user has accepted their loss.
    """

    format: int = FORMAT
    channel: str
    subscription: str
    payloads: Payloads
    commit: str = ""
    sequence: int = 0
    places: tuple[PartitionPosition, ...] = ()
    first_row: RowId | None = None
    created_tick: int = 0
    copied: tuple[PartitionPosition | None, ...] = ()
    passed_tombstones: dict[int, tuple[int, int]] = {}
    tally: Tally = Tally()


class _Versioned(Struct):
    format: int


def encode(progress: SinkProgress) -> str:
    """Return the value of the property."""
    return msgspec.json.encode(progress).decode()


def for_summary(progress: SinkProgress) -> SinkProgress:
    """Leave out what only a restore needs, because every commit rewrites all summaries."""
    return msgspec.structs.replace(progress, copied=())


def decode(text: str) -> SinkProgress:
    """Parse the value of the property. Raises: InvalidRequest."""
    try:
        if msgspec.json.decode(text, type=_Versioned).format != FORMAT:
            raise InvalidRequest("a newer version of Woodpecker has written it: upgrade this one")
        return msgspec.json.decode(text, type=SinkProgress)
    except msgspec.DecodeError as error:
        raise InvalidRequest(
            f"its property {PROPERTY} is damaged ({error}): restore that, or use a new table"
        ) from None


def stored_progress(
    history: Iterable[tuple[int, str | None]], in_property: str | None
) -> SinkProgress | None:
    """Return the positions that match the table's rows, or None if no sink has committed [C322].

    Args:
        history: the sequence number of the current snapshot and of each ancestor that has not
            expired, newest first, each with the progress in its summary.
    Raises: InvalidRequest: the positions are unknown.
    """
    oldest = 0
    for sequence, in_summary in history:
        if in_summary is not None:
            progress = decode(in_summary)
            with suppress(InvalidRequest):
                if in_property and for_summary(whole := decode(in_property)) == progress:
                    return whole
            return progress
        oldest = sequence
    if in_property is None:
        return None
    progress = decode(in_property)
    if oldest < progress.sequence:
        raise InvalidRequest(
            "it was rolled back to another tool's snapshot, and the sink's snapshots before that "
            f"have expired: return to one whose summary has {PROPERTY}, or use a new table"
        )
    return progress


def row_to_find(
    history: Iterable[tuple[int, str | None]], stored: SinkProgress | None
) -> RowId | None:
    """Return a row if ``stored`` counts only with it, or with a later one of its partition [C326]."""
    if stored is None or any(in_summary is not None for _, in_summary in history):
        return None
    return stored.first_row


def check_source(stored: SinkProgress, wanted: SinkProgress) -> None:
    """Raise InvalidRequest unless a sink writes the same kind of rows as those before it."""
    if stored.channel != wanted.channel:
        raise InvalidRequest(
            f"it holds the messages of channel {stored.channel!r}: use another table"
        )
    # A registry also decodes plain JSON, so a topic can move from JSON to Avro.
    allowed = (stored.payloads, "registry") if stored.payloads == "json" else (stored.payloads,)
    if wanted.payloads not in allowed:
        raise InvalidRequest(
            f"it was written with {_ARGUMENTS[stored.payloads]}, and not with "
            f"{_ARGUMENTS[wanted.payloads]}: use the same again, or another table"
        )


class CommitVerdict(Enum):
    """What a sink does with the files that it wants to commit."""

    TRY = auto()
    # An earlier attempt has succeeded, although it seemed to fail.
    DONE = auto()
    START_OVER = auto()


def verdict(base: SinkProgress | None, commit: str, stored: SinkProgress | None) -> CommitVerdict:
    """Judge a commit whose rows were read from the positions of ``base`` on [C321]."""
    if stored is not None and stored.commit == commit:
        return CommitVerdict.DONE
    return CommitVerdict.TRY if _commit_of(stored) == _commit_of(base) else CommitVerdict.START_OVER


def _commit_of(progress: SinkProgress | None) -> str | None:
    return None if progress is None else progress.commit


def same_partitions(
    positions: Sequence[PartitionPosition], ends: Sequence[PartitionPosition]
) -> int:
    """Count the stored places, from partition 0 on, whose partitions the channel still has."""
    pairs = enumerate(zip(positions, ends, strict=False))
    return next((at for at, (a, b) in pairs if a.vcid != b.vcid), min(len(positions), len(ends)))


def is_same_channel(
    stored: SinkProgress, created_tick: int, vcid: int, *, has_subscription: bool
) -> bool | None:
    """Return whether positions were read in this channel, or None if nothing tells [C328].

    Version 0.2.0 neither stores the time of a channel's creation nor, as a server, reports it.
    """
    if stored.created_tick and created_tick:
        return stored.created_tick == created_tick
    if has_subscription:
        return True
    is_newer = 0 <= max(position.tick for position in stored.places) < created_tick
    return False if is_newer or vcid != stored.places[0].vcid else None


def misses_tombstone(
    start: tuple[int, int], removed_end: tuple[int, int], passed: tuple[int, int] | None
) -> bool:
    """Return whether a read from ``start`` may have lacked a tombstone [C328].

    Args:
        removed_end: where the removed tombstones ended when the read was over.
        passed: the partition's value in ``passed_tombstones``.
    """
    return start < removed_end != passed
