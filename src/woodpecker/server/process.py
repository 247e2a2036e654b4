"""A server process: its roles, the store that they share, and one port for probes and metrics.

A role is one thing that the process serves, and each has a file in ``roles/``. For example,
``logstore.py`` serves a journal and ``streaming.py`` serves channels. To add one, implement
``Role`` and pass it to a ``Process``.
"""

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any, Protocol

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from woodpecker import __version__
from woodpecker.app.client import check_for_server, connect, race_again
from woodpecker.app.store.marker import store_race_result
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.security.credentials import Access
from woodpecker.errors import InvalidRequest, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.client import Client

# A request may be the first to open a bucket, and must not wait for its adapter to be imported.
from woodpecker.log.storage import cloud  # noqa: F401
from woodpecker.server.backup_metrics import BackupCollector
from woodpecker.server.child import Child
from woodpecker.server.disk_metrics import DiskCollector
from woodpecker.server.exposition import joined, of_workers, tidy
from woodpecker.server.http import HttpServer, Look, Page, Site
from woodpecker.server.http_tls import HttpTls
from woodpecker.server.page_names import (
    WRONG_LOGIN,
    WrongLogin,
    metrics_without_names,
    status_without_names,
)
from woodpecker.server.pauses import measure_loop_lag
from woodpecker.server.tally import Tally

CLOSE_TIMEOUT_S = 20.0
# SeaweedFS makes the loser of a race wait for seconds, which must not delay every start.
RACE_WAIT_S = 0.5
RACE_RESULT_S = 5.0  # the longest that storing a failed race may delay the end
METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"


def is_on(values: Mapping[str, Any], name: str) -> bool:
    """Return whether an on/off setting is on, which is the default.

    Raises: InvalidRequest: it is neither on nor off.
    """
    value = values.get(name, "on")
    if value not in ("on", "off"):
        raise InvalidRequest(f"{name}={value!r}: must be on or off")
    return bool(value == "on")


def has_http_tls(values: Mapping[str, Any], access: Access) -> bool:
    """Return whether the HTTP port uses TLS. A certificate alone does not turn that on.

    Raises: InvalidRequest: it is turned on without a certificate.
    """
    is_wanted = "http_tls" in values and is_on(values, "http_tls")
    if is_wanted and access.tls_cert is None:
        raise InvalidRequest(
            "--http-tls is on, but this server has no certificate: give --tls-cert and --tls-key"
        )
    return is_wanted


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessBase:
    """The settings that all roles of a process share.

    Attributes:
        area: names the logger, ``woodpecker.<area>``.
        title: what the process calls itself in log lines, such as "node n1".
        background: whether its client runs sealing, retention and garbage collection.
        http_tls: whether ``http`` is served over TLS, with the certificate in ``access``.
    """

    area: str
    title: str
    store: str
    metadata: str | None = None
    buffer: str | None = None
    background: bool = True
    http: tuple[str, int] | None = None
    http_tls: bool = False
    access: Access


class Role(Protocol):
    """One thing that a process serves.

    All members except ``start`` must be cheap, and must work before ``start`` is called.
    """

    async def start(self, process: Process[Any]) -> None:
        """Start serving. Add anything that needs closing to ``process.parts`` as soon as it exists.

        Use ``process.patiently`` to wait while a store is unreachable.

        Raises: WoodpeckerError, which ends the process.
        """

    @property
    def waits_for(self) -> str:
        """The reason why ``/readyz`` fails, or "" if the role is ready."""

    def status(self) -> dict[str, Any]:
        """Return this role's fields of ``/status``. The fields of all roles share one object."""

    def collector(self, status: dict[str, Any]) -> Collector:
        """Return this role's metrics, built from the whole ``/status`` and its current state.

        The collector is then called in another thread.
        """


