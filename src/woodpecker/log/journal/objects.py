"""Serves sealed objects to clients that have no access to the bucket."""

import contextlib

from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, records
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.rules.manifest import Manifest

MAX_OBJECT_BYTES = 8 << 20  # of one answer
STORAGES_MS = 30_000.0  # the minimum interval between scans of all manifests for a storage
MANIFESTS_PER_PAGE = 50  # manifests decoded between two turns of the loop


class ObjectProxy:
    """Reads sealed segments, pages and registers for clients, but only from storages that logs use."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._storages = {""}
        self._asked_ms: float | None = None

    def learn(self, manifest: Manifest) -> None:
        """Allow reads from the storages that a manifest names."""
        self._storages.update(manifest.storages)

    async def get(
        self, storage: str, key: str, start: int, length: int | None
    ) -> tuple[int | None, Buffer]:
        """Return an object's size, or None if it is missing, and up to MAX_OBJECT_BYTES of it.

        A negative ``start`` counts from the end, and a ``length`` of None reads to the end. If the
        result is short, the caller asks for the rest.

        Raises: InvalidRequest: the key is of another kind, or no log uses the storage. Unavailable.
        """
        found = keys.parse_object(key)
        # Readers need blocks because an indexed segment keeps its entries in them.
        if not isinstance(found, keys.SealedKey | keys.BlockKey | keys.PageKey | keys.RegisterKey):
            raise InvalidRequest(
                f"nodes give out sealed segments, blocks, pages and registers, not {key!r}"
            )
        if length is not None and length < 0:
            raise InvalidRequest(f"{length} bytes of {key!r} cannot be read")
        if storage not in self._storages and not await self._is_named(storage):
            raise InvalidRequest(f"no log of this store keeps anything at {storage!r}")
        return await self._read(storage, key, start, length)

    async def _read(
        self, storage: str, key: str, start: int, length: int | None
    ) -> tuple[int | None, Buffer]:
        objects = self._env.adapters.objects(storage)
        wanted = MAX_OBJECT_BYTES if length is None else min(length, MAX_OBJECT_BYTES)
        if start < 0 or wanted == 0:
            info = await objects.head(key)
            if info is None or wanted == 0:
                return None if info is None else info.size, b""
            start = max(0, info.size + start)
        try:
            data, info = await objects.get(key, start=start, length=wanted)
        except NotFound:
            return None, b""
        return info.size, data

    async def _is_named(self, storage: str) -> bool:
        """Whether any manifest names the storage. Scans of all manifests are rate-limited."""
        now_ms = self._env.runtime.monotonic_ms()
        if self._asked_ms is not None and now_ms - self._asked_ms < STORAGES_MS:
            return False
        self._asked_ms = now_ms
        store, start_after = self._env.catalog.store, ""
        while page := await store.list(
            keys.LOGS, start_after=start_after, limit=MANIFESTS_PER_PAGE
        ):
            for record in page:
                with contextlib.suppress(Corrupt, InvalidRequest):
                    self.learn(records.decode_manifest(record.value, where=record.key))
            start_after = page[-1].key
        return storage in self._storages
