"""Reads the payloads and keys of a table with a schema registry."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

import pyarrow as pa

from woodpecker.arrow.avro_columns import PAYLOAD, AvroColumns
from woodpecker.arrow.decoding import Decoded, JsonDecoder
from woodpecker.arrow.inference import Fields
from woodpecker.arrow.rows import BATCH_ROWS, Rows, Source
from woodpecker.schemas.avro import AvroSchema
from woodpecker.schemas.decoder import HEAD_BYTES, Decoder, JsonSchema, Undecodable, schema_id_of
from woodpecker.schemas.registry import SchemaRegistry

DECODED_KEY = pa.field("decoded_key", pa.string())


class RegistryDecoder:
    """Decodes Avro, framed JSON and plain JSON.

    Attributes:
        columns: builds the columns, once ``declared_fields`` has found that the range is all Avro.
    """

    def __init__(self, registry: SchemaRegistry | str) -> None:
        self.columns: AvroColumns | None = None
        self._decoder = Decoder(registry)
        self._json = JsonDecoder()

    def with_keys(self, source: Source) -> Source:
        """Return the rows of a channel with one more column, for their decoded keys."""
        return _WithDecodedKeys(source, self._decoder)

    async def declared_fields(self, source: Source, limit: int | None) -> Fields | None:
        """Merge the schemas of the first ``limit`` rows, or return None if some rows are JSON.

        A sample would not do, because the newest version of a schema comes last.
        """
        used: dict[int, AvroSchema] = {}
        async with aclosing(_payloads(source, limit)) as batches:
            async for payloads in batches:
                await self._decoder.load(payloads)
                for head in {payload[:HEAD_BYTES] for payload in payloads if payload}:
                    schema_id = schema_id_of(head) or 0
                    schema = self._decoder.schemas.get(schema_id)
                    if isinstance(schema, AvroSchema):
                        used[schema_id] = schema
                    elif schema is not None or head.startswith(b"{"):
                        return None
        if not used:
            return None
        self.columns = AvroColumns([used[schema_id] for schema_id in sorted(used)])
        return Fields(pa.schema(self.columns.fields))

    async def decode(self, payloads: Sequence[bytes | None]) -> Decoded:
        """Decode each payload in its own format. Raises: Unavailable, InvalidRequest."""
        await self._decoder.load(payloads)
        decoded = Decoded([None] * len(payloads))
        texts: dict[int, bytes] = {}
        for row, payload in enumerate(payloads):
            if not payload:
                continue
            schema_id = schema_id_of(payload)
            if schema_id is None and self.columns is None:
                texts[row] = payload
            elif isinstance(self._decoder.schemas.get(schema_id or 0), JsonSchema):
                texts[row] = payload[HEAD_BYTES:]
            else:
                try:
                    decoded.values[row] = self._as_row(self._decoder.value(payload))
                except Undecodable as error:
                    decoded.reasons[row] = str(error)
        parsed = await self._json.decode(list(texts.values()))
        for number, row in enumerate(texts):
            decoded.values[row] = parsed.values[number]
            if number in parsed.reasons:
                decoded.reasons[row] = parsed.reasons[number]
        return decoded

    def _as_row(self, value: object) -> dict[str, object] | None:
        if isinstance(value, dict) and (self.columns is None or self.columns.has_records):
            return value
        return None if value is None else {PAYLOAD: value}


async def _payloads(source: Source, limit: int | None) -> AsyncGenerator[list[bytes | None], None]:
    for partition in range(source.partitions):
        async with aclosing(source.read(partition, BATCH_ROWS)) as found:
            async for rows in found:
                yield rows.payloads.to_pylist()
                if limit is not None and (limit := limit - len(rows)) <= 0:
                    return


class _WithDecodedKeys:
    """A ``Source`` that adds the column ``decoded_key`` to another."""

    def __init__(self, source: Source, decoder: Decoder) -> None:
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

    async def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows, None]:
        async with aclosing(self._source.read(partition, batch_rows)) as found:
            async for rows in found:
                keys = rows.fixed.column("key").to_pylist()
                await self._decoder.load((), keys)
                texts = {key: self._decoder.key(key) for key in set(keys)}
                column = pa.array([texts[key] for key in keys], pa.string())
                yield Rows(rows.fixed.append_column(DECODED_KEY, column), rows.payloads)

    def describe(self, rows: Rows, row: int) -> str:
        return self._source.describe(rows, row)
