"""Reads Avro values with fastavro, and writes them as JSON."""

import json
import math
from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from importlib import import_module
from io import BytesIO
from typing import Any

import msgspec

from woodpecker.errors import InvalidRequest
from woodpecker.tables.schemas.avro_types import (
    RECORDS,
    AvroType,
    add_readers,
    after_parsing,
    before_parsing,
    logical_type,
    name_field,
    stored_number,
    with_name,
)

_encode = msgspec.json.Encoder(decimal_format="number", enc_hook=stored_number).encode


class AvroSchema:
    """A writer's schema, together with the schemas that it refers to.

    A record has its name as a first field if it shares a union with another, or is in ``named``.

    Attributes:
        root: the type of a whole value.
        named_root: the same type, in which even a single record has its name.
        record_names: the full names of the records that a whole value may be.
        name_fields: the keys under which ``named_root`` has these names.
        is_decimal: whether a whole value is a decimal in bytes.

    Raises: ValueError: the schema is invalid. InvalidRequest: fastavro is not installed.
    """

    def __init__(
        self, text: str, referenced: Sequence[str], named: frozenset[str] = frozenset()
    ) -> None:
        try:
            fastavro = import_module("fastavro")
        except ImportError as error:
            raise InvalidRequest(
                f"decoding Avro needs an extra: pip install 'woodpecker-wal[avro]' ({error})"
            ) from error
        add_readers(fastavro.read.LOGICAL_READERS)
        self._texts = text, referenced
        self._named: dict[str, Any] = {}
        parsed: dict[str, Any] = {}
        try:
            for schema_text in (*referenced, text):
                # Only a parsed record remembers referenced types. Wrapping adds no bytes.
                field = {
                    "name": "value",
                    "type": json.loads(schema_text, object_hook=before_parsing),
                }
                wrapper = {"type": "record", "name": "_WoodpeckerValue", "fields": [field]}
                parsed = fastavro.parse_schema(wrapper, self._named)
        except Exception as error:  # fastavro's errors have no common base class.
            raise ValueError(f"{type(error).__name__}: {error}") from error
        for kind in self._named.values():
            after_parsing(kind)
        self.root: AvroType = parsed["fields"][0]["type"]
        self._refuse_endless_arrays()
        self._name_inner_records(named)
        records = self.records(self.root)
        self.record_names = frozenset(record["name"] for record in records)
        self.name_fields = frozenset(map(name_field, records))
        self.named_root = self._with_names(self.root)
        if len(records) > 1:
            self.root = self.named_root
        self._plain, self._naming = (
            parsed | {"fields": [{"name": "value", "type": root}]}
            for root in (self.root, self.named_root)
        )
        root = self.root if isinstance(self.root, dict) else {"type": self.root}
        self._is_bytes = root["type"] == "bytes"
        self.is_decimal = self._is_bytes and logical_type(root) == "decimal"
        # A deeply nested value would overflow the compiled reader's stack and end the process.
        reader = import_module("fastavro._read_py") if self._is_recursive() else fastavro
        self._read = reader.schemaless_reader

    def naming(self, names: frozenset[str]) -> AvroSchema:
        """Return this schema with names in these records too."""
        return AvroSchema(*self._texts, names) if names & self._named.keys() else self

    def read(self, body: bytes, *, named: bool = False) -> object:
        """Decode a ``root`` or ``named_root``. Raises: ValueError: it has another schema."""
        if self._is_bytes:
            # Confluent's serializers leave out the length if the whole value is bytes.
            body = _encoded_length(len(body)) + body
        stream = BytesIO(body)
        try:
            value = self._read(stream, self._naming if named else self._plain)["value"]
        except EOFError:
            raise ValueError("it ends too early") from None
        except Exception as error:  # Damaged data can raise almost anything.
            raise ValueError(f"{type(error).__name__}: {error}") from error
        if left := len(body) - stream.tell():
            raise ValueError(f"{left} bytes are left over")
        return value

    def is_ambiguous(self, body: bytes) -> bool:
        """Return whether a decimal would be another one if its writer had put its length first."""
        rest = body[1:]
        return self.is_decimal and bool(rest) and body[:1] == _encoded_length(len(rest))

    def branches(self, kind: AvroType) -> list[dict[str, Any]]:
        """Return the definitions of the types, other than null, that a value may have."""
        if isinstance(kind, list):
            return [branch for alternative in kind for branch in self.branches(alternative)]
        found = self._named.get(kind, {"type": kind}) if isinstance(kind, str) else kind
        return [] if found["type"] == "null" else [found]

    def records(self, kind: AvroType) -> list[dict[str, Any]]:
        """Return the definitions of the records that a value may be."""
        return [branch for branch in self.branches(kind) if branch["type"] in RECORDS]

    def _with_names(self, kind: AvroType) -> AvroType:
        if isinstance(kind, list):
            return list(map(self._with_names, kind))
        return next(map(with_name, self.records(kind)), kind)

    def _name_inner_records(self, named: frozenset[str]) -> None:
        seen: set[int] = set()
        pending = self.branches(self.root)
        while pending:
            if not (inner := inner_types(outer := pending.pop())) or id(outer) in seen:
                continue
            seen.add(id(outer))
            for kind in inner.values():
                pending += self.branches(kind)
                records = self.records(kind)
                for record in records:
                    if len(records) > 1 or record["name"] in named:
                        record.update(with_name(record))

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


def inner_types(kind: dict[str, Any]) -> dict[str, AvroType]:
    """Return the types directly inside a definition, by the names of their places."""
    if kind["type"] in RECORDS:
        return {field["name"]: field["type"] for field in kind["fields"]}
    if kind["type"] == "array":
        return {"[]": kind["items"]}
    return {"{}": kind["values"]} if kind["type"] == "map" else {}


def _encoded_length(length: int) -> bytes:
    """Return a length as Avro writes it: doubled, and with seven bits in each byte."""
    rest, encoded = 2 * length, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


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
