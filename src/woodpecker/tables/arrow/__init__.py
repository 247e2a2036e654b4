"""Turns entries and messages into Arrow record batches. See docs/reference/tables.md.

The modules of this package import pyarrow, so callers load them only after ``require_pyarrow``.

``to_arrow`` returns the stream of ``stream.py``, which fixes the end of the range once and reads it
afresh for each consumer. ``log/read/arrow_source.py`` builds its columns from the buffers of blocks,
and ``streaming/client/read/arrow_source.py`` from a consumer's frames.

``payloads.py`` then converts the payloads. A decoder (``decoding.py``) turns them into dicts,
``inference.py`` finds a schema for those that ``sampling.py`` chooses, and ``builders.py`` builds
the columns. A batch of JSON that matches the schema exactly takes a shortcut through Arrow's own
parser (``json_columns.py``). With a schema registry, ``registry.py`` is the decoder, and
``avro_columns.py`` takes the columns from the writers' schemas instead of inferring them.
``aliases.py`` finally adds second names for nested fields that differ only in case.
"""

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
