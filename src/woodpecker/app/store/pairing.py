"""Notes in the bucket which metadata is the current one. ``log/rules/pairing.py`` has the rule [C583]."""

import asyncio
import re
from contextlib import suppress
from urllib.parse import unquote

from woodpecker.app.store.directory import OBJECTS_DIR, SQLITE_FILE
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.formats import keys, records
from woodpecker.log.integrity.option_notes import BUCKET_S
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.serials import load_serial, raise_serial
from woodpecker.log.rules.pairing import IN_STORE, Generation, Pairing, is_replaced
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.base import ObjectStore
from woodpecker.log.storage.creating import ensure_object

# Clients may reach one set of metadata by several URLs. Further ones displace the oldest.
MOST_NOTES = 32

_KEY = re.compile(r"pairing/([0-9]{12})-([0-9a-f]*)-[0-9a-f]{32}\Z")


class PairingNotes:
    """Compares one set of metadata with the notes of a store. All methods raise the stores' errors.

    Attributes:
        own: where that metadata is.
    """

    def __init__(self, objects: ObjectStore, metadata: MetadataStore, runtime: Runtime) -> None:
        self._objects = objects
        self._metadata = metadata
        self._runtime = runtime
        self.own = _pairing_of(objects.url, metadata.url)

    async def check(self, *, may_write: bool) -> None:
        """Refuse replaced metadata with StaleMetadata, and otherwise try to note where it is."""
        try:
            noted, listed = await self._list()
        except InvalidRequest:
            # Earlier versions could connect with credentials that may not list this prefix.
            return
        if await self._is_below(noted):
            raise StaleMetadata(
                f"a repair has replaced the metadata at {self._metadata.url}: the current metadata is "
                f"{await self.describe()}. Use that. If it is lost, and this is an old copy that you "
                "have put back, run `woodpecker repair`",
                where=listed[-1],
            )
        if may_write and self._key(noted) not in listed:
            # The next client tries again.
            with suppress(WoodpeckerError, TimeoutError):
                async with asyncio.timeout(BUCKET_S):
                    await self._write(noted, outdated=listed[: 1 - MOST_NOTES])

    async def is_current(self) -> bool:
        """Whether ordinary clients can use this metadata, which is neither empty nor replaced."""
        if await self._metadata.get(keys.METADATA_MARKER) is None:
            return False
        return not await self._is_below((await self._list())[0])

    async def noted(self) -> list[Pairing]:
        """Return where clients have found the current metadata."""
        found = []
        for key in (await self._list())[1]:
            # A damaged note must not prevent a repair.
            with suppress(NotFound, Corrupt):
                found.append(records.decode_pairing((await self._objects.get(key))[0], where=key))
        if not found and await self._objects.head(keys.METADATA_MARKER):
            return [IN_STORE]
        return found

    async def describe(self) -> str:
        """Say where the current metadata is."""
        urls = sorted({pairing.metadata for pairing in await self.noted()})
        return (
            " or ".join(f"at {url}" if url else "in the store itself" for url in urls)
            or "elsewhere"
        )

    async def adopt(self) -> None:
        """Make this metadata the current one."""
        noted, listed = await self._list()
        new = await raise_serial(self._metadata, self._runtime, keys.PAIRING, noted.number + 1)
        await self._write(Generation(new.number, new.token), outdated=listed)

    async def _list(self) -> tuple[Generation, list[str]]:
        """Return the highest generation and the keys of its notes, oldest first."""
        found = [
            (Generation(int(parts[1]), parts[2]), info.modified_ms, info.key)
            async for page in self._objects.list(keys.PAIRING_NOTES)
            for info in page
            if (parts := _KEY.match(info.key))
        ]
        highest = max(found)[0] if found else Generation()
        return highest, [key for generation, _, key in sorted(found) if generation == highest]

    async def _is_below(self, noted: Generation) -> bool:
        if not noted.number:
            return False
        own, _ = await load_serial(self._metadata, keys.PAIRING)
        return is_replaced(Generation(own.number, own.token), noted)

    def _key(self, generation: Generation) -> str:
        digest = records.digest_of(records.encode_pairing(self.own))
        return f"{keys.PAIRING_NOTES}{generation.number:012}-{generation.token}-{digest}"

    async def _write(self, generation: Generation, *, outdated: list[str]) -> None:
        data = records.encode_pairing(self.own)
        await ensure_object(self._objects, self._runtime, self._key(generation), data)
        if outdated:
            await self._objects.delete(outdated)


def _pairing_of(objects: str, metadata: str) -> Pairing:
    beside = f"sqlite{objects.removeprefix('file').removesuffix(OBJECTS_DIR)}{SQLITE_FILE}"
    if metadata.startswith(("etcd:", "sqlite:")) and metadata not in (beside, unquote(beside)):
        return Pairing(metadata=metadata, objects=objects)
    return IN_STORE
