"""Splits a byte stream into JSON documents: one per line, or multi-line arrays and objects."""

import re
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from woodpecker.base.text import Utf8, named
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import MAX_PAYLOAD_BYTES

LONGEST_BYTES = 2 * MAX_PAYLOAD_BYTES  # the largest payload in base64, with room for the rest
DEEPEST = 500  # Python's own limit differs by version, and by who calls
_TOO_DEEP = f"it is nested more than {DEEPEST} levels deep"
_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"|["\[\]{}]', re.DOTALL)
_IN_STRING = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)
_NOT_A_NUMBER = re.compile(rb"NaN|Infinity")
_AT_BYTE = re.compile(r"\(byte (\d+)\)")
_BLANK = b" \t\r\n" + BOM_UTF8
_ARRAY = re.compile(rb"[%s]{0,1024}\[" % _BLANK)
_PAIR = (list, tuple)
_BETWEEN = b" \t\r\n,"


class Document(msgspec.Struct, frozen=True, gc=False):
    """The bytes of one JSON value and the number of the line on which it begins."""

    data: bytes
    line: int


def decode(data: bytes) -> Any:  # noqa: ANN401  whatever JSON can hold
    """One JSON value. Raises: ValueError: it is none, or nested beyond reason."""
    may_be_deep = len(data) > DEEPEST and data.count(b"[") + data.count(b"{") > DEEPEST
    if may_be_deep and _is_too_deep(data):
        raise ValueError(_TOO_DEEP)
    try:
        return msgspec.json.decode(data)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except ValueError as error:
        # Only some versions of msgspec say which byte is not UTF-8.
        if isinstance(error, UnicodeDecodeError) or "UTF-8" in str(error):
            _refuse_other_encodings(data)
        at = _AT_BYTE.search(str(error))
        if at is None:
            raise
        offset = int(at[1])
        if word := _NOT_A_NUMBER.match(data, offset):
            raise ValueError(f"JSON has no {word[0].decode()} {at[0]}; write null") from None
        if "invalid character" in str(error) and (rest := data[offset : offset + 4]):
            raise ValueError(f"{error}: {named(rest.decode(errors='replace')[0])}") from None
        if "trailing characters" in str(error):
            raise ValueError(f"{error}; end each document with a line feed") from None
        raise


def _refuse_other_encodings(data: bytes) -> None:
    try:
        data.decode()
    except UnicodeDecodeError as error:
        wrong = data[error.start]
        raise ValueError(f"the byte 0x{wrong:02x} is not UTF-8; save the input as UTF-8") from None


def _is_too_deep(data: bytes) -> bool:
    depth = 0
    for token in _TOKEN.finditer(data):
        if token[0] in (b"{", b"["):
            depth += 1
            if depth > DEEPEST:
                return True
        elif token[0] in (b"}", b"]"):
            depth -= 1
    return False


def text_pairs(found: Mapping[str, Any], name: str) -> list[tuple[str, str]]:
    """The member ``name``: an object, or a list of pairs; both of text. Raises: ValueError."""
    given = found.get(name) or ()
    pairs: Iterable[Any] = given.items() if isinstance(given, dict) else given
    checked = []
    for pair in pairs:
        if not isinstance(pair, _PAIR) or len(pair) != 2:
            raise ValueError(f"{name!r} must be an object or a list of pairs, not {pair!r}")
        if type(pair[0]) is not str or type(pair[1]) is not str:
            raise ValueError(
                f"{name!r}: names and values must be text, not {pair[0]!r}: {pair[1]!r}"
            )
        checked.append((pair[0], pair[1]))
    return checked


class Documents:
    """Splits input into documents, by lines or by brackets, depending on its first line.

    Each byte is examined a fixed number of times, however many chunks a document spans.
    """

    def __init__(self) -> None:
        self._utf8 = Utf8()
        self._pending = bytearray()
        self._line = 1  # where the pending bytes begin
        self._brackets: _Brackets | None = None
        self._by_lines = False

    def cut(self, chunk: bytes) -> list[Document]:
        """The documents complete with this piece of input. Raises: InvalidRequest."""
        return self._take(self._utf8.take(chunk), is_end=False)

    def rest(self) -> list[Document]:
        """What is left at the end of the input. Raises: InvalidRequest: it ends within a document."""
        return self._take(self._utf8.take(b""), is_end=True)

    def _take(self, data: bytes, *, is_end: bool) -> list[Document]:
        self._pending += data
        has_line = is_end or b"\n" in data
        is_too_long = len(self._pending) > LONGEST_BYTES
        if not self._by_lines and self._brackets is None:
            # An array need not wait for the end of its first line, which may never come.
            is_forced = is_end or is_too_long or _ARRAY.match(self._pending) is not None
            if is_forced or has_line:
                self._decide(is_forced=is_forced)
        if self._brackets is not None:
            return self._brackets.cut(self._pending, is_end=is_end)
        found = self._lines(is_end=is_end) if self._by_lines and has_line else []
        if len(self._pending) > LONGEST_BYTES:
            raise _too_long(self._line)
        return found

    def _decide(self, *, is_forced: bool) -> None:
        first, newline, _ = bytes(self._pending).lstrip(_BLANK).partition(b"\n")
        if not newline and not is_forced:
            return
        if first.startswith(b"[") or (first.startswith(b"{") and _is_cut_off(first)):
            self._brackets = _Brackets()
        else:
            self._by_lines = True

    def _lines(self, *, is_end: bool) -> list[Document]:
        lines = bytes(self._pending).split(b"\n")
        self._pending[:] = b"" if is_end else lines.pop()
        first, self._line = self._line, self._line + len(lines)
        return [
            Document(stripped, at)
            for at, line in enumerate(lines, first)
            if (stripped := line.removeprefix(BOM_UTF8).strip())
        ]


