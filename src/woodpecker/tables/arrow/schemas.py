"""Reads the schemas that callers give, in which types may be written as pyarrow prints them."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

import pyarrow as pa

from woodpecker.errors import InvalidRequest

type SchemaInput = pa.Schema | Mapping[str, Any] | Iterable[tuple[str, Any]]

# To pyarrow, "float" has 32 bits, which would round what Python and JSON call a float.
_ALIASES = {"float": "float64", "int": "int64", "long": "int64", "date": "date32"}
_WITH_ARGUMENTS = re.compile(r"(\w+)\s*(?:<(.*)>|\((.*)\)|\[(.*)\])", re.DOTALL)
_WRONG_SEPARATOR = re.compile(r":\s*\w+\s*;")


def schema_of(given: SchemaInput) -> pa.Schema:
    """Return the ``schema`` argument as a pyarrow schema. Raises: InvalidRequest."""
    fields: Any = given
    try:
        if not hasattr(given, "__arrow_c_schema__"):
            pairs = fields.items() if isinstance(fields, Mapping) else fields
            fields = list(map(_with_parsed_type, pairs))
        schema = pa.schema(fields)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(
            f"schema: give a pyarrow.Schema or a dict such as {{'total': 'float64'}} ({error})"
        ) from None
    if len(set(schema.names)) < len(schema):
        raise InvalidRequest("the schema has two fields of the same name")
    return schema


def as_schema(kind: pa.StructType) -> pa.Schema:
    """Return the fields of a struct as a schema."""
    # ``pa.schema(kind)`` uses Arrow's C interface, which ends names at a NUL and allows 64 levels.
    return pa.schema(list(kind))


def _with_parsed_type(field: object) -> object:
    match field:
        case (name, str(kind), *more):
            return (name, _parse_type(kind), *more)
    return field


def parse_fields(text: str) -> list[tuple[str, pa.DataType]]:
    """Parse a list such as ``state:string,tags:list<string>``. Raises: ValueError."""
    fields = []
    for field in _split(text, ","):
        *parts, kind = _split(field, ":")
        name = ":".join(parts).strip()
        try:
            if not name or _WRONG_SEPARATOR.search(name):
                raise ValueError
            fields.append((name, _parse_type(kind)))
        except ValueError, OverflowError:
            raise ValueError(
                f"{field!r} is not NAME:TYPE with a type such as string, int64, float64, bool, "
                "timestamp[us, tz=UTC] or list<string>. Separate the fields with commas"
            ) from None
    return fields


def _parse_type(text: str) -> pa.DataType:
    text = text.strip()
    if text.lower() in ("json", "extension<arrow.json>"):
        return pa.json_()
    if found := _WITH_ARGUMENTS.fullmatch(text):
        inner = found[2] or found[3] or found[4] or ""
        arguments: list[Any] = [argument.strip() for argument in _split(inner, ",")]
        match found[1].lower(), arguments:
            case "struct", _:
                return pa.struct(parse_fields(inner))
            case "list", [item]:
                return pa.list_(_parse_type(_split(item, ":")[-1]))
            case "map", [key, item]:
                mapping: pa.DataType = pa.map_(_parse_type(key), _parse_type(item))
                return mapping
            case (("decimal" | "decimal128"), [precision, scale]):
                return pa.decimal128(int(precision), int(scale))
            case "decimal256", [precision, scale]:
                return pa.decimal256(int(precision), int(scale))
            case "timestamp", [unit, zone]:
                kind: pa.DataType = pa.timestamp(unit, zone.removeprefix("tz="))
                return kind
    alias: Any = _ALIASES.get(text.lower(), text)
    plain: pa.DataType = pa.type_for_alias(alias)
    return plain


def _split(text: str, separator: str) -> list[str]:
    """Split at the separators that are outside all brackets."""
    parts, depth, start = [], 0, 0
    for at, letter in enumerate(text):
        depth = max(0, depth + (letter in "<([") - (letter in ">)]"))
        if letter == separator and not depth:
            parts.append(text[start:at])
            start = at + 1
    return [*parts, text[start:]]
