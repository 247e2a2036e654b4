"""What the clients have tried and what was acknowledged. The file is not on a disk that fails."""

from __future__ import annotations

import json
import os
from pathlib import Path


class History:
    """Rows of a kind and some values, which several processes append."""

    def __init__(self, path):
        self.path = Path(path)
        self._fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def note(self, kind, *values):
        os.write(self._fd, f"{json.dumps([kind, *values])}\n".encode())

    def rows(self, kind, *first):
        """Return the remaining values of the rows that begin with ``kind`` and ``first``."""
        start = json.dumps([kind, *first]).removesuffix("]")
        # The last line is empty, or is still being written.
        lines = self.path.read_text().split("\n")[:-1]
        found = (line for line in lines if line.startswith((f"{start},", f"{start}]")))
        return [tuple(json.loads(line)[1 + len(first) :]) for line in found]

    def values(self, kind, *first):
        return {row[0] for row in self.rows(kind, *first)}

    def highest(self, kind, *first):
        return max(self.values(kind, *first), default=0)


class Lost(AssertionError):
    """Something that was acknowledged did not survive a cut."""


def expect_none(wrong, what):
    if wrong:
        raise Lost(f"{what}: {len(wrong)}, such as {sorted(wrong)[:5]}")


def expect_between(least, found, most, what):
    if not least <= found <= most:
        raise Lost(f"{what} is {found}, but must be from {least} to {most}")