def documents_in(texts: Iterable[bytes]) -> list[Document]:
    """Split texts from the command line. Each counts as one line. Raises: InvalidRequest."""
    found = []
    for number, text in enumerate(texts, 1):
        documents = Documents()
        found += [
            Document(document.data, number) for document in documents.cut(text) + documents.rest()
        ]
    return found


class _Brackets:
    """Finds the end of each object by its brackets. Objects in an array are separate documents."""

    def __init__(self) -> None:
        self._line = 1
        self._scanned = 0  # of the pending bytes
        self._depth = 0
        self._is_array = False
        self._is_in_string = False

    def cut(self, data: bytearray, *, is_end: bool) -> list[Document]:
        """Remove the complete documents from ``data`` and return them. Raises: InvalidRequest."""
        found: list[Document] = []
        done = 0  # all before it is returned or skipped
        for mark, at in self._marks(data):
            if mark in b"{[":
                if self._depth == 0:
                    done = self._skip(data, done, at)
                    if mark == b"[" and not self._is_array:
                        self._is_array, done = True, at + 1
                        continue
                self._depth += 1
                if self._depth > DEEPEST:
                    raise InvalidRequest(f"the JSON that begins on line {self._line}: {_TOO_DEEP}")
            elif self._depth == 0:
                done = self._skip(data, done, at) + 1
                self._is_array = False
            else:
                self._depth -= 1
                if self._depth == 0:
                    found.append(Document(bytes(data[done : at + 1]), self._line))
                    self._line += data.count(b"\n", done, at)
                    done = at + 1
        if is_end:
            self._check_end(data, done)
        if len(data) - done > LONGEST_BYTES:
            raise _too_long(self._line)
        self._scanned -= done
        del data[:done]
        return found

    def _marks(self, data: bytearray) -> Iterator[tuple[bytes, int]]:
        """Yield each bracket outside of strings with its position, from where the last call stopped."""
        at = self._scanned
        while True:
            if self._is_in_string:
                inside = _IN_STRING.match(data, at)
                assert inside is not None
                at = inside.end()
                if data[at : at + 1] != b'"':
                    break
                at, self._is_in_string = at + 1, False
            token = _TOKEN.search(data, at)
            if token is None:
                at = len(data)
                break
            at = token.end()
            if at - token.start() > 1:
                continue  # a whole string
            if token[0] == b'"':
                self._is_in_string = True
            else:
                yield token[0], at - 1
        self._scanned = at

    def _skip(self, data: bytearray, begin: int, end: int) -> int:
        """Only blanks and commas stand between documents."""
        gap = data[begin:end].replace(BOM_UTF8, b"")
        stranger = gap.strip(_BETWEEN)
        if stranger:
            line = self._line + gap.count(b"\n", 0, gap.index(stranger))
            raise InvalidRequest(
                f"line {line}: {stranger[:40].decode(errors='replace')!r} is between the objects"
            )
        self._line += gap.count(b"\n")
        return end

    def _check_end(self, data: bytearray, done: int) -> None:
        if self._depth or self._is_array:
            raise InvalidRequest(
                f"the JSON that begins on line {self._line} has no end: the input is cut off"
            )
        self._skip(data, done, len(data))


def _is_cut_off(line: bytes) -> bool:
    """Whether a line is the beginning of a longer document."""
    try:
        decode(line)
    except ValueError as error:
        return "truncated" in str(error)
    return False


def _too_long(line: int) -> InvalidRequest:
    return InvalidRequest(
        f"the document on line {line} is longer than {LONGEST_BYTES >> 20} MiB, more than an entry can hold"
    )
