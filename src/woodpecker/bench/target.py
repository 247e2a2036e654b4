"""What a bench run works on: a scratch store of its own inside the place it was given.

Nothing that was there before is touched, and all of it is removed afterwards.
"""

import os
import secrets
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from woodpecker.app.client import connect
from woodpecker.app.store.urls import as_url
from woodpecker.base.host.local_paths import scheme_of
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.bench.nodes import Nodes, started_nodes
from woodpecker.bench.raw_object import RawStore
from woodpecker.bench.requests import Requests
from woodpecker.bench.stopping import to_the_end
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.handle import Log
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import StoreSettings, parse_store_url
from woodpecker.observability.base import SILENT

NEVER_FULL: dict[str, Any] = {"segment_max_bytes": 16 << 30, "segment_max_blocks": 1_000_000}


class Target:
    """The scratch store.

    Attributes:
        directory: where it lies on this machine; None for a bucket.
        storage: URL of a bucket that gets the segments while metadata stays in the directory, else None.
        metadata: URL of the scratch metadata store, if it is not the store's own.
        nodes: LogStore nodes that run for this store; logs are of kind quorum then.
    """

    def __init__(self, url: str, directory: Path | None, storage: str | None = None) -> None:
        self.url = url
        self.directory = directory
        self.storage = storage
        self.metadata: str | None = None
        self.nodes: Nodes | None = None
        self.settings: StoreSettings = parse_store_url(storage or url)
        self.requests = Requests()

    @property
    def is_file(self) -> bool:
        """Whether open segments are local files."""
        return self.directory is not None and self.storage is None and self.nodes is None

    @property
    def counts_requests(self) -> bool:
        """Whether this process asks an object store that bills requests."""
        return self.nodes is None and not self.is_file

    def connect(self, *, background: bool = True) -> Client:
        """A client of the scratch store, not open yet."""
        observer = self.requests if self.counts_requests else SILENT
        return connect(self.url, metadata=self.metadata, background=background, observer=observer)

    async def create_log(self, client: Client, name: str, *, may_roll: bool = True) -> Log:
        """A new log that keeps its segments where they are to be measured.

        ``may_roll``: nodes seal each full segment at once; without, none gets full.
        """
        if self.nodes is not None:
            limits = {} if may_roll else NEVER_FULL
            return await client.create_log(name, mode="quorum", **limits)
        log = await client.create_log(name)
        if self.storage is not None:
            await log.alter(mode="object", storage=self.storage)
        return log

    def raw(self) -> RawStore:
        """The same bucket without any log."""
        return RawStore(self.settings, os.environ)

    async def remove(self) -> None:
        """Delete everything the run has written, as far as the store can, even if cancelled."""
        await to_the_end(self._remove())

    async def _remove(self) -> None:
        if self.directory is not None:
            shutil.rmtree(self.directory, ignore_errors=True)
        if self.metadata is not None:
            with suppress(WoodpeckerError):  # the run has failed with the same error
                await _remove_metadata(self.metadata)
        if self.settings.scheme == "file":
            return
        objects = CloudObjectStore(self.settings, SystemRuntime())
        with suppress(WoodpeckerError):  # a store without deletion keeps the scratch objects
            async for page in objects.list(""):
                await objects.delete([info.key for info in page])
        await objects.close()


@asynccontextmanager
async def open_target(
    url: str, storage: str | None = None, *, nodes: int = 0, metadata: str | None = None
) -> AsyncIterator[Target]:
    """A scratch store below ``url``, with LogStore nodes if wanted.

    Its records are kept below ``metadata`` if that is given.
    Raises: InvalidRequest: not a directory or bucket; nodes elsewhere than on a directory.
    """
    target = make_target(url, storage)
    try:
        if metadata is not None:
            target.metadata = _below(metadata, _scratch_name())
        if not nodes:
            yield target
        elif target.directory is None or storage is not None:
            raise InvalidRequest("--nodes needs a directory: give --store DIR")
        else:
            async with started_nodes(target.directory, nodes) as target.nodes:
                target.url = target.nodes.url
                yield target
    finally:
        await target.remove()


def make_target(url: str, storage: str | None = None) -> Target:
    """Name a scratch store below ``url``, its segments below ``storage`` if that is given."""
    name, url = _scratch_name(), as_url(url) if scheme_of(url) else url
    if "://" not in url or url.startswith("file://"):
        base = (
            Path(parse_store_url(url).path) if "://" in url else Path(url).expanduser().absolute()
        )
        directory = base / name
        directory.mkdir(parents=True)
        below = None if storage is None else _below(storage, name)
        return Target(directory.as_uri(), directory, below)
    if url.startswith(("memory:", "wp:")):
        raise InvalidRequest(f"bench measures directories and buckets, not {url}")
    return Target(_below(url, name), None)


async def _remove_metadata(url: str) -> None:
    if url.startswith("file:"):
        shutil.rmtree(parse_store_url(url).path, ignore_errors=True)
    elif url.startswith("etcd:"):
        from woodpecker.log.metadata.etcd_url import open_etcd  # noqa: PLC0415  an extra

        store = open_etcd(url, SystemRuntime(), os.environ)
        try:
            while page := await store.list(""):
                for record in page:
                    await store.remove(record.key, expect=record.version)
        finally:
            await store.close()


def _scratch_name() -> str:
    return f"bench-{secrets.token_hex(4)}"


def _below(url: str, name: str) -> str:
    path, mark, query = url.partition("?")
    return f"{path.rstrip('/')}/{name}{mark}{query}"
