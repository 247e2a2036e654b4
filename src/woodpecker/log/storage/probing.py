"""Does a store really honour conditions? Tried on the store itself, since some ignore them silently."""

from contextlib import suppress
from typing import assert_never

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.storage.base import Feature, ObjectStore
from woodpecker.log.storage.cloud_policy import TRIES

PATIENCE_MS = 30_000


class DeleteRefused(InvalidRequest):
    """The feature works, but the store refused to delete the object with which it was tried."""


async def probe_feature(store: ObjectStore, feature: Feature, runtime: Runtime) -> str | None:
    """Try ``feature`` with one object under ``probe/``, removed afterwards; None if it works.

    Raises:
        DeleteRefused: the feature works, but deleting does not.
        InvalidRequest, NotFound: credentials, rights or bucket.
        Unavailable: the store did not answer.
    """
    key, works = f"probe/{runtime.token()}", False
    try:
        fault = await _try_feature(_Probe(store, runtime, key), feature)
        works = fault is None
    finally:
        if not works:
            # An error of the cleanup must not replace what the probe has found.
            with suppress(WoodpeckerError):
                await store.delete([key])
    if works:
        try:
            await store.delete([key])
        except InvalidRequest as error:
            raise DeleteRefused(str(error)) from error
        except OutcomeUnknown as error:  # Nobody else uses the key, so a late effect is harmless.
            raise Unavailable(str(error)) from error
    return fault


class _Probe:
    """Writes to a key that nobody else knows, and repeats each write until it gets an answer."""

    def __init__(self, store: ObjectStore, runtime: Runtime, key: str) -> None:
        self.url = store.url
        self._store = store
        self._runtime = runtime
        self._key = key

    async def write(self, data: bytes, etag: str | None = None) -> str | None:
        """Create the object, or replace version ``etag``. Return its etag, or None if refused."""
        backoff = Backoff(self._runtime, timeout_ms=PATIENCE_MS)
        while True:
            try:
                if etag is None:
                    return await self._store.create(self._key, data)
                return await self._store.replace(self._key, data, etag=etag)
            except AlreadyExists, Conflict:
                return await self._etag_if_holds(data) if backoff.failures else None
            except OutcomeUnknown, Unavailable:
                if backoff.failures + 1 == TRIES or backoff.is_overdue():
                    raise
                await backoff.pause()

    async def _etag_if_holds(self, data: bytes) -> str | None:
        # An earlier try may have taken effect, and be the reason for the refusal.
        found, info = await self._store.get(self._key)
        return info.etag if found == data else None


async def _try_feature(probe: _Probe, feature: Feature) -> str | None:
    try:
        etag = await probe.write(b"first")
        if etag is None:
            return f"{probe.url} refused to create an object under a new key, as if it existed"
        match feature:
            case "create_if_absent":
                return await _probe_create(probe)
            case "compare_and_swap":
                return await _probe_replace(probe, etag)
        assert_never(feature)
    except OutcomeUnknown as error:
        raise Unavailable(
            f"{probe.url}: no definite answer to whether it honours conditions: {error}; try again"
        ) from error


async def _probe_create(probe: _Probe) -> str | None:
    if await probe.write(b"second") is None:
        return None
    return (
        f"{probe.url} has no create-if-absent: it overwrote an existing object although the request "
        f"said If-None-Match. Two writers could destroy each other's data; use a store that honours "
        f"conditional writes"
    )


async def _probe_replace(probe: _Probe, stale: str) -> str | None:
    current = await probe.write(b"second", stale)
    if current is None:
        return (
            f"{probe.url} has no compare-and-swap: it refused If-Match with the object's own etag "
            f"(Ceph needs the option quoted_etags=false). Keep metadata elsewhere, or use another store"
        )
    if await probe.write(b"third", stale) is None:
        return None
    return (
        f"{probe.url} has no compare-and-swap: it overwrote version {current} although the request "
        f"said If-Match {stale}. Keep metadata elsewhere (metadata=...), or use another store"
    )
