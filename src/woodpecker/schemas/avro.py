"""Reads Avro values with fastavro, and writes them as JSON."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Sequence
from decimal import MAX_PREC
from graphlib import CycleError, TopologicalSorter
from importlib import import_module
from io import BytesIO
from typing import Any, TypeAlias

import msgspec

from woodpecker.errors import InvalidRequest

# A name, a union, or a definition.
AvroType: TypeAlias = str | list[Any] | dict[str, Any]

RECORDS = ("record", "error")
DECLARED_PRECISION = "woodpecker.precision"
_encode = msgspec.json.Encoder(decimal_format="number").encode


class AvroSchema:
    """A writer's schema, together with the schemas that it refers to.

    Attributes:
        root: the type of a whole value.

    Raises: ValueError: the schema is invalid. InvalidRequest: fastavro is not installed.
    """

    def __init__(self, text: str, referenced: Sequence[str]) -> None:
        try:
            fastavro = import_module("fastavro")
        except ImportError as error:
            raise InvalidRequest(
                f"decoding Avro needs an extra: pip install 'woodpecker-wal[avro]' ({error})"
            ) from error
        self._named: dict[str, Any] = {}
        try:
            for each in (*referenced, text):
                # Only a parsed record remembers referenced types. Wrapping adds no bytes.
                field = {"name": "value", "type": json.loads(each, object_hook=_without_lossy_type)}
                wrapper = {"type": "record", "name": "_WoodpeckerValue", "fields": [field]}
                # Defaults play no part in reading, and registries hold many invalid ones.
                self._parsed = fastavro.parse_schema(
                    wrapper, self._named, _ignore_default_error=True
                )
        except Exception as error:  # fastavro's errors have no common base class.
            raise ValueError(f"{type(error).__name__}: {error}") from error
        self.root: AvroType = self._parsed["fields"][0]["type"]
        self._refuse_endless_arrays()
        self._keep_all_digits()
        # A deeply nested value would overflow the compiled reader's stack and end the process.
        reader = import_module("fastavro._read_py") if self._is_recursive() else fastavro
        self._read = reader.schemaless_reader

    def read(self, body: bytes) -> object:
        """Decode one value. Raises: ValueError: it was not written with this schema."""
        stream = BytesIO(body)
        try:
            value = self._read(stream, self._parsed)["value"]
        except EOFError:
            raise ValueError("it ends too early") from None
        except Exception as error:  # Damaged data can raise almost anything.
            raise ValueError(f"{type(error).__name__}: {error}") from error
        if left := len(body) - stream.tell():
            raise ValueError(f"{left} bytes are left over")
        return value

    def branches(self, kind: AvroType) -> list[dict[str, Any]]:
        """Return the definitions of the types, other than null, that a value may have."""
        if isinstance(kind, list):
            return [branch for each in kind for branch in self.branches(each)]
        found = self._named.get(kind, {"type": kind}) if isinstance(kind, str) else kind
        return [] if found["type"] == "null" else [found]

    def _used_by(self, record: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield the types in a record's fields, without entering other records."""
        pending = [field["type"] for field in record.get("fields", ())]
        while pending:
            for branch in self.branches(pending.pop()):
                yield branch
                pending += [branch[name] for name in ("items", "values") if name in branch]

    def _is_recursive(self) -> bool:
        uses = {
            name: [used["name"] for used in self._used_by(kind) if used["type"] in RECORDS]
            for name, kind in self._named.items()
        }
        try:
            TopologicalSorter(uses).prepare()
        except CycleError:
            return True
        return False

    def _keep_all_digits(self) -> None:
        """Keep fastavro from rounding the decimals that exceed their declared precision."""
        for kind in self._named.values():
            for used in self._used_by(kind):
                if used.get("logicalType") == "decimal":
                    used.setdefault(DECLARED_PRECISION, used["precision"])
                    used["precision"] = MAX_PREC

    def _refuse_endless_arrays(self) -> None:
        """If items take no bytes, a tiny damaged message can claim enough of them to fill memory."""
        for kind in self._named.values():
            for used in self._used_by(kind):
                if used["type"] == "array" and self._is_empty(used["items"]):
                    raise ValueError("it has an array whose items hold no data")

    def _is_empty(self, kind: AvroType) -> bool:
        return not isinstance(kind, list) and all(
            all(self._is_empty(field["type"]) for field in branch["fields"])
            if branch["type"] in RECORDS
            else branch.get("size") == 0
            for branch in self.branches(kind)
        )


def _without_lossy_type(kind: dict[str, Any]) -> dict[str, Any]:
    """Keep fastavro from respelling UUIDs, and from counting a duration's months as 30 days."""
    logical = kind.get("logicalType")
    if logical in ("uuid", "duration") or (logical == "decimal" and "precision" not in kind):
        del kind["logicalType"]
    return kind


def to_json(value: object) -> bytes:
    """Write a decoded value as JSON, with exact decimals, ISO 8601 times and bytes in base64."""
    text = _encode(value)
    # JSON has no NaN or infinity, and msgspec writes null for them.
    return _encode(_with_named_floats(value)) if b"null" in text else text


def to_text(value: object) -> str:
    """Like ``to_json``, but without the quotes if the whole value becomes a string."""
    text = to_json(value)
    return msgspec.json.decode(text, type=str) if text.startswith(b'"') else text.decode()


def _with_named_floats(value: object) -> object:
    if isinstance(value, dict):
        return {name: _with_named_floats(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_named_floats, value))
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value
