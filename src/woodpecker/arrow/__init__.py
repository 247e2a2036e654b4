"""Turns entries and messages into Arrow record batches. See docs/reference/tables.md.

The modules of this package import pyarrow, so callers load them only after ``require_pyarrow``.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Literal

from woodpecker.errors import InvalidRequest

PayloadForm = Literal["binary", "text", "json"]
OnError = Literal["raise", "null"]
OnUnknownField = Literal["error", "ignore"]
InferRows = int | Literal["all"]
DecodeFunction = Callable[[bytes], object]


def require_pyarrow() -> None:
    """Raise InvalidRequest, with what to install, if pyarrow cannot be imported."""
    try:
        import_module("pyarrow")
    except ImportError as error:
        raise InvalidRequest(
            f"reading as a table needs an extra: pip install 'woodpecker-wal[arrow]' ({error})"
        ) from error
