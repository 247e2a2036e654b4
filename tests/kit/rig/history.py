"""What the clients have tried and what they were told, as rows that several processes append.

A kind that ends in a question mark is noted before the request, and the same kind without it after
the response. The load writes these rows:

    topic NAME PARTITIONS               deleted topic[?] NAME
    sent? (the fields of ``Sent``)      sent TOPIC NAME OFFSET
    committed[?] TRANSACTION            aborted TRANSACTION
    offset[?] GROUP OFFSET              transaction offset GROUP TRANSACTION OFFSET
    opened LIFE                         got (the fields of ``Got``)
    done JOB                            dead JOB
    confirmed TOPIC READER NAME...      trimmed TOPIC PARTITION (the fields of ``Record``)
    progress CLIENT LANE BEGAN ENDED    error CLIENT TEXT
    writers ended                       drained
    stalled CLIENT

A life is one opening of a reader. A lane is a part of a client that can get stuck on its own, such
as a partition. "confirmed" means that a reader's acknowledgements are durable, and "drained" that
the readers have had the time to get everything that was acknowledged before that row.
"""

import json
import os
import threading
import zlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

Row = tuple[Any, ...]
TOMBSTONE = "tombstone"
# A flaky job fails the first time, and a slow one outlasts its lock unless it is extended.
GOOD, FLAKY, SLOW = "good", "flaky", "slow"
DOOMED = FAILING, REJECTED, DEADLY = "failing", "rejected", "deadly"


class Sent(NamedTuple):
    """A message. One without a ``writer`` may be stored twice, and in any order.

    Only Kafka's producers choose a timestamp.
    """

    topic: str
    partition: int
    name: str
    key: str
    writer: str
    transaction: str = ""
    kind: str = GOOD
    headers: str = ""
    timestamp_ms: int | None = None

    @property
    def pairs(self) -> list[tuple[str, bytes]]:
        parts = (one.partition("=") for one in self.headers.split())
        return [(name, bytes.fromhex(value)) for name, _, value in parts]


class Record(NamedTuple):
    """A message as a reader finds it. The timestamp of a native producer's message is its tick."""

    offset: int | None
    name: str
    key: str
    headers: str = ""
    timestamp_ms: int | None = None


def headers_text(pairs: Iterable[tuple[str, bytes | None]]) -> str:
    return " ".join(name if value is None else f"{name}={value.hex()}" for name, value in pairs)


class Got(NamedTuple):
    """A delivery.

    The worker in Java notes neither headers nor timestamps.
    """

    topic: str
    reader: str
    life: str
    partition: int
    offset: int | None
    name: str
    headers: str | None = None
    timestamp_ms: int | None = None


class Label(NamedTuple):
    """The beginning of a message's value, which a checksum and random bytes follow."""

    name: str
    kind: str
    sent_s: float

    def value(self, padding: bytes) -> bytes:
        return f"{self.name} {self.kind} {self.sent_s} {zlib.crc32(padding)} ".encode() + padding


def label_of(value: bytes | None) -> Label:
    """Parse a value. A damaged one gets a name that nobody has sent."""
    if value is None:
        return Label(TOMBSTONE, TOMBSTONE, 0)
    words = bytes(value).split(b" ", 4)
    if len(words) < 5 or words[3] != b"%d" % zlib.crc32(words[4]):
        return Label(f"damaged {bytes(value[:40])!r}", GOOD, 0)
    return Label(words[0].decode(), words[1].decode(), float(words[2]))


class Rows:
    """A history in memory."""

    def __init__(self, rows: Iterable[Sequence[Any]] = ()) -> None:
        self._all: list[Row] = []
        self._by_kind: dict[str, list[Row]] = defaultdict(list)
        self._extend(rows)

    def _extend(self, rows: Iterable[Sequence[Any]]) -> None:
        for row in rows:
            self._all.append(tuple(row))
            self._by_kind[row[0]].append(tuple(row[1:]))

    def in_order(self) -> Sequence[Row]:
        """Return all rows, each with its kind."""
        return self._all

    def rows(self, kind: str, *first: object) -> list[Row]:
        """Return the remaining values of the rows that begin with ``kind`` and ``first``."""
        found, count = self._by_kind[kind], len(first)
        return [row[count:] for row in found if row[:count] == first] if first else found[:]

    def values(self, kind: str, *first: object) -> set[Any]:
        return {row[0] for row in self.rows(kind, *first)}

    def highest(self, kind: str, *first: object) -> int:
        return int(max(self.values(kind, *first), default=0))


class History(Rows):
    """A history in a file. A row is one write, so the rows are in the order of the events."""

    def __init__(self, path: Path | str) -> None:
        super().__init__()
        self.path = Path(path)
        self._fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o644)
        self._read_bytes = 0
        self._reading = threading.Lock()

    def close(self) -> None:
        os.close(self._fd)

    def note(self, kind: str, *values: object) -> None:
        os.write(self._fd, f"\t{json.dumps([kind, *values])}\n".encode())

    def in_order(self) -> Sequence[Row]:
        self._read()
        return super().in_order()

    def rows(self, kind: str, *first: object) -> list[Row]:
        self._read()
        return super().rows(kind, *first)

    def _read(self) -> None:
        with self._reading:
            size = os.fstat(self._fd).st_size - self._read_bytes
            *lines, _ = os.pread(self._fd, size, self._read_bytes).split(b"\n")
            self._read_bytes += sum(len(line) + 1 for line in lines)
            # A kill can cut a write at the end of a page. The tab marks where the next row begins.
            self._extend(json.loads(line.rpartition(b"\t")[2]) for line in lines)
