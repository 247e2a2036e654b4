"""Does a store really honour conditions? Tried on the store itself, since some ignore them silently."""

from __future__ import annotations

from contextlib import suppress
from typing import assert_never

from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.storage.base import Feature, ObjectStore


class DeleteRefused(InvalidRequest):
    """The feature works, but the store refused to delete the object with which it was tried."""


async def probe_feature(store: ObjectStore, feature: Feature, token: str) -> str | None:
    """Try ``feature`` with one object under ``probe/``, removed afterwards; None if it works.

    Raises:
        DeleteRefused: the feature works, but deleting does not.
        InvalidRequest, NotFound: credentials, rights or bucket.
        Unavailable: the store did not answer.
    """
    key, works = f"probe/{token}", False
    try:
        fault = await _try_feature(store, feature, key)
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
    return fault


async def _try_feature(store: ObjectStore, feature: Feature, key: str) -> str | None:
    try:
        match feature:
            case "create_if_absent":
                return await _probe_create(store, key)
            case "compare_and_swap":
                return await _probe_replace(store, key)
        assert_never(feature)
    except OutcomeUnknown as error:
        raise Unavailable(
            f"{store.url}: no definite answer to whether it honours conditions: {error}; try again"
        ) from error


async def _probe_create(store: ObjectStore, key: str) -> str | None:
    await store.create(key, b"first")
    try:
        await store.create(key, b"second")
    except AlreadyExists:
        return None
    return (
        f"{store.url} has no create-if-absent: it overwrote an existing object although the request "
        f"said If-None-Match. Two writers could destroy each other's data; use a store that honours "
        f"conditional writes"
    )


async def _probe_replace(store: ObjectStore, key: str) -> str | None:
    stale = await store.create(key, b"first")
    try:
        current = await store.replace(key, b"second", etag=stale)
    except Conflict:
        return (
            f"{store.url} has no compare-and-swap: it refused If-Match with the object's own etag "
            f"(Ceph needs the option quoted_etags=false). Keep metadata elsewhere, or use another store"
        )
    try:
        await store.replace(key, b"third", etag=stale)
    except Conflict:
        return None
    return (
        f"{store.url} has no compare-and-swap: it overwrote version {current} although the request "
        f"said If-Match {stale}. Keep metadata elsewhere (metadata=...), or use another store"
    )
