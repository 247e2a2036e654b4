"""Splits a byte stream into JSON documents: one per line, or multi-line arrays and objects."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from woodpecker.core.ids import MAX_PAYLOAD_BYTES
from woodpecker.core.text import Utf8
from woodpecker.errors import InvalidRequest

LONGEST_BYTES = 2 * MAX_PAYLOAD_BYTES  # the largest payload in base64, with room for the rest
DEEPEST = 500  # Python's own limit differs by version, and by who calls
_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"|["\[\]{}]', re.DOTALL)
_BETWEEN = b" \t\r\n,"


class Document(NamedTuple):
    """The bytes of one JSON value and the number of the line on which it begins."""

    data: bytes
    line: int


def decode(data: bytes) -> Any:  # noqa: ANN401  whatever JSON can hold
    """One JSON value. Raises: ValueError: it is none, or nested beyond reason."""
    if data.count(b"[") + data.count(b"{") > DEEPEST and _depth(data) > DEEPEST:
        raise ValueError(f"it is nested more than {DEEPEST} levels deep")
    try:
        return msgspec.json.decode(data)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _depth(data: bytes) -> int:
    depth = deepest = 0
    for token in _TOKEN.finditer(data):
        if token[0] in (b"{", b"["):
            depth += 1
            deepest = max(deepest, depth)
        elif token[0] in (b"}", b"]"):
            depth -= 1
    return deepest


def text_pairs(found: Mapping[str, Any], name: str) -> list[tuple[str, str]]:
    """The member ``name``: an object, or a list of pairs; both of text. Raises: ValueError."""
    given = found.get(name) or ()
    pairs: Iterable[Any] = given.items() if isinstance(given, dict) else given
    checked = []
    for pair in pairs:
        if not isinstance(pair, list | tuple) or len(pair) != 2:
            raise ValueError(f"{name!r} must be an object or a list of pairs, not {pair!r}")
        if not all(isinstance(part, str) for part in pair):
            raise ValueError(
                f"{name!r}: names and values must be text, not {pair[0]!r}: {pair[1]!r}"
            )
        checked.append((pair[0], pair[1]))
    return checked


class Documents:
    """Splits input into documents, by lines or by brackets, depending on its first line."""

    def __init__(self) -> None:
        self._utf8 = Utf8()
        self._pending = b""
        self._line = 1  # where the pending bytes begin
        self._brackets: _Brackets | None = None
        self._by_lines = False

    def cut(self, chunk: bytes) -> list[Document]:
        """The documents complete with this piece of input. Raises: InvalidRequest."""
        data = self._pending + self._utf8.take(chunk)
        if not self._by_lines and self._brackets is None:
            self._decide(data, is_end=False)
        return self._cut(data, is_end=False)

    def rest(self) -> list[Document]:
        """What is left at the end of the input. Raises: InvalidRequest: it ends within a document."""
        data = self._pending + self._utf8.take(b"")
        if not self._by_lines and self._brackets is None:
            self._decide(data, is_end=True)
        return self._cut(data, is_end=True)

    def _decide(self, data: bytes, *, is_end: bool) -> None:
        first, newline, _ = data.lstrip().partition(b"\n")
        if not newline and not is_end:
            return
        if first.startswith(b"[") or (first.startswith(b"{") and _is_cut_off(first)):
            self._brackets = _Brackets()
        else:
            self._by_lines = True

    def _cut(self, data: bytes, *, is_end: bool) -> list[Document]:
        if self._brackets is not None:
            found, self._pending = self._brackets.cut(data, is_end=is_end)
            return found
        lines = data.split(b"\n") if self._by_lines else [data]
        self._pending = b"" if is_end else lines.pop()
        if len(self._pending) > LONGEST_BYTES:
            raise _too_long(self._line + len(lines))
        first, self._line = self._line, self._line + len(lines)
        return [
            Document(each, at) for at, line in enumerate(lines, first) if (each := line.strip())
        ]


class _Brackets:
    """Finds the end of each object by its brackets. Objects in an array are separate documents."""

    def __init__(self) -> None:
        self._line = 1
        self._scanned = 0  # of the pending bytes
        self._depth = 0
        self._is_array = False

    def cut(self, data: bytes, *, is_end: bool) -> tuple[list[Document], bytes]:
        """Documents, and the bytes that belong to the next one. Raises: InvalidRequest."""
        found: list[Document] = []
        done = 0  # all before it is told or skipped
        start = 0
        at = self._scanned
        while (token := _TOKEN.search(data, at)) is not None:
            mark = token[0]
            if mark == b'"':  # a text that has no end yet
                break
            at = token.end()
            if mark in (b"{", b"["):
                if self._depth == 0:
                    done = start = self._skip(data, done, token.start())
                    if mark == b"[" and not self._is_array:
                        self._is_array, done = True, at
                        continue
                self._depth += 1
            elif mark in (b"}", b"]"):
                if self._depth == 0:
                    done = self._skip(data, done, token.start()) + 1
                    self._is_array = False
                    continue
                self._depth -= 1
                if self._depth == 0:
                    found.append(Document(data[start:at], self._line))
                    self._line += data.count(b"\n", start, at)
                    done = at
        else:
            at = len(data)
        if is_end:
            self._check_end(data, done)
        if len(data) - done > LONGEST_BYTES:
            raise _too_long(self._line)
        self._scanned = at - done
        return found, data[done:]

    def _skip(self, data: bytes, begin: int, end: int) -> int:
        """Only blanks and commas stand between documents."""
        gap = data[begin:end]
        stranger = gap.strip(_BETWEEN)
        if stranger:
            line = self._line + gap.count(b"\n", 0, gap.index(stranger))
            raise InvalidRequest(
                f"line {line}: {stranger[:40].decode(errors='replace')!r} is between the objects"
            )
        self._line += gap.count(b"\n")
        return end

    def _check_end(self, data: bytes, done: int) -> None:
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
