"""Picks the adapter that a URL of objects or of metadata names."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from woodpecker.app.store.directory import (
    OBJECTS_DIR,
    RESERVE_FILE,
    SQLITE_FILE,
    refuse_directory_on_windows,
)
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest
from woodpecker.log.disk.reserve import DiskReserve
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.storage.base import ObjectStore
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.log.storage.racing import race_writes
from woodpecker.log.storage.url import StoreSettings

RACE_TIMEOUT_MS = 6_000


def object_store_for(
    settings: StoreSettings,
    runtime: Runtime,
    *,
    read_only: bool,
    guard: Callable[[], None] = lambda: None,
) -> ObjectStore:
    """Create the adapter for a directory, a bucket or private memory. Only the first uses ``guard``."""
    if settings.scheme == "file":
        refuse_directory_on_windows()
        path = Path(settings.path)
        reserve = DiskReserve(path / RESERVE_FILE, path / f"{SQLITE_FILE}-reserve")
        return LocalObjectStore(
            path / OBJECTS_DIR, runtime, read_only=read_only, reserve=reserve, guard=guard
        )
    if settings.scheme == "memory":
        return MemoryObjectStore()
    from woodpecker.log.storage.cloud import CloudObjectStore

    return CloudObjectStore(settings, runtime)


async def race_bucket(settings: StoreSettings, runtime: Runtime, *, swaps: bool) -> str | None:
    """Run ``race_writes`` with an adapter of its own, so that any throttling ends with the race."""
    # A second winner may be slow, and would go unnoticed if its request timed out.
    patient = replace(settings, first_timeout_ms=max(settings.first_timeout_ms, RACE_TIMEOUT_MS))
    objects = object_store_for(patient, runtime, read_only=False)
    try:
        return await race_writes(objects, runtime, swaps=swaps)
    finally:
        await objects.close()


def etcd_store_for(url: str, runtime: Runtime) -> MetadataStore:
    """Create the adapter for etcd. Raises: InvalidRequest: ``url`` has another scheme."""
    scheme = urlsplit(url).scheme
    if scheme != "etcd":
        raise InvalidRequest(
            f"metadata={scheme}://: use etcd://host:port,host:port/prefix, or file:///dir for one machine"
        )
    from woodpecker.log.metadata.etcd_url import open_etcd

    return open_etcd(url, runtime, os.environ)
