"""One server process: the roles it has, the store that they share, one port for probes and metrics.

A **role** is one thing that the process serves, in a file of its own beside this one: ``logstore.py`` a journal,
``streaming.py`` channels. Whoever adds one writes a class with the members of ``Role`` and puts it into the list of
a ``Process``.

Start: HTTP, so that a long recovery can be watched; then the roles in their order. End: in the opposite order,
whatever each role has put into ``parts``. A role that cannot go on calls ``fail``, and the process ends with that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from woodpecker import __version__
from woodpecker.app.client import connect
from woodpecker.client.client import Client
from woodpecker.errors import InvalidRequest, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.rpc.credentials import Access
from woodpecker.runtime.retry import Backoff
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.server.exposition import tidy
from woodpecker.server.http import HttpServer, Look, Page, Site
from woodpecker.server.tally import Tally

CLOSE_TIMEOUT_S = 20.0
METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Facts = TypeVar("Facts")
T = TypeVar("T")


def is_on(values: Mapping[str, Any], name: str) -> bool:
    """Whether a setting is on, as by default. Raises: InvalidRequest: it is neither on nor off."""
    value = values.get(name, "on")
    if value not in ("on", "off"):
        raise InvalidRequest(f"{name}={value!r}: must be on or off")
    return bool(value == "on")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessBase:
    """What all roles of a process share.

    Attributes:
        area: of its log lines: ``woodpecker.<area>``.
        title: what it calls itself in them: "node n1".
        background: whether its client seals, trims and collects.
    """

    area: str
    title: str
    store: str
    metadata: str | None = None
    buffer: str | None = None
    background: bool = True
    http: tuple[str, int] | None = None
    access: Access


class Role(Protocol):
    """One thing that a process serves. All but ``start`` must be cheap, and work before it was called."""

    async def start(self, process: Process[Any]) -> None:
        """Serve. What must be ended goes into ``process.parts`` as soon as it is there.

        Raises: WoodpeckerError: the process ends. Waits with ``process.patiently`` while a store is away.
        """

    @property
    def waits_for(self) -> str:
        """Why ``/readyz`` says no; "": it is ready."""

    def status(self) -> dict[str, Any]:
        """Its part of ``/status``: the members of all roles stand in one object."""

    def collector(self, status: dict[str, Any]) -> Collector:
        """Its own metrics, made of the whole ``/status`` and what it looks at now; collected in a thread."""


class Process(Generic[Facts]):
    """See the module. ``start``, then ``run``, and ``close`` whatever came of them. One event loop.

    Args:
        ready: the facts of the ready line, asked for once all roles serve.

    Attributes:
        registry: what was counted; served as metrics.
        observer: takes what all parts count and tell.
        parts: what is ended at the end, the last one first.
        http: ``host:port`` of probes and metrics; "": there are none.
        error: why it ends; None: it does not, or was asked to.
        is_leaving: its end has begun.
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
        self._roles = roles
        self._ready = ready
        self._is_started = False
        self._ended = asyncio.Event()
        self._store: Client | None = None
        self._log = logging.getLogger(f"woodpecker.{base.area}")

    async def start(self) -> Facts:
        """Everything up to the point where all roles serve. While the store is away it waits.

        Raises: Unavailable: an address is in use. What the roles raise.
        """
        if self.base.http is not None:
            server = HttpServer(self.base.http, self._pages(), self._site())
            self.parts.push_async_callback(server.close)
            self.http = server.address
        for role in self._roles:
            await role.start(self)
        self._is_started = True
        return self._ready()

    async def run(self, stop: asyncio.Event) -> None:
        """Serve until ``stop`` is set. Raises: the error that a role has failed with."""
        stopping = self.runtime.spawn(stop.wait(), "wait for a signal")
        stopping.add_done_callback(lambda _: self._ended.set())
        try:
            await self._ended.wait()
        finally:
            stopping.cancel()
        if self.error is not None:
            raise self.error

    async def close(self) -> None:
        """End all parts in order. Bounded: what does not end in time is left, with a line in the log."""
        self.is_leaving = True
        self._log.info("%s ends", self.base.title)
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self.parts.aclose()
        except TimeoutError:
            self._log.error("%s did not end in %.0f s", self.base.title, CLOSE_TIMEOUT_S)

    # --- for roles ---

    async def store(self) -> Client:
        """The client of the store, open; one for all roles. Waits while the store is away.

        Raises: InvalidRequest: a setting, or a store that cannot be.
        """
        if self._store is None:
            self._store = await self.patiently(lambda: self._connect().open())
            self.parts.push_async_callback(self._store.close)
        return self._store

    async def patiently(self, step: Callable[[], Awaitable[T]]) -> T:
        """A step of the start, repeated while the store is away: this process may come back before it does."""
        backoff, said = Backoff(self.runtime), ""
        while True:
            try:
                return await step()
            except (Unavailable, OutcomeUnknown) as error:
                task = asyncio.current_task()
                if task is not None and task.cancelling():  # the step's own end has covered that
                    raise asyncio.CancelledError from error
                if str(error) != said:
                    said = str(error)
                    self._log.warning(
                        "%s waits for its store, and tries again: %s", self.base.title, said
                    )
                await backoff.pause()

    def fail(self, error: WoodpeckerError) -> None:
        """End the process. The first reason is the one that is told."""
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
        """What people see beside the pages for machines; None: nothing."""
        return None

    def _pages(self) -> dict[str, Look]:
        return {
            "/healthz": self._health,
            "/readyz": self._readiness,
            "/status": self._status_page,
            "/metrics": self._metrics_page,
        }

    @property
    def waits_for(self) -> str:
        """What it is not ready for; "": it is. Who restarts processes one by one waits for this before the next."""
        if self.is_leaving:
            return "leaving"
        if self.error is not None:
            return "failed"
        if not self._is_started:
            return "starting"
        return next(filter(None, (role.waits_for for role in self._roles)), "")

    def status(self) -> dict[str, Any]:
        """What ``/status`` shows."""
        found: dict[str, Any] = {"ready": not self.waits_for, "version": __version__}
        for role in self._roles:
            found |= role.status()
        return found

    def _health(self) -> Callable[[], Page]:
        """Whether to leave the process alone: its loop answers, and it has not failed."""
        if self.error is None:
            return lambda: Page(body=b"ok\n")
        text = f"{self.error}\n".encode()
        return lambda: Page(status=503, body=text)

    def _readiness(self) -> Callable[[], Page]:
        why_not = self.waits_for
        if not why_not:
            return lambda: Page(body=b"ready\n")
        return lambda: Page(status=503, body=f"{why_not}\n".encode())

    def _status_page(self) -> Callable[[], Page]:
        status = self.status()

        def make() -> Page:
            text = msgspec.json.format(msgspec.json.encode(status), indent=2) + b"\n"
            return Page(body=text, content_type="application/json")

        return make

    def _metrics_page(self) -> Callable[[], Page]:
        """What observers counted, then the roles themselves."""
        status, own = self.status(), CollectorRegistry()
        for role in self._roles:
            own.register(role.collector(status))
        return lambda: Page(
            body=tidy(generate_latest(self.registry) + generate_latest(own)),
            content_type=METRICS_TYPE,
        )
