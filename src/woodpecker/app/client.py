"""Builds a log client from URLs and settings, and picks its storage and metadata adapters."""

import asyncio
import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from woodpecker.app.cluster import Cluster
from woodpecker.app.store.adapters import etcd_store_for, object_store_for, race_bucket
from woodpecker.app.store.claims import Claims, GuardedStore
from woodpecker.app.store.directory import (
    BUFFER_DIR,
    DATA_ENTRIES,
    OBJECTS_DIR,
    SQLITE_ENTRIES,
    SQLITE_FILE,
    check_directory,
    check_sqlite_location,
    close_store,
    keeps_sqlite,
    refuse_open_store,
)
from woodpecker.app.store.marker import (
    check_existing_store,
    check_metadata,
    check_store,
    lost_marker,
    refuse_failed_race,
    store_at,
)
from woodpecker.app.store.pairing import PairingNotes
from woodpecker.app.store.urls import as_url
from woodpecker.base.host.filesystems import file_system_of, is_local
from woodpecker.base.host.system import require_linux
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import run_limited
from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.runtime.waves import both
from woodpecker.base.security import credentials as access_module
from woodpecker.base.security.credentials import make_access
from woodpecker.errors import InvalidRequest, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.environment import Environment
from woodpecker.log.formats.records import StoreMarker
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.instrumented import InstrumentedMetadata
from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.metadata.sqlite import SqliteMetadata
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.ids import Kind
from woodpecker.log.segments.base import SegmentStore
from woodpecker.log.segments.file.store import FileSegments
from woodpecker.log.segments.object.store import ObjectSegments
from woodpecker.log.storage import cloud_forbidding
from woodpecker.log.storage.base import ObjectStore
from woodpecker.log.storage.instrumented import InstrumentedStore
from woodpecker.log.storage.local_files import translate
from woodpecker.log.storage.local_mount import exists
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.log.storage.url import OptionValue, StoreSettings, parse_store_url, without_secrets
from woodpecker.observability.base import SILENT, Observer

# How long to try a bucket that the nodes named before reading through the nodes instead.
REACH_TIMEOUT_S = 10.0
# This allows for the recovery of a whole segment over the network.
SHARED_BUFFER_TIMEOUT_S = 60.0

_log = logging.getLogger("woodpecker.client")

_allows_lost_metadata = ContextVar("allows_lost_metadata", default=False)
_allows_failed_race = ContextVar("allows_failed_race", default=False)
_shared_memory: dict[str, tuple[MemoryBucket, MemoryRecords]] = {}


def connect(
    url: str | os.PathLike[str],
    *,
    metadata: str | None = None,
    buffer: str | None = None,
    read_only: bool = False,
    create: bool = True,
    background: bool = True,
    observer: Observer = SILENT,
    runtime: Runtime | None = None,
    secret: str | bytes | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    tls_ca: str | os.PathLike[str] | None = None,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    zone: str | None = None,
    **options: OptionValue,
) -> Client:
    """Return a client for a store. Use it in ``async with``.

    Args:
        url: A path, ``file:///dir``, ``s3://bucket/prefix``, ``gs://``, ``az://``, ``oss://``,
            ``cos://`` or ``memory://[name]``. The query may hold options, as in
            ``s3://b/p?endpoint=...&region=...``. A URL of the form ``wp://host:port,host:port``
            lists LogStore nodes, and the client asks one of them where the store is.
        metadata: Where the metadata is kept: ``etcd://h1:2379,h2:2379/prefix``, or ``file:///dir``
            for one machine. By default it is kept in the store. A store in a local directory keeps
            it in SQLite. A store in a bucket or on a network file system keeps it in objects, which
            are updated with conditional writes. With a ``wp://`` URL, the client asks the LogStore
            nodes where the metadata is, unless you pass ``metadata``.
        buffer: If the store is a bucket, keep open segments in this local directory, such as
            ``file:///fast/dir``. The logs then use mode ``file``.
        read_only: Never write anything, not even metadata.
        create: Create the store if it does not exist. With False, a mistyped URL is an error.
        background: Run sealing, retention and garbage collection while the client is open.
        observer: Receives metrics and traces. See ``woodpecker.observability``.
        runtime: Replaces the clock, randomness and tasks in tests.
        secret, secret_file: The secret that LogStore nodes and their clients share. The default is
            ``WOODPECKER_SECRET``, or the file named in ``WOODPECKER_SECRET_FILE``.
        tls_ca, tls_cert, tls_key: PEM files for connections to nodes. Any of them turns TLS on.
        zone: Read from nodes in this zone first. The default is ``WOODPECKER_ZONE``.
        options: The options that the query of ``url`` can hold, such as ``endpoint`` and
            ``region``, as keyword arguments. They override those in the query.
    Raises:
        InvalidRequest: A scheme or option is unknown, or settings contradict each other. Opening
            the client also raises this if the credentials are refused, the location is not a store,
            the data and the metadata belong to different stores, or the store was written by a
            newer version of Woodpecker.
        NotFound: The bucket is missing, or the store is missing and you passed ``create=False`` or
            ``read_only=True``. This is raised when the client is opened.
        Unavailable: The store is unreachable. This is raised when the client is opened.
    """
    access = make_access(
        os.environ,
        secret=secret,
        secret_file=secret_file,
        tls_ca=tls_ca,
        tls_cert=tls_cert,
        tls_key=tls_key,
        zone=zone,
    )
    wishes = _ConnectOptions(
        metadata=metadata,
        buffer=None if buffer is None else _local_directory(buffer, "buffer", "open segments"),
        read_only=read_only,
        may_create=create and not read_only,
        observer=observer,
        runtime=runtime or SystemRuntime(),
        options=options,
    )
    text = as_url(url)
    if text.startswith(access_module.SCHEME):
        nodes = access_module.nodes_of(text)
        by_hello = _SeedNodeOpener(wishes, Cluster(access, wishes.runtime, nodes))
        return Client(by_hello.open, by_hello.close, background=background)
    settings = parse_store_url(text, **options)
    parts = _Parts(settings, wishes, Cluster(access, wishes.runtime))
    return Client(parts.open, parts.close, background=background)


