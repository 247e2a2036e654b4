"""Splits a byte stream into entries, in one of three formats.

- ``lines``: one entry per line, without its newline. A last line that has no newline gets the
  header ``no-eol``, so that reading returns the same bytes.
- ``raw``: pieces of equal size.
- ``jsonl``: one JSON object per entry, as ``entry_records.py`` writes it, or an array of them.
"""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Sequence
from typing import Protocol

from woodpecker.cli.common.documents import Document, Documents, documents_in
from woodpecker.cli.common.entry_records import entry_from_json
from woodpecker.cli.common.formats import Format
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.times import meant_unit
from woodpecker.errors import InvalidRequest
from woodpecker.log.entry import Entry
from woodpecker.log.rules.ids import MAX_PAYLOAD_BYTES

NO_EOL = b"no-eol"


Entries = Sequence[bytes | Entry]


class Cutter(Protocol):
    """Turns input into entries, one chunk at a time."""

    def cut(self, chunk: bytes) -> Entries:
        """The entries complete with this piece. Raises: InvalidRequest."""

    def rest(self) -> Entries:
        """What is left at the end of the input. Raises: InvalidRequest."""


def make_cutter(form: Format, entry_bytes: int) -> Cutter:
    """The cutter for a format; ``entry_bytes`` is of ``raw``."""
    match form:
        case Format.RAW:
            return Pieces(entry_bytes)
        case Format.LINES:
            return Lines()
        case Format.JSONL:
            return JsonLines()


def cut_texts(texts: Sequence[bytes], form: Format, entry_bytes: int) -> Entries:
    """Turn texts from the command line into entries. Raises: InvalidRequest."""
    match form:
        case Format.RAW:
            starts = ((text, range(0, len(text) or 1, entry_bytes)) for text in texts)
            return [text[at : at + entry_bytes] for text, offsets in starts for at in offsets]
        case Format.LINES:
            return texts
        case Format.JSONL:
            return JsonLines().entries(documents_in(texts))


class Lines:
    """Splits input at newlines. Carriage returns and all other bytes stay in the payload."""

    def __init__(self) -> None:
        self._open: list[bytes] = []  # parts of a line that has no end yet
        self._open_bytes = 0
        self._count = 0

    def cut(self, chunk: bytes) -> list[bytes]:
        if not self._count and not self._open:
            _check_editor_bytes(chunk)
        if b"\n" not in chunk:
            self._keep(chunk)
            return []
        lines = chunk.split(b"\n")
        if self._open:
            self._keep(lines[0])
            lines[0] = b"".join(self._open)
        last = lines.pop()
        self._open, self._open_bytes = [], 0
        self._count += len(lines)
        self._keep(last)
        return lines

    def rest(self) -> Entries:
        if not self._open:
            return []
        return [Entry(b"".join(self._open), headers={NO_EOL: b""})]

    def _keep(self, part: bytes) -> None:
        self._open_bytes += len(part)
        if self._open_bytes > MAX_PAYLOAD_BYTES:
            raise InvalidRequest(
                f"line {self._count + 1} is longer than 64 MiB, the most an entry can hold: "
                "make it shorter, or `append` it in pieces with --format raw"
            )
        if part:
            self._open.append(part)


def _check_editor_bytes(start: bytes) -> None:
    """Lines are stored byte for byte, including what an editor added without showing it."""
    if start.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) and start[2:4].count(0) == 1:
        raise InvalidRequest(
            "the input is UTF-16, whose lines would be cut in the middle of a character: convert it "
            "with `iconv -f UTF-16 -t UTF-8`, or `append` its bytes with --format raw"
        )
    if start.startswith(BOM_UTF8):
        warn("the input begins with a byte-order mark, which is stored as part of the first line")
    if start.partition(b"\n")[0].endswith(b"\r"):
        warn(
            "the lines end in carriage returns, which are stored with them: `dos2unix` or "
            "`mac2unix` removes them"
        )


class JsonLines:
    """Makes one entry of each JSON document, given one per line or in an array."""

    def __init__(self) -> None:
        self._documents = Documents()
        self._has_warned = False

    def cut(self, chunk: bytes) -> list[Entry]:
        return self.entries(self._documents.cut(chunk))

    def rest(self) -> list[Entry]:
        return self.entries(self._documents.rest())

    def entries(self, documents: Sequence[Document]) -> list[Entry]:
        """Convert documents that are already split."""
        return [self._entry(found) for found in documents]

    def _entry(self, found: Document) -> Entry:
        entry = entry_from_json(found.data, found.line)
        if not self._has_warned and (unit := meant_unit(entry.timestamp_us)):
            self._has_warned = True
            warn(
                f"line {found.line}: timestamp_us counts microseconds, and {entry.timestamp_us} "
                f"looks like {unit}: it was read as a time in 1970"
            )
        return entry


class Pieces:
    """Splits input into pieces of ``entry_bytes``. The last one may be shorter."""

    def __init__(self, entry_bytes: int) -> None:
        self._size = entry_bytes
        self._open = bytearray()

    def cut(self, chunk: bytes) -> list[bytes]:
        if not self._open and len(chunk) == self._size:
            return [chunk]
        self._open += chunk
        whole = len(self._open) - len(self._open) % self._size
        with memoryview(self._open) as data:
            pieces = [bytes(data[at : at + self._size]) for at in range(0, whole, self._size)]
        del self._open[:whole]
        return pieces

    def rest(self) -> list[bytes]:
        return [bytes(self._open)] if self._open else []
