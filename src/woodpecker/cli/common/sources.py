"""Selects a command's input: a file, stdin, or texts on the command line."""

from collections.abc import Sequence

from woodpecker.errors import InvalidRequest

STDIN = "-"

Source = str | tuple[bytes, ...]
"""A path (``-``: stdin), or what was typed."""


def one_source(path: str | None, texts: Sequence[str] | None, option: str) -> Source:
    """What the command line names. Raises: InvalidRequest: a file as well as texts."""
    if not texts:
        return path or STDIN
    if path is not None:
        raise InvalidRequest(
            f"{path!r} is a file, and {option} is given too: leave one of them out"
        )
    return tuple(text.encode(errors="surrogateescape") for text in texts)
