"""The API without asyncio. It has nearly the same calls, and they wait for their results.

    with woodpecker.blocking.connect("file:///var/lib/wal") as client:
        log = client.create_log("orders", exist_ok=True)
        with log.open_writer() as writer:
            writer.append(b"paid")
        for entry in log.read(follow=True): ...

Use ``woodpecker.blocking.connect`` for logs. For channels, use ``connect`` or ``Standalone`` from
``woodpecker.blocking.streaming``. Leave out ``await``, and write ``with`` and ``for`` instead of
``async with`` and ``async for``. Readers have ``close`` instead of ``aclose``.

Each client runs one event loop in a background thread, which all its handles share. Any number of
threads may use a client and its handles, but only one thread at a time may iterate over a reader or
an ordinary subscription.

Iterators fetch all that has arrived at once, up to about 1,000 items or 1 MiB, and never wait for
more. Positions, ``catch_up`` and acknowledgements count only what you have taken.

A ``KeyboardInterrupt`` cancels the waiting call. An interrupted iterator from ``read`` or
``consume`` is closed, so resume with a new one. In all other respects, the effects are those of a
cancellation in asyncio. A subscription stays usable after a ``KeyboardInterrupt``.

``submit`` waits while the queue is full, so it needs no ``ready``. It returns a
``concurrent.futures.Future``, which cannot be cancelled, and sets the errors of its entry or message
there. ``flush`` and ``close`` raise every failure that nobody has retrieved with ``result`` or
``exception``. Once a writer or producer has ended, ``submit`` may also raise the reason itself.

The functions of a replica run one at a time in a background thread, and cannot be ``async``.

``to_arrow`` determines the range and the schema before it returns. Any Arrow consumer can read the
result, in any thread.
"""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime, timedelta
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

from woodpecker.app import client
from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.senders import closing_after
from woodpecker.blocking.arrow import ArrowStream
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.blocking.inbox import Inbox
from woodpecker.blocking.iterators import Pump, Walk
from woodpecker.blocking.replica import FunctionsInThread, Replica
from woodpecker.errors import Closed, WoodpeckerError
from woodpecker.log import client as client_module
from woodpecker.log import cursor as cursor_module
from woodpecker.log import handle as log_module
from woodpecker.log import objects as objects_module
from woodpecker.log.entry import Entry, HeaderInput, as_headers
from woodpecker.log.read.batch import Batch, stored_bytes
from woodpecker.log.replicas.replica import Apply, ReplicaOptions
from woodpecker.log.replicas.replica_base import UseFile
from woodpecker.log.storage.url import OptionValue
from woodpecker.log.write import writer as writer_module
from woodpecker.log.write.queue import as_payload, cost_of
from woodpecker.observability.base import SILENT, Observer
from woodpecker.tables.arrow import DecodeFunction, InferRows, OnError, OnUnknownField, PayloadForm

if TYPE_CHECKING:
    from woodpecker.blocking import streaming
    from woodpecker.tables.arrow.schemas import SchemaInput

__all__ = [
    "ArrowStream",
    "Batches",
    "Client",
    "Cursor",
    "Entries",
    "Log",
    "LogWriter",
    "Replica",
    "connect",
    "streaming",
]


