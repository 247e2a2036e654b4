"""The console's access to a store and to the streaming service that runs on it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from typing import Any

from prometheus_client import CollectorRegistry

from woodpecker.app.streaming import access_of
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.security.credentials import Access
from woodpecker.log.client import Client
from woodpecker.server.console.decoding import Decoding
from woodpecker.server.console.history import Recorder
from woodpecker.server.console.letter_index import LetterIndex
from woodpecker.server.console.login import AccessPolicy, Authenticator
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.requests import ClusterState, DescribeCluster, Request
from woodpecker.tables.schemas.registry import SchemaRegistry

CLUSTER_MS = 1_000.0
RULES_MS = 2_000.0
IDLE_MS = 30_000.0  # Disconnect from the service after this long without a request.
READ_ONLY = (
    "this console is read-only: start the service with --console write, or use the command line"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """Tells the console what to show and how to reach it.

    Attributes:
        store: returns the open store.
        connect: returns an unopened client of the service, or raises Unavailable if there is none.
        has_service: False if the console shows a store without a service.
        registry: this process's metrics, or None.
        gate: returns the access policy. It is called for every check.
        locations: the settings ``store``, ``metadata`` and ``buffer``, for commands on the same store.
        access: the credentials for reaching the store's nodes.
        may_change: whether the console may make changes.
        hosts: the host names under which the console may be opened, besides localhost.
        is_remote: whether other machines can reach it, in which case it insists on a login.
        schema_registry: the registry with which messages are decoded. No request can name another.
        scheduler: returns the one in which requests take turns, or None if there is none yet.
    """

    store: Callable[[], Awaitable[Client]]
    connect: Callable[[], Awaitable[StreamingClient]]
    has_service: bool
    registry: CollectorRegistry | None
    gate: Callable[[], AccessPolicy]
    locations: Mapping[str, str | None]
    access: Access
    may_change: bool = False
    hosts: frozenset[str] = frozenset()
    is_remote: bool = False
    schema_registry: SchemaRegistry | None = None
    scheduler: Callable[[], Scheduler | None] = lambda: None


class Backend:
    """Gives the console's handlers the store and a shared client of the service.

    The client connects on demand and disconnects after ``IDLE_MS`` without use. Use this class on
    one event loop.

    Attributes:
        decoding: decodes messages with the schema registry.
        examining: a lock that is held while the store is being tested.
        history: the recent samples for the graphs.
        letters: knows which channels hold dead letters.
        reception: authenticates visitors and checks their permissions.
    """

    def __init__(self, view: View, runtime: Runtime) -> None:
        self.view = view
        self.runtime = runtime
        self.examining = asyncio.Lock()
        self.history = Recorder()
        self.letters = LetterIndex()
        self.reception = Authenticator(view.gate, runtime, is_remote=view.is_remote)
        self.decoding = Decoding(view.schema_registry, runtime, self.reception)
        self._shared: dict[str, tuple[float, asyncio.Task[Any]]] = {}
        self._client: StreamingClient | None = None
        self._opening = asyncio.Lock()
        self._users = 0
        self._scope = Scope(runtime)
        self._leaving: asyncio.Task[None] | None = None

    async def store(self) -> Client:
        """Return the open store."""
        return await self.view.store()

    @asynccontextmanager
    async def service(self) -> AsyncIterator[StreamingClient]:
        """Provide an open client of the service. Raises: Unavailable: there is no service."""
        self._users += 1
        try:
            async with self._opening:
                if self._client is None:
                    client = await self.view.connect()
                    self._client = await client.open()
            yield self._client
        finally:
            self._users -= 1
            if not self._users and self._client is not None:
                self._leave_later()

    async def ask[Reply](
        self, request: Request[Reply], what: str, *, changes: bool = False
    ) -> Reply:
        """Send a request to the coordinator. Raises: as ``calls.ask_coordinator``."""
        async with self.service() as client:
            return await ask_coordinator(client.environment, request, what, changes=changes)

    async def shared[Found](
        self, name: str, for_ms: float, work: Callable[[], Coroutine[Any, Any, Found]]
    ) -> Found:
        """Return the result of ``work``, cached for ``for_ms`` and shared by concurrent callers."""
        until_ms, task = self._shared.get(name, (0.0, None))
        now_ms = self.runtime.monotonic_ms()
        if task is None or now_ms >= until_ms or _has_failed(task):
            # Each visitor has results of their own, which must not outlive them for long.
            known = self._shared.items()
            self._shared = {k: v for k, v in known if now_ms < v[0] or not v[1].done()}
            task = self._scope.task(work(), f"look at {name}")
            self._shared[name] = now_ms + for_ms, task
        found: Found = await share_of(task)
        return found

    async def cluster(self) -> ClusterState:
        """Return the coordinator's view of the service, which may be up to a second old."""
        request = DescribeCluster()
        return await self.shared(
            "the service", CLUSTER_MS, lambda: self.ask(request, "describe the service")
        )

    async def rules(self) -> Rules:
        """Return the users, ACLs and quotas, which may be up to two seconds old."""
        return await self.shared("users", RULES_MS, access_of(await self.store()).load)

    async def close(self) -> None:
        """Close the client of the service."""
        await self._scope.clear()
        client, self._client = self._client, None
        if client is not None:
            await client.close()

    def _leave_later(self) -> None:
        if self._leaving is not None:
            self._leaving.cancel()
        self._leaving = self._scope.background(self._leave(), "disconnect the idle console")

    async def _leave(self) -> None:
        await self.runtime.sleep_ms(IDLE_MS)
        if not self._users:
            client, self._client = self._client, None
            if client is not None:
                await client.close()


def _has_failed(task: asyncio.Task[Any]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)