class Process[Facts]:
    """Starts, runs and stops the roles of a server process on one event loop.

    Call ``start``, then ``run``, and always ``close``. HTTP starts first, so that a long recovery
    can be watched, and the roles follow in order. Shutdown closes whatever the roles added to
    ``parts``, in reverse order. A role that cannot continue calls ``fail``, which ends the process.

    Args:
        ready: returns the contents of the ready line. It is called once all roles serve.

    Attributes:
        registry: the metrics that the process serves.
        observer: receives the measurements and events of all parts.
        parts: what is closed at shutdown, the last one first.
        http: ``host:port`` of probes and metrics, or "" if there are none.
        error: the failure that ends the process, or None if it has not failed.
        is_leaving: shutdown has begun.
        journal, workers: the child processes whose status and metrics it serves with its own.
        page_key: the ``Authorization`` header with which a parent fetches this process's pages.
        shows_names: decides by that header whether the pages name topics, groups and logs. It may
            raise ``WrongLogin``. The role that knows the credentials sets it.
        shared_secrets: returns the secrets in the store. All members derive the same pseudonyms
            from them, so that Prometheus can add their series up.
    """

    def __init__(
        self, base: ProcessBase, roles: Sequence[Role], ready: Callable[[], Facts]
    ) -> None:
        self.base = base
        self.runtime = SystemRuntime()
        self.registry = CollectorRegistry()
        self.observer = Tally(base.area, self.runtime.now_us() / 1e6)
        self.registry.register(self.observer)
        self.parts = AsyncExitStack()
        self.http = ""
        self.error: WoodpeckerError | None = None
        self.is_leaving = False
        self.journal: Child | None = None
        self.workers: Sequence[Child] = ()
        self.page_key = self.runtime.token()
        self.shows_names: Callable[[str], bool] = lambda _: False
        self.shared_secrets: Callable[[], Sequence[bytes]] = tuple
        self._roles = roles
        self._ready = ready
        self._is_started = False
        self._ended = asyncio.Event()
        self._store: Client | None = None
        self._backups = BackupCollector(self.runtime)
        self._log = logging.getLogger(f"woodpecker.{base.area}")

    async def start(self) -> Facts:
        """Start HTTP and all roles, waiting for as long as the store is unreachable.

        Raises: Unavailable if an address is in use, and whatever the roles raise.
        """
        if self.base.http is not None:
            tls = HttpTls(self.base.access) if self.base.http_tls else None
            server = HttpServer(self.base.http, self._pages(), self._site(), tls)
            self.parts.push_async_callback(server.close)
            self.http = server.address
        for role in self._roles:
            await role.start(self)
        await self._until_serving()
        self._is_started = True
        return self._ready()

    async def _until_serving(self) -> None:
        """Wait for whatever the ready line promises beyond the start of each role."""

    async def run(self, stop: asyncio.Event) -> None:
        """Serve until ``stop`` is set. If a role fails, raise its error."""
        async with Scope(self.runtime) as scope:
            stopping = scope.background(stop.wait(), "wait for a signal")
            stopping.add_done_callback(lambda _: self._ended.set())
            scope.loop(partial(measure_loop_lag, self.runtime, self.observer), "loop lag")
            await self._ended.wait()
        if self.error is not None:
            raise self.error

    async def close(self) -> None:
        """Close all parts in reverse order. After ``CLOSE_TIMEOUT_S``, log an error and give up."""
        self.is_leaving = True
        self._log.info("%s ends", self.base.title)
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self.parts.aclose()
        except TimeoutError:
            self._log.error("%s did not end in %.0f s", self.base.title, CLOSE_TIMEOUT_S)

    # --- for roles ---

    def new_scope(self) -> Scope:
        """Return a scope that is closed before all earlier parts, and whose failure ends the process."""

        def on_failure(error: Exception) -> None:
            self.fail(Unavailable(f"{self.base.title} stops after an internal error: {error!r}"))

        scope = Scope(self.runtime, on_failure=on_failure)
        self.parts.push_async_callback(scope.close)
        return scope

    async def store(self) -> Client:
        """Return the open store client that all roles share, waiting while it is unreachable.

        Raises: InvalidRequest: a setting or the store is invalid.
        """
        if self._store is None:
            self._store = await self.patiently(lambda: self._connect().open())
            self.parts.push_async_callback(self._store.close)
            await self.patiently(lambda: check_for_server(self.base.store, self.base.metadata))
            await self._race(self._store)
            if self.base.http is not None:
                watch = partial(self._backups.watch, self._store.environment.catalog.store)
                self.new_scope().loop(watch, "age of the last backup")
        return self._store

    async def _race(self, store: Client) -> None:
        """Refuse a bucket that lets two writers win [C1043]. A slow race ends the process later."""

        async def race() -> None:
            # Trouble with the bucket proves nothing, and the roles report it.
            with suppress(WoodpeckerError):
                if fault := await race_again(store):
                    with suppress(WoodpeckerError, TimeoutError):
                        async with asyncio.timeout(RACE_RESULT_S):
                            await store_race_result(
                                store.environment.catalog.store, has_failed=True
                            )
                    self.fail(InvalidRequest(fault))

        racing = self.new_scope().background(race(), "race of conditional writes")
        with suppress(TimeoutError):
            await asyncio.wait_for(share_of(racing), RACE_WAIT_S)
        if self.error is not None:
            raise self.error

    async def patiently[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Retry a startup step while the store is unreachable.

        After an outage, this process may come back before the store does.
        """
        backoff, said = Backoff(self.runtime), ""
        while True:
            try:
                return await step()
            except (Unavailable, OutcomeUnknown) as error:
                task = asyncio.current_task()
                # The step's cleanup may have replaced a cancellation with this error.
                if task is not None and task.cancelling():
                    raise asyncio.CancelledError from error
                if str(error) != said:
                    said = str(error)
                    self._log.warning(
                        "%s is waiting for its store and will retry: %s", self.base.title, said
                    )
                await backoff.pause()

    async def close_workers(self) -> None:
        """Stop the workers, and wait until all have exited."""
        await asyncio.gather(*(worker.close() for worker in self.workers))

    def fail(self, error: WoodpeckerError) -> None:
        """End the process with an error. Only the first error is reported."""
        if self.error is None and not self.is_leaving:
            self._log.critical("%s", error)
            self.error = error
        self._ended.set()

    def _connect(self) -> Client:
        base, access = self.base, self.base.access
        return connect(
            base.store,
            metadata=base.metadata,
            buffer=base.buffer,
            observer=self.observer,
            runtime=self.runtime,
            secret=None if access.secret_file else access.secret or None,
            secret_file=access.secret_file,
            tls_ca=access.tls_ca,
            tls_cert=access.tls_cert,
            tls_key=access.tls_key,
            zone=access.zone,
            background=base.background,
        )

    # --- HTTP ---

    def _site(self) -> Site | None:
        """Return the web console to serve beside the probes and metrics, or None."""
        return None

    def _pages(self) -> dict[str, Look]:
        return {
            "/healthz": lambda _: self._health(),
            "/readyz": lambda _: self._readiness(),
            "/status": partial(self._page_with_names, self._status_page),
            "/metrics": partial(self._page_with_names, self._metrics_page),
        }

    def _page_with_names(
        self, look: Callable[[bytes | None], Callable[[], Page]], shown: str
    ) -> Callable[[], Page]:
        """[C1002] Give ``look`` the key for pseudonyms, or None if the visitor may see names."""
        try:
            is_parent = hmac.compare_digest(shown.encode(), self.page_key.encode())
            key = next(iter(self.shared_secrets()), self.page_key.encode())
            return look(None if is_parent or self.shows_names(shown) else key)
        except WrongLogin:
            return lambda: Page(status=401, body=f"{WRONG_LOGIN}\n".encode())

    @property
    def waits_for(self) -> str:
        """The reason why the process is not ready, or "" if it is.

        A rolling restart waits for readiness before it moves on to the next process.
        """
        if self.is_leaving:
            return "leaving"
        if self.error is not None:
            return "failed"
        if not self._is_started:
            return "starting"
        return next(filter(None, (role.waits_for for role in self._roles)), "")

    def status(self) -> dict[str, Any]:
        """Return the contents of ``/status``."""
        found: dict[str, Any] = {"ready": not self.waits_for, "version": __version__}
        for role in self._roles:
            found |= role.status()
        return found

    def _health(self) -> Callable[[], Page]:
        """Answer the liveness probe, which passes if the loop responds and no role has failed."""
        if self.error is None:
            return lambda: Page(body=b"ok\n")
        text = f"{self.error}\n".encode()
        return lambda: Page(status=503, body=text)

    def _readiness(self) -> Callable[[], Page]:
        why_not = self.waits_for
        if not why_not:
            return lambda: Page(body=b"ready\n")
        return lambda: Page(status=503, body=f"{why_not}\n".encode())

    def _status_page(self, key: bytes | None) -> Callable[[], Page]:
        status = self.status()
        workers = [{"pid": worker.pid, "waits_for": worker.waits_for} for worker in self.workers]

        def make() -> Page:
            journal, *pages = _pages_of([self.journal, *self.workers], "/status")
            if journal is not None:
                status["journal"] = msgspec.json.decode(journal)
            if workers:
                status["workers"] = [
                    known | msgspec.json.decode(page or b"{}")
                    for known, page in zip(workers, pages, strict=True)
                ]
            shown = status if key is None else status_without_names(status, key)
            text = msgspec.json.format(msgspec.json.encode(shown), indent=2) + b"\n"
            return Page(body=text, content_type="application/json")

        return make

    def _metrics_page(self, key: bytes | None) -> Callable[[], Page]:
        """Serve the observer's metrics, followed by those of the roles and the children."""
        status, own = self.status(), CollectorRegistry()
        for role in self._roles:
            own.register(role.collector(status))
        base = self.base
        locations = {"store": base.store, "metadata": base.metadata, "buffer": base.buffer}
        own.register(DiskCollector(locations))
        own.register(self._backups)

        def make() -> Page:
            body = tidy(generate_latest(self.registry) + generate_latest(own))
            journal, *pages = _pages_of([self.journal, *self.workers], "/metrics")
            if pages:
                body = of_workers([body, *pages])
            if journal is not None:
                body = joined(body, journal)
            if key is not None:
                body = metrics_without_names(body, key)
            return Page(body=body, content_type=METRICS_TYPE)

        return make


def _pages_of(children: Sequence[Child | None], path: str) -> list[bytes | None]:
    """Fetch a page from all children at once, so that their timeouts do not add up."""
    with ThreadPoolExecutor(len(children)) as threads:
        pages = [child and threads.submit(child.page, path) for child in children]
        return [page.result() if page else None for page in pages]