def __getattr__(name: str) -> object:
    if name == "streaming":  # loaded when it is used, as in woodpecker itself
        return import_module("woodpecker.blocking.streaming")
    raise AttributeError(f"module 'woodpecker.blocking' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted(__all__)


def connect(
    url: str | os.PathLike[str],
    *,
    metadata: str | None = None,
    buffer: str | None = None,
    read_only: bool = False,
    create: bool = True,
    background: bool = True,
    observer: Observer = SILENT,
    secret: str | bytes | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    tls_ca: str | os.PathLike[str] | None = None,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    zone: str | None = None,
    **options: OptionValue,
) -> Client:
    """Return a client for a store, to use in ``with``. See ``woodpecker.connect``."""
    return Client(
        client.connect(
            url,
            metadata=metadata,
            buffer=buffer,
            read_only=read_only,
            create=create,
            background=background,
            observer=observer,
            runtime=None,
            secret=secret,
            secret_file=secret_file,
            tls_ca=tls_ca,
            tls_cert=tls_cert,
            tls_key=tls_key,
            zone=zone,
            **options,
        )
    )


class Client(Shown):
    """The blocking form of ``woodpecker.Client``. It is thread-safe."""

    def __init__(self, inner: client_module.Client) -> None:
        self._inner = inner
        self._started: Portal | None = None
        self._lock = threading.Lock()

    @property
    def _portal(self) -> Portal:
        if self._started is None:
            raise Closed("this client is not open: call its open(), or use it in `with`")
        return self._started

    def open(self) -> Self:
        """Connect to the store. ``with`` calls this method, and a second call has no effect."""
        with self._lock:
            if self._started is None:
                self._started = Portal()
                self._started.close_on_exit(self._inner.close)
        try:
            self._started.call(self._inner.open())
        except BaseException:
            self._started.close()
            raise
        return self

    def create_log(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        attributes: dict[str, str] | None = None,
        **options: object,
    ) -> Log:
        """Create a log and return it. See ``woodpecker.Client.create_log``."""
        work = self._inner.create_log(name, exist_ok=exist_ok, attributes=attributes, **options)
        return Log(self._portal.call(work), self._portal)

    def open_log(self, name: str) -> Log:
        """Open an existing log. See ``woodpecker.Client.open_log``."""
        return Log(self._portal.call(self._inner.open_log(name)), self._portal)

    log_exists = mirror(client_module.Client.log_exists)
    list_logs = mirror(client_module.Client.list_logs)
    delete_log = mirror(client_module.Client.delete_log)
    import_log = mirror(client_module.Client.import_log)
    run_background = mirror(client_module.Client.run_background)

    def close(self) -> None:
        """Close the client and stop its thread. See ``woodpecker.Client.close``."""
        with self._lock:
            portal = self._started
        if portal is None:
            return
        try:
            with suppress(Closed):
                portal.call(self._inner.close())
        finally:
            portal.close()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            self.close()


class Cursor(Shown):
    """The blocking form of ``woodpecker.Cursor``, a named position in a log."""

    def __init__(self, inner: cursor_module.Cursor, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def name(self) -> str:
        """The name of the cursor within its log."""
        return self._inner.name

    @property
    def position(self) -> int:
        """The next seq to read, as this handle last loaded or committed it."""
        return self._inner.position

    @property
    def data(self) -> bytes:
        """The bytes that were committed with the position."""
        return self._inner.data

    @property
    def generation(self) -> int:
        """The number of times that the cursor has been attached, as far as this handle knows."""
        return self._inner.generation

    commit = mirror(cursor_module.Cursor.commit)
    attach = mirror(cursor_module.Cursor.attach)
    refresh = mirror(cursor_module.Cursor.refresh)
    delete = mirror(cursor_module.Cursor.delete)


class LogObjects:
    """The blocking form of ``woodpecker.Log.objects``."""

    def __init__(self, inner: objects_module.LogObjects, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    put = mirror(objects_module.LogObjects.put)
    get = mirror(objects_module.LogObjects.get)
    list = mirror(objects_module.LogObjects.list)
    delete = mirror(objects_module.LogObjects.delete)


Start = int | str | datetime | timedelta | Cursor
End = int | str | datetime | timedelta | None


class Log(Shown):
    """The blocking form of ``woodpecker.Log``, a handle to one log."""

    def __init__(self, inner: log_module.Log, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def name(self) -> str:
        """The name of the log."""
        return self._inner.name

    @property
    def log_id(self) -> str:
        """A unique id. A log that is deleted and created again gets a new one."""
        return self._inner.log_id

    @property
    def objects(self) -> LogObjects:
        """Named blobs of your own, such as checkpoints, that are stored and deleted with the log."""
        return LogObjects(self._inner.objects, self._portal)

    def open_writer(
        self,
        *,
        producer: str | None = None,
        claim: tuple[int, str] | None = None,
        standby: bool = False,
    ) -> LogWriter:
        """Become the only writer of the log. See ``woodpecker.Log.open_writer``."""
        work = self._inner.open_writer(producer=producer, claim=claim, standby=standby)
        return LogWriter(self._portal.call(work), self._portal)

    def read(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        follow: bool = False,
        max_pause_ms: int = 1000,
    ) -> Entries:
        """Return an iterator over entries. See ``woodpecker.Log.read``."""
        return Entries(self.read_batches(start, end, follow=follow, max_pause_ms=max_pause_ms))

    def read_batches(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        follow: bool = False,
        max_pause_ms: int = 1000,
    ) -> Batches:
        """Return an iterator over batches of entries. See ``woodpecker.Log.read_batches``."""
        position = start.position if isinstance(start, Cursor) else start
        inner = self._inner.read_batches(position, end, follow=follow, max_pause_ms=max_pause_ms)
        pump = Pump(inner, stored_bytes)
        inner._poll_only_while(pump.asked)  # noqa: SLF001  not for users
        return Batches(pump, self._portal)

    def replica(
        self,
        apply: Apply,
        *,
        save: UseFile | None = None,
        load: UseFile | None = None,
        snapshot_every: int | None = None,
        keep_snapshots: int = 2,
        name: str | None = None,
        max_pause_ms: int = 1000,
        trim: bool = False,
    ) -> Replica:
        """Rebuild your state from the log, and keep it up to date. See ``woodpecker.Log.replica``."""
        options = ReplicaOptions(
            name=name,
            snapshot_every=snapshot_every,
            keep_snapshots=keep_snapshots,
            max_pause_ms=max_pause_ms,
            trim=trim,
        )
        inner = log_module.replica_of(self._inner, FunctionsInThread(apply, save, load), options)
        return Replica(self._portal.call(inner.open()), self._portal)

    def to_arrow(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        payload: PayloadForm = "binary",
        schema: SchemaInput | None = None,
        errors: OnError = "raise",
        unknown_fields: OnUnknownField = "error",
        infer_rows: InferRows | None = None,
        decode: DecodeFunction | None = None,
    ) -> ArrowStream:
        """Return the entries as a table for any Arrow consumer. See ``woodpecker.Log.to_arrow``."""
        position = start.position if isinstance(start, Cursor) else start
        inner = self._inner.to_arrow(
            position,
            end,
            payload=payload,
            schema=schema,
            errors=errors,
            unknown_fields=unknown_fields,
            infer_rows=infer_rows,
            decode=decode,
        )
        return ArrowStream(inner, self._portal)

    def cursor(self, name: str, *, start: int | str = "earliest", create: bool = True) -> Cursor:
        """Open or create a durable cursor. See ``woodpecker.Log.cursor``."""
        opened = self._portal.call(self._inner.cursor(name, start=start, create=create))
        return Cursor(opened, self._portal)

    def cursors(self) -> list[Cursor]:
        """Return all cursors of the log, sorted by name."""
        return [Cursor(found, self._portal) for found in self._portal.call(self._inner.cursors())]

    def alter(
        self,
        *,
        storage: str | None = None,
        attributes: dict[str, str] | None = None,
        **options: object,
    ) -> None:
        """Change the log's options from the next segment on. See ``woodpecker.Log.alter``."""
        self._portal.call(self._inner.alter(storage=storage, attributes=attributes, **options))

    end = mirror(log_module.Log.end)
    earliest = mirror(log_module.Log.earliest)
    tail = mirror(log_module.Log.tail)
    trim = mirror(log_module.Log.trim)
    describe = mirror(log_module.Log.describe)
    is_open = mirror(log_module.Log.is_open)
    is_held = mirror(log_module.Log.is_held)
    verify = mirror(log_module.Log.verify)
    recover = mirror(log_module.Log.recover)
    export = mirror(log_module.Log.export)


class Batches(Walk[Batch]):
    """An iterator over the batches of a log, for one thread at a time.

    Its resources are released by ``close``, by ``with``, or when you drop it. After a
    ``KeyboardInterrupt``, resume with a new reader.
    """


class Entries(Handle, Iterator[Entry]):
    """An iterator over the entries of a log, which otherwise behaves like ``Batches``."""

    def __init__(self, batches: Batches) -> None:
        self._batches = batches
        self._entries: Iterator[Entry] = iter(())

    def __repr__(self) -> str:
        return repr(self._batches).replace("Batches", "Entries")

    def __next__(self) -> Entry:
        for entry in self._entries:
            return entry
        try:
            self._entries = iter(next(self._batches))
            return next(self._entries)  # a batch is never empty
        except KeyboardInterrupt, SystemExit:
            # A batch may have been taken and lost, so the reader must not continue after it.
            self._entries = iter(())
            self._batches._refuse_more()  # noqa: SLF001  a class of this module
            raise

    def close(self) -> None:
        """Stop reading. A second call has no effect."""
        self._entries = iter(())
        self._batches.close()


class LogWriter(Handle):
    """The blocking form of ``woodpecker.LogWriter``. It is thread-safe."""

    def __init__(self, inner: writer_module.LogWriter, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal
        self._inbox = Inbox(portal, inner._submissions, inner.ready)  # noqa: SLF001  not for users
        self._committer = inner._committer  # noqa: SLF001  the same
        self._submit, self._submit_plain = inner._submit, inner._submit_plain  # noqa: SLF001  the same

    def __repr__(self) -> str:
        state = "" if self.ended_by is None else f", ended by {type(self.ended_by).__name__}"
        return f"<LogWriter of log {self._inner.name!r}, next seq {self.next_seq}{state}>"

    append = mirror(writer_module.LogWriter.append)
    append_many = mirror(writer_module.LogWriter.append_many)
    flush = mirror(writer_module.LogWriter.flush)
    resolve = mirror(writer_module.LogWriter.resolve)
    still_owner = mirror(writer_module.LogWriter.still_owner)
    grant_producer = mirror(writer_module.LogWriter.grant_producer)
    drop_producer = mirror(writer_module.LogWriter.drop_producer)
    end_log = mirror(writer_module.LogWriter.end_log)

    @property
    def name(self) -> str:
        """The name of the log."""
        return self._inner.name

    @property
    def next_seq(self) -> int:
        """The seq that the next submitted entry will get."""
        # The loop has yet to see the latest calls, and it updates this number while it is read.
        if not self._portal.is_inside:
            with suppress(Closed):
                return self._portal.call(self._next_seq())
        return self._inner.next_seq

    async def _next_seq(self) -> int:
        return self._inner.next_seq

    @property
    def next_sequence(self) -> int:
        """The ``sequence`` that the next batch of this writer's producer session must have."""
        return self._inner.next_sequence

    @property
    def visible(self) -> int:
        """The seq after the last entry that every reader is guaranteed to see."""
        return self._inner.visible

    @property
    def epoch(self) -> int:
        """The number of this writer. Each new writer of the log has a higher one."""
        return self._inner.epoch

    @property
    def ended_by(self) -> WoodpeckerError | None:
        """The error that ended this writer, or None if there has been none."""
        return self._inner.ended_by

    def submit(
        self,
        payload: bytes | bytearray | memoryview,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
        expect_seq: int | None = None,
    ) -> Future[int]:
        """Queue one entry, and return a future that gives its seq once it is durable.

        If the queue is full, the call waits for room. The other errors of
        ``woodpecker.LogWriter.submit`` are set on the future.
        """
        is_plain = headers is None and timestamp_us is None and expect_seq is None
        if is_plain and type(payload) is bytes:
            return self._inbox.put(self._take_plain, payload, len(payload))
        try:
            data, pairs = as_payload(payload), None if headers is None else as_headers(headers)
        except Exception as error:  # noqa: BLE001  passed to whoever waits for the future
            return self._inbox.refuse(error)
        if is_plain:
            return self._inbox.put(self._take_plain, data, len(data))
        size_bytes = cost_of(len(data), 1, [pairs] if pairs else None)
        return self._inbox.put(self._take, (data, pairs, timestamp_us, expect_seq), size_bytes)

    def _take_plain(self, future: Any, payload: bytes) -> None:  # noqa: ANN401  it stands in for asyncio's
        if not self._submit_plain(future, payload):
            self._submit(future, as_payload(payload), None, None, None)

    def _take(self, future: Any, entry: tuple[Any, ...]) -> None:  # noqa: ANN401  the same
        self._submit(future, *entry)

    def ready(self) -> None:
        """Wait until the queue has room. If the writer has ended, raise the reason.

        ``submit`` waits by itself, and does not need this call.
        """
        self._inbox.ready(is_doubtful=self._committer.shut is not None)

    def roll(self) -> None:
        """Start a new segment soon, with the log's latest options. Appends continue meanwhile."""
        self._portal.post(self._inner.roll)

    def close(self) -> None:
        """Wait for all submitted entries, and close the writer. See ``woodpecker.LogWriter.close``."""
        self._portal.close_handle(self._inner.close)
