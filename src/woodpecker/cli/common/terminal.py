"""Keeps stored data from controlling a terminal, whose escape sequences can set the clipboard.

If stdout is a terminal, ``cli/main.py`` replaces it with an ``EscapedText`` for every command.
Pipes and files get the exact bytes.
"""

from collections.abc import Iterable
from typing import Any, TextIO

# These are C0, DEL and C1, without tab and line feed. A carriage return could overwrite a line.
_ESCAPES = {
    code: chr(code).encode("unicode_escape").decode()
    for code in (*range(0x20), *range(0x7F, 0xA0))
    if chr(code) not in "\t\n"
}


class EscapedText:
    """A text stream that shows control characters as backslash escapes.

    Attributes:
        terminal: the stream itself, for a command's own colours.
    """

    def __init__(self, terminal: TextIO) -> None:
        self.terminal = terminal
        self.buffer = _EscapedBytes(self)

    def write(self, text: str) -> int:
        """Write the text with its control characters escaped."""
        self.terminal.write(str.translate(text, _ESCAPES))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        """Write each of the lines."""
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  whatever the stream has
        return getattr(self.terminal, name)


class _EscapedBytes:
    """Bytes that are not UTF-8 are escaped too, because some terminals take them for C1 controls."""

    def __init__(self, text: EscapedText) -> None:
        self._text = text

    def write(self, data: bytes | memoryview) -> int:
        self._text.write(str(data, "utf-8", "backslashreplace"))
        return len(data)

    def writelines(self, parts: Iterable[bytes | memoryview]) -> None:
        # A character may span two entries of the format raw.
        self.write(b"".join(parts))

    def flush(self) -> None:
        self._text.flush()