def connect_through(
    objects: ObjectStore, url: str, *, runtime: Runtime, background: bool, observer: Observer
) -> Client:
    """Connect to the bucket at ``url`` through ``objects`` instead of its own adapter."""
    wishes = _ConnectOptions(observer=observer, runtime=runtime, options={}, adapter=objects)
    parts = _Parts(parse_store_url(url), wishes, Cluster(make_access({}), runtime))
    return Client(parts.open, parts.close, background=background)


@contextmanager
def allowing_lost_metadata() -> Iterator[None]:
    """Let the clients that open inside the block accept empty or replaced metadata, for a repair."""
    before = _allows_lost_metadata.set(True)
    try:
        yield
    finally:
        _allows_lost_metadata.reset(before)


@contextmanager
def allowing_failed_race() -> Iterator[None]:
    """Let the clients that open inside the block write to a bucket that has failed a race."""
    before = _allows_failed_race.set(True)
    try:
        yield
    finally:
        _allows_failed_race.reset(before)


def cluster_of(client: Client) -> Cluster:
    """Return the LogStore cluster of an open client's store, for the command line and tools."""
    parts = client.environment.adapters
    assert isinstance(parts, _Parts), "made by connect"
    return parts.cluster


def open_objects(url: str | os.PathLike[str], **options: OptionValue) -> ObjectStore:
    """Open the bare object store at a URL for probing, whether or not it holds a store."""
    return object_store_for(
        parse_store_url(as_url(url), **options), SystemRuntime(), read_only=False
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _ConnectOptions:
    """The arguments of ``connect`` other than the URL and the credentials."""

    metadata: str | None = None
    buffer: Path | None = None
    read_only: bool = False
    may_create: bool = True
    observer: Observer
    runtime: Runtime
    options: Mapping[str, OptionValue]
    adapter: ObjectStore | None = None  # Replaces the adapter of the store's own bucket.


class _SeedNodeOpener:
    """Opens a ``wp://`` client, which first asks a LogStore node where the store is."""

    def __init__(self, wishes: _ConnectOptions, cluster: Cluster) -> None:
        self._wishes = wishes
        self._cluster = cluster
        self._parts: _Parts | None = None

    async def open(self) -> Environment:
        try:
            welcome = await self._cluster.greet()
            settings = parse_store_url(welcome.storage_url, **self._wishes.options)
            told = self._wishes.metadata or welcome.metadata_url or None
            wishes = replace(self._wishes, metadata=told)
            self._parts = _Parts(settings, wishes, self._cluster, store_id=welcome.store_id)
        except BaseException:
            await self._cluster.close()
            raise
        return await self._parts.open()

    async def close(self) -> None:
        if self._parts is not None:
            await self._parts.close()


class _Parts:
    """Creates the adapters of one client when it opens, and closes them with it.

    Args:
        store_id: the id that the LogStore nodes reported, or None if no node was asked.
    """

    def __init__(
        self,
        settings: StoreSettings,
        wishes: _ConnectOptions,
        cluster: Cluster,
        *,
        store_id: str | None = None,
    ) -> None:
        self._settings = settings
        self._metadata_url = wishes.metadata
        self._buffer = wishes.buffer
        self._read_only = wishes.read_only
        self._may_create = wishes.may_create
        self._observer = wishes.observer
        self._runtime = wishes.runtime
        self._given_adapter = wishes.adapter
        self.cluster = cluster
        self._store_id = store_id
        # False if the client cannot reach the store itself and reads it through the nodes.
        self._has_rights = True
        self._has_raced = False
        self._objects: dict[str, ObjectStore] = {}
        self._claims: Claims | None = None  # Set when the client opens.
        self._segments: dict[tuple[Kind, str], SegmentStore] = {}
        self._metadata: MetadataStore | None = None
        # These describe a store in a directory, and are set when the client opens.
        self._may_be_shared = False
        self._is_on_disk = False
        self._has_warned_of_mode = False
        self._keeps_sqlite = False

    async def open(self) -> Environment:
        try:
            metadata, marker = await self._open_checked()
            if not (self._read_only or _allows_failed_race.get()):
                refuse_failed_race(marker, self._settings.url)
        except BaseException:
            await self.close()
            raise
        catalog = Catalog(metadata, self._runtime, read_only=self._read_only)
        self._claims = Claims(
            catalog, self.objects(""), self._runtime, marker.store_id, writes=not self._read_only
        )
        return Environment(
            url=self._settings.url,
            runtime=self._runtime,
            observer=self._observer,
            catalog=catalog,
            adapters=self,
            read_only=self._read_only,
            has_rights=self._has_rights,
            default_sealing=marker.sealing,
            has_storage_class=lambda storage: bool(self._settings_of(storage).storage_class),
            server_of_bucket=self._server_of_bucket,
        )

    def _server_of_bucket(self) -> str:
        from woodpecker.log.storage.cloud_config import store_address

        return " ".join(store_address(self._settings, os.environ))

    async def _open_checked(self) -> tuple[MetadataStore, StoreMarker]:
        """Open the metadata, and check that it is the current metadata of these objects."""
        if self._store_id is not None:
            metadata, marker = await self._open_told(self._store_id)
        elif self._read_only and is_billed(self._settings.url) and not _allows_lost_metadata.get():
            # Nothing is created or noted, so the checks can share one round trip to the bucket.
            objects = self.objects("")
            metadata = self._open_metadata(objects)
            marker, _ = await both(
                check_existing_store(objects, metadata), self._check_pairing(metadata)
            )
            return metadata, marker
        else:
            metadata, marker = await self._open_named()
        await self._check_pairing(metadata)
        return metadata, marker

    async def _check_pairing(self, metadata: MetadataStore) -> None:
        if (
            self._has_rights
            and self._settings.scheme != "memory"
            and not _allows_lost_metadata.get()
        ):
            notes = PairingNotes(self.objects(""), metadata, self._runtime)
            await notes.check(may_write=not self._read_only)

    async def _open_named(self) -> tuple[MetadataStore, StoreMarker]:
        """Open the store that the caller named, creating it if allowed."""
        await self._examine_directory()
        if not self._read_only:
            await _in_directories(close_store, self._settings, self._metadata_url)
        objects = self.objects("")
        metadata = self._open_metadata(objects)
        if not self._read_only:
            await self._probe(objects)
        if _allows_lost_metadata.get() and (lost := await lost_marker(objects, metadata)):
            return metadata, lost
        marker = await check_store(
            objects,
            metadata,
            new_id=self._runtime.token(),
            may_create=self._may_create,
            before_creating=lambda: self._race(
                self._settings, swaps=isinstance(self._metadata, ObjectMetadata)
            ),
        )
        return metadata, marker

    async def _open_told(self, store_id: str) -> tuple[MetadataStore, StoreMarker]:
        """Open the store that the nodes reported, without creating anything.

        If this client cannot access the objects, it reads them through the nodes.
        """
        refusal = await self._refusal(store_id)
        if isinstance(refusal, Unavailable) and self._metadata_url is None:
            # The metadata is in the same unreachable place, so the nodes cannot help.
            raise refusal
        if refusal is not None:
            self._has_rights = False
            if "" in self._objects:
                await self._objects.pop("").close()
        if refusal is not None and self._metadata_url is None:
            raise InvalidRequest(
                f"this store keeps its metadata with its objects, and {self._settings.url} cannot be used from here: "
                f"{refusal}. Give this client the same credentials or directory as the nodes have, or keep metadata "
                "in etcd"
            ) from refusal
        metadata = self._open_metadata(self.objects(""))
        return metadata, await check_metadata(metadata, store_id)

    async def _refusal(self, store_id: str) -> WoodpeckerError | None:
        """Return why this client cannot use the store that the nodes reported, or None."""
        try:
            await self._examine_directory()
        except (InvalidRequest, NotFound, Unavailable) as error:
            return error
        objects = self.objects("")
        try:
            async with asyncio.timeout(REACH_TIMEOUT_S):
                if await store_at(objects) != store_id:
                    return NotFound(f"another store is at {objects.url}")
                if not self._read_only:
                    # The nodes have tested this feature, so the probe only tests our permission.
                    await objects.probe("create_if_absent")
        except TimeoutError:
            return Unavailable(f"{objects.url} does not answer")
        except (InvalidRequest, NotFound, Unavailable) as error:
            return error
        return None

    async def _examine_directory(self) -> None:
        """Check a store's directory and find out its form, in a thread because a mount may hang."""
        if self._settings.scheme != "file":
            return
        path, url = Path(self._settings.path), self._settings.url

        def examine() -> None:
            if self._store_id is None:
                check_directory(path, read_only=self._read_only, may_create=self._may_create)
            elif not exists(path / OBJECTS_DIR):
                raise NotFound(f"there is no store at {path} on this machine")
            is_on_disk = self._is_on_disk = is_local(path)
            self._keeps_sqlite = keeps_sqlite(path, is_local=is_on_disk)
            # If the metadata is in objects, this machine may be exporting its disk to other writers.
            self._may_be_shared = not (is_on_disk and self._keeps_sqlite)
            if self._keeps_sqlite and self._metadata_url is None and not self._read_only:
                check_sqlite_location(path, file_system_of(path))

        try:
            await run_limited(url, examine)
        except OSError as error:
            raise translate(error, url) from error

    async def _probe(self, objects: ObjectStore) -> None:
        """Check, before anything else, that the store honours the conditional writes we rely on."""
        holds_metadata = isinstance(self._metadata, ObjectMetadata)
        if not holds_metadata and self._settings.scheme in {"file", "memory"}:
            return  # Hard links on a local disk and our own memory need no test.
        fault = await objects.probe("create_if_absent")
        if fault is not None:
            raise InvalidRequest(f"no Woodpecker store can be kept here: {fault}")
        if holds_metadata:
            fault = await objects.probe("compare_and_swap")
            if fault is not None:
                raise InvalidRequest(f"metadata cannot be kept in the bucket itself: {fault}")

    async def _race(self, settings: StoreSettings, *, swaps: bool) -> None:
        """Refuse a bucket that is about to get its first data if it lets two writers win [C470]."""
        if settings.scheme in {"file", "memory"} or self._given_adapter is not None:
            return
        if fault := await race_bucket(settings, self._runtime, swaps=swaps):
            raise InvalidRequest(fault)
        self._has_raced |= settings is self._settings

    async def race_again(self) -> str | None:
        """Return what is wrong if an existing store's bucket lets two writers win [C1043]."""
        if self._has_raced or not self._has_rights or self._settings.scheme in {"file", "memory"}:
            return None
        swaps = isinstance(self._metadata, ObjectMetadata)
        return await race_bucket(self._settings, self._runtime, swaps=swaps)

    async def close(self) -> None:
        for segments in self._segments.values():
            await segments.close()
        await self.cluster.close()
        if self._metadata is not None:
            await self._metadata.close()
        for objects in self._objects.values():
            await objects.close()

    @property
    def _has_metadata_beside(self) -> bool:
        """Whether buffer, objects and metadata share one directory and so are moved together."""
        return (self._settings.scheme, self._metadata_url, self._buffer) == ("file", None, None)

    # --- Places ---

    @property
    def default_kind(self) -> Kind:
        if self._store_id is not None:
            return Kind.QUORUM
        is_file = self._buffer is not None or (
            self._settings.scheme == "file" and not self._may_be_shared
        )
        return Kind.FILE if is_file else Kind.OBJECT

    def check_kind(self, kind: Kind, storage: str) -> None:
        if kind is Kind.QUORUM and self._settings.scheme == "memory":
            raise InvalidRequest("mode 'quorum' needs LogStore nodes: no node can reach memory://")
        if kind is not Kind.QUORUM and not self._has_rights:
            raise InvalidRequest(
                f"segments of mode '{kind}' need access to {self._settings.url}, which this client does not have"
            )
        if kind is not Kind.FILE or self._buffer_for(storage) is not None:
            return
        require_linux("mode 'file'", "use mode 'object'")
        if not self._is_on_disk:
            raise InvalidRequest(
                "mode 'file' needs a local directory for open segments: pass buffer='file:///dir'"
            )
        if not self._has_warned_of_mode:
            self._has_warned_of_mode = True
            _log.warning(
                "logs of mode 'file' are written in mode 'object', because %s was begun on another "
                "file system, and other machines may share it. If none does, pass buffer=%r",
                self._settings.url,
                (Path(self._settings.path).absolute() / BUFFER_DIR).as_uri(),
            )

    def next_kind(self, kind: Kind, storage: str) -> Kind:
        is_moved = self._may_be_shared and self._buffer_for(storage) is None
        return Kind.OBJECT if kind is Kind.FILE and is_moved else kind

    async def admit(self, storage: str) -> str:
        if not self._has_rights:
            raise InvalidRequest(
                "this client has no access to buckets: change the storage from a client that has credentials"
            )
        from woodpecker.log.storage.cloud_config import store_address

        settings = parse_store_url(storage)
        if store_address(settings, os.environ) == store_address(self._settings, os.environ):
            return ""
        assert self._claims is not None, "the client is open"
        known = self._objects.get(settings.public_url)
        if isinstance(known, GuardedStore) and known.is_known:
            return settings.public_url  # This client has already probed and marked it.
        objects, storage = self._open_objects(settings), settings.public_url
        try:
            fault = await objects.probe("create_if_absent")
            if fault is not None:
                raise InvalidRequest(f"{objects.url} cannot hold a log: {fault}")
            if not await self._claims.is_marked(objects):
                await self._race(settings, swaps=False)
            await self._claims.mark(objects)
        except BaseException:
            await objects.close()
            raise
        if storage in self._objects:
            await objects.close()
        else:
            self._objects[storage] = GuardedStore(objects, storage, self._claims, is_known=True)
        return storage

    def objects(self, storage: str) -> ObjectStore:
        if storage not in self._objects:
            self._objects[storage] = self._reached(storage)
        return self._objects[storage]

    def _settings_of(self, storage: str) -> StoreSettings:
        return self._settings if storage == "" else parse_store_url(storage)

    def _reached(self, storage: str) -> ObjectStore:
        settings = self._settings_of(storage)
        if not self._has_rights:
            return self.cluster.objects(settings.url, storage)
        objects = self._open_objects(settings)
        if storage == "":
            return objects
        assert self._claims is not None, "the client is open"
        return GuardedStore(objects, storage, self._claims)

    def segments(self, kind: Kind, storage: str) -> SegmentStore:
        directory = self._buffer_for(storage)
        if kind is Kind.FILE and directory is None and self._may_be_shared:
            # These segments were written before the store was moved, or by the exporting machine.
            directory = Path(self._settings.path) / BUFFER_DIR
        else:
            self.check_kind(kind, storage)
        if kind is Kind.QUORUM:
            return self.cluster.segments
        location = str(directory) if kind is Kind.FILE else storage
        if (kind, location) not in self._segments:
            self._segments[kind, location] = (
                FileSegments(
                    directory,
                    self._runtime,
                    read_only=self._read_only,
                    has_metadata_beside=self._has_metadata_beside,
                    timeout_s=SHARED_BUFFER_TIMEOUT_S if self._may_be_shared else None,
                )
                if kind is Kind.FILE and directory is not None
                else ObjectSegments(self.objects(storage), self._runtime)
            )
        return self._segments[kind, location]

    def _buffer_for(self, storage: str) -> Path | None:
        """Return the directory for open ``file`` segments. A ``buffer`` serves all storages."""
        if self._buffer is not None:
            return self._buffer
        if self._settings.scheme == "file" and not self._may_be_shared:
            return Path(self._settings.path) / BUFFER_DIR
        settings = None if storage == "" else parse_store_url(storage)
        if settings is not None and settings.scheme == "file":
            return Path(settings.path) / BUFFER_DIR
        return None

    # --- adapters ---

    def _open_objects(self, settings: StoreSettings) -> ObjectStore:
        objects = self._adapter(settings)
        if self._observer is SILENT:
            return objects
        return InstrumentedStore(objects, self._observer, self._runtime)

    def _adapter(self, settings: StoreSettings) -> ObjectStore:
        if self._given_adapter is not None and settings is self._settings:
            return self._given_adapter
        if settings.scheme == "memory":
            bucket = self._shared(settings.bucket)[0]
            return MemoryObjectStore(bucket, self._runtime, name=settings.bucket)
        return object_store_for(
            settings, self._runtime, read_only=self._read_only, guard=self._require_own_directory
        )

    def _require_own_directory(self) -> None:
        """Keep a process whose store was deleted from writing into a new one at the same path."""
        if isinstance(metadata := self._metadata, SqliteMetadata):
            metadata.require_own_file()

    def _shared(self, name: str) -> tuple[MemoryBucket, MemoryRecords]:
        """Return in-memory state: private for ``memory://``, process-wide for ``memory://name``."""
        if name == "":
            return MemoryBucket(), MemoryRecords()
        return _shared_memory.setdefault(name, (MemoryBucket(), MemoryRecords()))

    def _open_metadata(self, objects: ObjectStore) -> MetadataStore:
        self._metadata = self.cluster.metadata = self._metadata_adapter(objects)
        if self._observer is SILENT:
            return self._metadata
        return InstrumentedMetadata(self._metadata, self._observer, self._runtime)

    def _metadata_adapter(self, objects: ObjectStore) -> MetadataStore:
        if self._metadata_url is not None:
            if urlsplit(self._metadata_url).scheme != "file":
                return etcd_store_for(self._metadata_url, self._runtime)
            path = _local_directory(self._metadata_url, "metadata", "records") / SQLITE_FILE
            return SqliteMetadata(path, self._runtime, read_only=self._read_only)
        if self._settings.scheme == "memory":
            records = self._shared(self._settings.bucket)[1]
            return MemoryMetadata(self._runtime, records, name=self._settings.bucket)
        if self._keeps_sqlite:
            path = Path(self._settings.path) / SQLITE_FILE
            return SqliteMetadata(path, self._runtime, read_only=self._read_only)
        if self._settings.scheme in cloud_forbidding.SERVICES:
            raise InvalidRequest(cloud_forbidding.explain_no_swap(self._settings))
        return ObjectMetadata(objects, self._runtime)


async def _in_directories(
    work: Callable[[Path, Sequence[str]], None], settings: StoreSettings, metadata_url: str | None
) -> None:
    """Call ``work`` with each local directory of a store and its entries that hold data."""
    found: list[tuple[StoreSettings, Sequence[str]]] = [(settings, DATA_ENTRIES)]
    if metadata_url is not None and urlsplit(metadata_url).scheme == "file":
        found.append((parse_store_url(as_url(metadata_url)), SQLITE_ENTRIES))
    for location, entries in found:
        if location.scheme == "file":
            await run_limited(location.url, partial(work, Path(location.path), entries))


async def check_for_server(url: str, metadata_url: str | None) -> None:
    """Check what only a server demands of the store it has opened. Raises: InvalidRequest, Unavailable."""
    if not url.startswith(access_module.SCHEME):
        await _in_directories(refuse_open_store, parse_store_url(as_url(url)), metadata_url)


async def race_again(client: Client) -> str | None:
    """Race writes on the bucket of an open client, and return the fault. Raises: as ``race_writes``."""
    adapters = client.environment.adapters
    return await adapters.race_again() if isinstance(adapters, _Parts) else None


def _local_directory(url: str, option: str, content: str) -> Path:
    settings = parse_store_url(as_url(url))
    if settings.scheme != "file":
        raise InvalidRequest(
            f"{option}={without_secrets(url)!r}: {content} need a local directory, file:///dir"
        )
    path = Path(settings.path)
    if not is_local(path):
        require_linux(f"{option}={url!r}", f"leave it out, and the {content} are kept in the store")
        raise InvalidRequest(
            f"{option}={url!r} is on a network or unknown file system, where locks and syncs cannot be trusted: use a "
            "local disk, or a volume in a container"
        )
    return path
