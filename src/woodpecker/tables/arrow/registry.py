"""Reads the payloads and keys of a table with a schema registry."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from copy import copy

import pyarrow as pa

from woodpecker.tables.arrow.avro_columns import PAYLOAD, AvroColumns, confusable_records
from woodpecker.tables.arrow.decoding import Decoded, JsonDecoder
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.rows import BATCH_ROWS, Rows, Source
from woodpecker.tables.schemas.avro import AvroSchema
from woodpecker.tables.schemas.avro_types import RECORD_NAME
from woodpecker.tables.schemas.decoder import (
    HEAD_BYTES,
    Decoder,
    JsonSchema,
    Undecodable,
    schema_id_of,
)
from woodpecker.tables.schemas.registry import SchemaRegistry

DECODED_KEY = pa.field("decoded_key", pa.string())


class RegistryDecoder:
    """Decodes Avro, framed JSON and plain JSON.

    With ``names_records``, every Avro record has its full name under ``RECORD_NAME``, and any other
    Avro value is under ``PAYLOAD``. Otherwise only records that differ from the first one are sure
    to have a name, so that it appears as a new field once there are several.

    Attributes:
        columns: builds the columns, once ``declared_fields`` has found that the range is all Avro.
        framed: holds the schemas.
    """

    def __init__(
        self,
        registry: SchemaRegistry | str,
        topic: str | None = None,
        *,
        names_records: bool = False,
    ) -> None:
        self.columns: AvroColumns | None = None
        self.framed = Decoder(registry, topic)
        self._json = JsonDecoder()
        self._names_records = names_records
        self._first_names = frozenset[str]()
        self._wanted = frozenset[str]()

    def for_fields(self, fields: Fields) -> RegistryDecoder:
        """Return a decoder that names every record if these fields have a place for the name."""
        decoder = copy(self)
        decoder._wanted = frozenset(fields.schema.names)  # noqa: SLF001  a copy of self
        return decoder

    def avro_schemas(self, payloads: Sequence[bytes | None]) -> list[AvroSchema]:
        """Return the Avro schemas of payloads that have been decoded, in the order of their ids."""
        found = map(self.framed.schemas.get, sorted(_schema_ids(payloads)))
        return [schema for schema in found if isinstance(schema, AvroSchema)]

    def with_keys(self, source: Source) -> Source:
        """Return the rows of a channel with one more column, for their decoded keys."""
        return _WithDecodedKeys(source, self)

    async def with_decoded_keys(self, rows: Rows) -> Rows:
        """Return these rows with the column ``decoded_key``. Raises: as ``decode``."""
        keys = rows.fixed.column("key").to_pylist()
        await self.framed.load((), keys)
        texts = {key: self.framed.key(key) for key in set(keys)}
        column = pa.array([texts[key] for key in keys], pa.string())
        return Rows(rows.fixed.append_column(DECODED_KEY, column), rows.payloads)

    def avro_schema(self, payload: bytes | None) -> AvroSchema | None:
        """Return the schema of a payload that has been decoded, if it is Avro."""
        schema = self.framed.schemas.get(schema_id_of(payload) or 0)
        return schema if isinstance(schema, AvroSchema) else None

    def ambiguous_rows(self, payloads: Sequence[bytes | None]) -> list[int]:
        """Return the rows whose decimal another serializer would have meant differently."""
        if not any(schema.is_decimal for schema in self.avro_schemas(payloads)):
            return []
        return [
            row
            for row, payload in enumerate(payloads)
            if payload
            and (schema := self.avro_schema(payload))
            and schema.is_ambiguous(payload[HEAD_BYTES:])
        ]

    async def declared_fields(self, source: Source, limit: int | None) -> Fields | None:
        """Merge the schemas of the first ``limit`` rows, or return None if some rows are JSON.

        A sample would not do, because the newest version of a schema comes last.
        """
        used: dict[int, AvroSchema] = {}
        async with aclosing(_payloads(source, limit)) as batches:
            async for payloads in batches:
                await self.framed.load(payloads)
                for head in {payload[:HEAD_BYTES] for payload in payloads if payload}:
                    schema_id = schema_id_of(head) or 0
                    schema = self.framed.schemas.get(schema_id)
                    if isinstance(schema, AvroSchema):
                        used[schema_id] = schema
                    elif schema is not None or head.startswith(b"{"):
                        return None
        if not used:
            return None
        schemas = [used[schema_id] for schema_id in sorted(used)]
        if names := confusable_records(schemas):
            schemas = [schema.naming(names) for schema in schemas]
            self.framed.schemas.update(zip(sorted(used), schemas, strict=True))
        self.columns = AvroColumns(schemas)
        return Fields(pa.schema(self.columns.fields))

    async def decode(self, payloads: Sequence[bytes | None]) -> Decoded:
        """Decode each payload in its own format. Raises: Unavailable, InvalidRequest."""
        await self.framed.load(payloads)
        decoded = Decoded([None] * len(payloads))
        texts: dict[int, bytes] = {}
        named = set(filter(self._is_named, _schema_ids(payloads)))
        for row, payload in enumerate(payloads):
            if not payload:
                continue
            schema_id = schema_id_of(payload)
            if schema_id is None and self.columns is None:
                texts[row] = payload
            elif isinstance(self.framed.schemas.get(schema_id or 0), JsonSchema):
                texts[row] = payload[HEAD_BYTES:]
            else:
                try:
                    value = self.framed.value(payload, named=schema_id in named)
                    decoded.values[row] = self._as_row(value, named=schema_id in named)
                except Undecodable as error:
                    decoded.reasons[row] = str(error)
        parsed = await self._json.decode(list(texts.values()))
        for number, row in enumerate(texts):
            decoded.values[row] = parsed.values[number]
            if number in parsed.reasons:
                decoded.reasons[row] = parsed.reasons[number]
        return decoded

    def _is_named(self, schema_id: int) -> bool:
        schema = self.framed.schemas.get(schema_id)
        if not isinstance(schema, AvroSchema) or not schema.record_names:
            return False
        if self.columns is not None:
            return self.columns.names_records
        self._first_names = self._first_names or schema.record_names
        return (
            self._names_records
            or schema.record_names != self._first_names
            or schema.name_fields <= self._wanted
        )

    def _as_row(self, value: object, *, named: bool) -> dict[str, object] | None:
        if not isinstance(value, dict):
            return None if value is None else {PAYLOAD: value}
        if self._names_records:
            # A map is a dict too, but its keys are data.
            has_fields = named and RECORD_NAME in value
        else:
            has_fields = self.columns is None or self.columns.has_records
        return value if has_fields else {PAYLOAD: value}


def _schema_ids(payloads: Sequence[bytes | None]) -> list[int]:
    heads = dict.fromkeys(payload[:HEAD_BYTES] for payload in payloads if payload)
    return list(filter(None, map(schema_id_of, heads)))


async def _payloads(source: Source, limit: int | None) -> AsyncGenerator[list[bytes | None]]:
    for partition in range(source.partitions):
        async with aclosing(source.read(partition, BATCH_ROWS)) as found:
            async for rows in found:
                yield rows.payloads.to_pylist()
                if limit is not None and (limit := limit - len(rows)) <= 0:
                    return


class _WithDecodedKeys:
    """A ``Source`` that adds the column ``decoded_key`` to another."""

    def __init__(self, source: Source, decoder: RegistryDecoder) -> None:
        self.fixed = source.fixed.append(DECODED_KEY)
        self._source = source
        self._decoder = decoder

    def __str__(self) -> str:
        return str(self._source)

    @property
    def partitions(self) -> int:
        return self._source.partitions

    async def pin(self) -> None:
        await self._source.pin()

    async def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows]:
        async with aclosing(self._source.read(partition, batch_rows)) as found:
            async for rows in found:
                yield await self._decoder.with_decoded_keys(rows)

    def describe(self, rows: Rows, row: int) -> str:
        return self._source.describe(rows, row)
