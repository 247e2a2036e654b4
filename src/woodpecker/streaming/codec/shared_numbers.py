"""Lets the rows that are decoded from one checkpoint share their equal numbers.

A small channel has a row in seven tables, which repeat its vcid and the seqs and ticks of its last
batch. Each decoded number is an object of 32 bytes, and these copies would be a sixth of what the
channel costs.
"""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import astuple

from woodpecker.streaming.codec import rows
from woodpecker.streaming.core.archive.kept import Marks
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.core.tables.channels import Vchannel
from woodpecker.streaming.core.tables.producers import Session

type Rows[K, V] = Iterable[tuple[K, V]]

# A dictionary takes a bool for the number that it equals, so only the fields before it are shared.
_NUMBERS_OF_SLICE = Slice.__struct_fields__.index("has_unreadable")


class SharedNumbers:
    """Returns equal rows that use the numbers of earlier ones. Drop it after the last row."""

    def __init__(self) -> None:
        self._share = dict[int, int]().setdefault

    def for_table(self, name: str) -> Callable[[Rows[Any, Any]], Rows[Any, Any]] | None:
        """Return what turns decoded rows into those of a table, or None if it shares nothing."""
        ways: dict[str, Callable[[Rows[Any, Any]], Rows[Any, Any]]] = {
            "vchannels": self._channels,
            "sessions": self._sessions,
            "offsets": self._offsets,
            "kept": self._kept,
            "write_ends": self._with_keys,
            "last_writes": self._last_writes,
        }
        return ways.get(name)

    def archive(self, vcid: int, archive: Archive) -> tuple[int, Archive]:
        """Return the row of an archive that has one slice."""
        only = Slice(*self._fields(archive.slices[0], _NUMBERS_OF_SLICE))
        fields = self._fields(archive, rows.SLICES_AT)
        fields[rows.SLICES_AT] = (only,)
        return self._share(vcid, vcid), Archive(*fields)

    def _fields(self, row: Archive | Slice, numbers: int) -> list[Any]:
        """Return the fields of a row that begins with so many numbers."""
        fields = list(astuple(row))
        first = fields[:numbers]
        fields[:numbers] = map(self._share, first, first, strict=True)
        return fields

    def _with_keys[V](self, found: Rows[int, V]) -> Rows[int, V]:
        return [(self._share(vcid, vcid), row) for vcid, row in found]

    def _channels(self, found: Rows[int, rows.Vchannel]) -> Rows[int, Vchannel]:
        return [(self._share(vcid, vcid), rows.from_wire(row)) for vcid, row in found]

    def _sessions(self, found: Rows[str, rows.Session]) -> Rows[str, Session]:
        share = self._share
        for producer, row in found:
            row.last_tick = share(row.last_tick, row.last_tick)
            # Sessions come early, so later rows can use the numbers of their results.
            for result in row.results[-1:]:
                for number in (result.seq, result.tick, result.end):
                    share(number, number)
            yield producer, rows.from_wire(row)

    def _offsets(self, found: Rows[int, Offsets]) -> Rows[int, Offsets]:
        for vcid, row in found:
            self._share(row.newest_ms, row.newest_ms)
            yield self._share(vcid, vcid), row

    def _kept(self, found: Rows[int, Marks]) -> Rows[int, Marks]:
        share = self._share
        for vcid, marks in found:
            yield (
                share(vcid, vcid),
                tuple([(share(a, a), share(b, b), share(c, c)) for a, b, c in marks]),
            )

    def _last_writes(self, found: Rows[int, int]) -> Rows[int, int]:
        return [(self._share(vcid, vcid), self._share(tick, tick)) for vcid, tick in found]
