"""Decodes payloads and keys in Confluent's framing: a zero byte, a schema's id, and the value."""

import asyncio
from collections.abc import Iterable

import msgspec

from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.tables.schemas.avro import AvroSchema, to_json, to_text
from woodpecker.tables.schemas.registry import RegistryClient, SchemaRegistry

HEAD_BYTES = 5
# Keys that are big-endian numbers look framed, and each of them could name another schema.
MOST_FAILURES_FOR_KEYS = 16


class Undecodable(InvalidRequest):
    """One message cannot be decoded, although the registry works."""


class JsonSchema:
    """Stands for any JSON Schema. Values describe themselves, and are not validated against it."""

    record_names = frozenset[str]()

    def read(self, body: bytes, *, named: bool = False) -> object:
        """Return the JSON as it was written. Raises: ValueError: it is malformed."""
        try:
            return msgspec.json.decode(body.decode(), type=msgspec.Raw)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ValueError(str(error)) from None


Schema = AvroSchema | JsonSchema


def schema_id_of(data: bytes | None) -> int | None:
    """Return the id in a payload or key, or None if it is not framed. Ids begin at 1."""
    if data is None or len(data) < HEAD_BYTES or data[0]:
        return None
    schema_id = int.from_bytes(data[1:HEAD_BYTES], signed=True)
    return schema_id if schema_id > 0 else None


class Decoder:
    """Decodes the messages of one topic. Await ``load`` for a batch, and then decode them.

    Once it has loaded payloads of different records, or with ``names_records``, the JSON of each
    record includes its name.

    Attributes:
        schemas: the usable schemas that have been fetched for payloads, by id.
    """

    def __init__(
        self,
        registry: SchemaRegistry | RegistryClient | str,
        topic: str | None = None,
        *,
        names_records: bool = False,
    ) -> None:
        given = (
            registry
            if isinstance(registry, SchemaRegistry | RegistryClient)
            else SchemaRegistry(registry)
        )
        client = given if isinstance(given, RegistryClient) else RegistryClient(given)
        self._payloads = _Subject(client, topic and f"{topic}-value")
        self._keys = _Subject(client, topic and f"{topic}-key")
        self._names_records = names_records
        self.schemas = self._payloads.schemas

    async def load(
        self, payloads: Iterable[bytes | None], keys: Iterable[bytes | None] = ()
    ) -> None:
        """Fetch the missing schemas. Raises: Unavailable, InvalidRequest: the registry fails."""
        for schema_id in dict.fromkeys(map(schema_id_of, payloads)):
            await self._payloads.load(schema_id)
        for schema_id in dict.fromkeys(map(schema_id_of, keys)):
            if len(self._keys.failures) < MOST_FAILURES_FOR_KEYS:
                await self._keys.load(schema_id)

    def forget_failures(self) -> None:
        """Ask again for the schemas that were missing, when they are next needed."""
        for subject in (self._payloads, self._keys):
            subject.failures.clear()
            subject.missing.clear()

    def missing(self) -> set[int]:
        """Return the ids that the registry did not know, except those of keys that are numbers."""
        are_numbers = len(self._keys.failures) >= MOST_FAILURES_FOR_KEYS
        return self._payloads.missing | (set() if are_numbers else self._keys.missing)

    async def ask_again(self) -> bool:
        """Return whether one of the missing schemas is usable now. Raises: as ``load``."""
        has_arrived = False
        for subject in (self._payloads, self._keys):
            for schema_id in sorted(subject.missing):
                subject.missing.remove(schema_id)
                del subject.failures[schema_id]
                await subject.load(schema_id)
                has_arrived |= schema_id in subject.schemas
        return has_arrived

    def value(self, data: bytes, *, named: bool = False) -> object:
        """Decode a framed payload, which if ``named`` has its record's name. Raises: Undecodable."""
        return self._payloads.value(data, named=named)

    def payload(self, data: bytes) -> bytes:
        """Return a framed payload as JSON, and any other as it is. Raises: Undecodable."""
        if schema_id_of(data) is None:
            return data
        named = self._names_records or len(self._payloads.record_names) > 1
        return to_json(self.value(data, named=named))

    def key(self, data: bytes | None) -> str | None:
        """Return a key as text, or None unless it is exactly one value of a registered schema."""
        if data is None or schema_id_of(data) is None:
            return None
        try:
            return to_text(self._keys.value(data, named=False))
        except Undecodable:
            return None


class _Subject:
    """Fetches each schema of a topic's payloads, or of its keys, once.

    Each context of a registry has its own ids, and the subject's name leads to the right one.
    """

    def __init__(self, client: RegistryClient, name: str | None) -> None:
        self.schemas: dict[int, Schema] = {}
        self.failures: dict[int, str] = {}
        self.missing: set[int] = set()
        self.record_names: set[str] = set()
        self._client = client
        self._name = name
        self._fetching = asyncio.Lock()

    def value(self, data: bytes, *, named: bool) -> object:
        schema_id = schema_id_of(data)
        if schema_id is None:
            raise Undecodable("it does not begin with a zero byte and the id of a schema")
        if schema_id not in self.schemas:
            raise Undecodable(self.failures.get(schema_id, f"schema {schema_id} is not loaded yet"))
        try:
            return self.schemas[schema_id].read(data[HEAD_BYTES:], named=named)
        except ValueError as error:
            raise Undecodable(f"it cannot be read with schema {schema_id}: {error}") from None

    async def load(self, schema_id: int | None) -> None:
        if schema_id is None or schema_id in self.schemas:
            return
        async with self._fetching:
            if schema_id not in self.schemas and schema_id not in self.failures:
                await in_thread(self._fetch, schema_id)

    def _fetch(self, schema_id: int) -> None:
        """Store the result from the thread, so that it is kept even if the caller stops waiting."""
        try:
            found = self._client.schema(schema_id, self._name)
            if found.schema_type in (None, "AVRO"):
                schema = AvroSchema(found.schema, self._client.referenced_by(found))
                self.record_names |= schema.record_names
                self.schemas[schema_id] = schema
            elif found.schema_type == "JSON":
                self.schemas[schema_id] = JsonSchema()
            else:
                self.failures[schema_id] = (
                    f"schema {schema_id} is {found.schema_type}, and only Avro and JSON are "
                    "decoded: see `woodpecker docs schemas`"
                )
        except NotFound as error:
            self.failures[schema_id] = str(error)
            self.missing.add(schema_id)
        except (ValueError, RecursionError) as error:
            self.failures[schema_id] = f"schema {schema_id} cannot be used: {error}"
