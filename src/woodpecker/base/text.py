"""The single decoder for all parsed input, as editors, shells and spreadsheets save it.

It accepts UTF-8 and UTF-16, with or without a byte-order mark. It does not guess code pages, and
rejects other input with the position of the error. Data that a log stores as bytes is never decoded
here.
"""

import codecs
import unicodedata
from collections.abc import Collection, Sequence

from woodpecker.errors import InvalidRequest

_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_MARK = "\ufeff"
_LONGEST_MARK = 3
_QUOTES = ("'", '"')
_ABOVE_LATIN = "\u2000"


def encoding_of(head: bytes) -> tuple[str, int]:
    """Encoding and length of the byte-order mark of text that begins with ``head``.

    Without a mark, text that begins with an ASCII character shows UTF-16 by the NUL beside it.
    """
    for mark, encoding in _MARKS.items():
        if head.startswith(mark):
            return encoding, len(mark)
    if len(head) >= 2 and head[0] and not head[1]:
        return "utf-16-le", 0
    if len(head) >= 2 and head[1] and not head[0]:
        return "utf-16-be", 0
    return "utf-8", 0


def decode_text(data: bytes, what: str) -> str:
    """Decode a whole text. Raises: InvalidRequest, naming ``what``: the encoding is unsupported."""
    encoding, mark_bytes = encoding_of(data)
    try:
        return data[mark_bytes:].decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, mark_bytes + error.start) + 1
        wrong = data[mark_bytes + error.start]
        raise InvalidRequest(
            f"{what} is neither UTF-8 nor UTF-16: line {line} has the byte 0x{wrong:02x}; "
            "save it as UTF-8"
        ) from None


def decode_loosely(data: bytes) -> str:
    """Decode a file whose content is ASCII, but whose comments may be in any code page."""
    encoding, _ = encoding_of(data)
    return data.decode(encoding, errors="replace").replace(_MARK, "")


def lines_of_text(text: str) -> list[str]:
    """Return the non-empty lines, without surrounding whitespace."""
    # Files that were joined with ``cat`` have a byte-order mark where each of them began.
    return [line for paragraph in text.splitlines() if (line := paragraph.lstrip(_MARK).strip())]


def decode_secret(data: bytes) -> bytes:
    """Decode a secret file: arbitrary bytes, or text that was saved with a byte-order mark."""
    encoding, mark_bytes = encoding_of(data)
    if mark_bytes:
        text = data[mark_bytes:].decode(encoding, errors="replace").strip()
        if encoding == "utf-8" or (text.isprintable() and max(text, default="") < _ABOVE_LATIN):
            return text.encode()  # else these are random bytes that look like a mark
    return data.strip()


def setting_of(value: str) -> str:
    """Strip quotes and whitespace from the value of an environment variable.

    Values from environment files can still have their quotes and a trailing carriage return.
    """
    value = value.strip()
    if len(value) >= 2 and value[0] in _QUOTES and value[-1] == value[0]:
        return value[1:-1].strip()
    return value


def visible(text: str) -> str:
    """Escape unprintable characters for a terminal, except newlines and tabs."""
    if text.isprintable():
        return text
    return "".join(
        c if c.isprintable() or c in "\n\t" else c.encode("unicode_escape").decode() for c in text
    )


def named(character: str) -> str:
    """Show a character that a parser did not expect. One that looks like another gets its name."""
    name = "" if character.isascii() else unicodedata.name(character, "").lower()
    return f"{character!r} ({name})" if name else repr(character)


def one_line(text: str) -> str:
    """Like ``visible``, with line ends and tabs escaped too: for names that a client has chosen."""
    return visible(text).replace("\n", "\\n").replace("\t", "\\t")


def counted(count: int, what: str) -> str:
    """Put a number before a noun: ``1 entry``, ``2 entries``, ``3 batches``."""
    if count == 1:
        return f"1 {what}"
    if what.endswith("y") and what[-2] not in "aeiou":
        return f"{count} {what[:-1]}ies"
    return f"{count} {what}{'es' if what.endswith(('ch', 's')) else 's'}"


def bytes_text(count: float) -> str:
    """A size for people."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


def first_few(items: Collection[str], shown: int = 3, separator: str = ", ") -> str:
    """Join the first items, and count the others. A sequence keeps its order, and a set is sorted."""
    ordered = items if isinstance(items, Sequence) else sorted(items)
    more = f" and {len(ordered) - shown:,} more" if len(ordered) > shown else ""
    return separator.join(ordered[:shown]) + more


class Utf8:
    """Converts a stream of text incrementally to UTF-8 without a byte-order mark."""

    def __init__(self) -> None:
        self._head: bytes | None = b""
        self._decoder: codecs.IncrementalDecoder | None = None

    def take(self, piece: bytes) -> bytes:
        """Convert the next piece as far as possible.

        An empty piece marks the end. UTF-8 input is not validated.

        Raises: InvalidRequest: UTF-16 that ends in the middle of a character.
        """
        if self._head is not None:
            self._head += piece
            if piece and len(self._head) < _LONGEST_MARK:
                return b""
            encoding, mark_bytes = encoding_of(self._head)
            piece, self._head = self._head[mark_bytes:], None
            if encoding != "utf-8":
                self._decoder = codecs.getincrementaldecoder(encoding)()
                return self._decode(piece, final=False)
            return piece
        return piece if self._decoder is None else self._decode(piece, final=not piece)

    def _decode(self, piece: bytes, *, final: bool) -> bytes:
        assert self._decoder is not None
        try:
            return self._decoder.decode(piece, final).encode()
        except UnicodeError as error:
            raise InvalidRequest(
                f"the input began as UTF-16 and is not: {error}; save it as UTF-8"
            ) from None
