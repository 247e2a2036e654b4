"""Lets the ``Standalone`` objects of one store and machine share its service.

``core/cluster/hosting.py`` decides who is the host. Each guest keeps a connection to the host open,
and tries for the lock as soon as that ends.
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from woodpecker.base.host import rendezvous
from woodpecker.base.host.rendezvous import Rendezvous
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Conflict, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats.keys import METADATA_MARKER
from woodpecker.log.storage.url import parse_store_url
from woodpecker.streaming.core.cluster import hosting
from woodpecker.streaming.core.cluster.hosting import Step, Terms
from woodpecker.streaming.ports import LOCAL_SCHEME, Dialer, Endpoint
from woodpecker.streaming.transport.direct import Direct
from woodpecker.streaming.transport.local_client import LocalDialer, begin
from woodpecker.streaming.transport.local_server import PURPOSE_BYTES, WATCH

LOOK_MS = 20.0
ENTER_MS = 60_000.0  # how long a newcomer waits for a host that does not answer
RETRY_LIMIT_MS = 2_000.0

Host = Callable[[Terms, Terms | None], Awaitable[None]]
"""Starts the service with the first terms. The second are those of the host that it succeeds."""

_log = logging.getLogger("woodpecker.streaming")


def socket_of(env: Environment) -> Path | None:
    """Return where the processes of a store meet, or None if it is in memory or simulated."""
    url = env.catalog.store.url
    scheme, _, path = url.partition("://")
    is_real = isinstance(env.runtime, SystemRuntime) and scheme != "memory"
    if not (is_real and rendezvous.is_supported()):
        return None
    if scheme not in ("sqlite", "file"):
        named = f"{url} {env.server_of_bucket()}"
        return rendezvous.socket_for(named.replace("://localhost:", "://127.0.0.1:"))
    # Every path to a file gives the same numbers, and a copy gives others.
    found = Path(path if scheme == "sqlite" else parse_store_url(url).path).stat()
    return rendezvous.socket_for(f"{found.st_dev} {found.st_ino}")


class Party:
    """One ``Standalone`` among those of its store. Call ``enter``, ``stop`` and then ``leave``.

    Attributes:
        is_host: whether this one holds the lock.
        terms: those of the host, as last seen.
    Raises: OSError: the rendezvous cannot be used.
    """

    def __init__(self, env: Environment, path: Path, own: Terms, host: Host) -> None:
        self.address = f"{LOCAL_SCHEME}{path}"
        self.is_host = False
        self.terms = own
        self._env = env
        self._own = own
        self._host = host
        self._rendezvous = Rendezvous(path)
        self._scope = Scope(env.runtime)
        self._watch: tuple[socket.socket, Direct] | None = None
        self._is_greeted = False
        self._failure = ""
        try:
            self._rendezvous.enter()
        except OSError:
            self._rendezvous.leave()
            raise

    @property
    def host_pid(self) -> int | None:
        """The id of the process that serves, or None between two hosts."""
        return self.terms.pid if self.is_host or self._is_greeted else None

    @property
    def obstacle(self) -> str:
        """What to tell a client whose time is up."""
        if self.is_host or self._failure:
            return self._failure
        return (
            f"process {(self._note() or self.terms).pid} runs the service of this store: check "
            "whether it is stopped or blocks its event loop"
        )

    async def enter(self) -> None:
        """Become the host or a guest.

        Raises: what starting the service raises. InvalidRequest: the options differ from the
            host's, or this client may not write. Unavailable: the host does not answer.
        """
        until_ms = self._env.runtime.monotonic_ms() + ENTER_MS
        try:
            await self._find_role(until_ms)
        except OSError as error:
            raise Unavailable(
                f"the service of {self._env.url} cannot be shared: {error}"
            ) from error
        if self.is_host:
            return
        if problem := hosting.disagreement(self._own, self.terms):
            raise InvalidRequest(
                f"this Standalone has {problem} on {self._env.url}: give all of them the same "
                "options. To change one, stop all of them first"
            )
        await self._require_write_access()
        self._scope.loop(self._follow, "follow the host of the service")

    def listen(self) -> socket.socket:
        """As the host, open the socket. Raises: OSError."""
        return self._rendezvous.listen()

    def announce(self, terms: Terms) -> None:
        """As the host, tell the others its terms. Raises: OSError."""
        self.terms = terms
        self._rendezvous.write_note(msgspec.json.encode(terms))

    async def stop(self) -> None:
        """Give up following the host, and any takeover that has begun."""
        await self._scope.close()
        self._end_watch()

    def leave(self) -> None:
        """Release the lock, once the service has stopped."""
        self._rendezvous.leave()

    async def _follow(self) -> None:
        backoff = Backoff(self._env.runtime, limit_ms=RETRY_LIMIT_MS)
        while not self.is_host:
            if self._watch is not None:
                await self._watch[1].lost.wait()
            try:
                await self._find_role(None)
                self._failure = ""
            except (WoodpeckerError, OSError) as error:
                failure = f"this process cannot take the service over: {error}"
                if failure != self._failure:
                    _log.warning("%s; it keeps trying", failure)
                self._failure = failure
                await backoff.pause()

    async def _find_role(self, until_ms: float | None) -> None:
        runtime = self._env.runtime
        while True:
            self._end_watch()
            has_lock = self._rendezvous.try_to_host()
            self._is_greeted = not has_lock and await self._greet(until_ms)
            match hosting.next_step(
                has_lock=has_lock,
                is_greeted=self._is_greeted,
                is_late=runtime.monotonic_ms() >= (until_ms or 0),
                has_entered=until_ms is None,
            ):
                case Step.HOST:
                    return await self._take_over()
                case Step.JOIN:
                    self.terms = self._note() or self.terms
                    return None
                case Step.GIVE_UP:
                    raise Unavailable(
                        f"{self._env.url}: no answer within {ENTER_MS / 1000:g} s: {self.obstacle}"
                    )
            await runtime.sleep_ms(LOOK_MS)

    async def _take_over(self) -> None:
        self.is_host = True
        before = self._note()
        try:
            self.announce(hosting.inherited(self._own, before))
            await self._host(self.terms, before)
        except BaseException:
            self.is_host = False
            # Options that could not be applied must not pass on to the next host.
            with suppress(OSError):
                self._rendezvous.write_note(b"" if before is None else msgspec.json.encode(before))
            self._rendezvous.stop_hosting()
            raise

    async def _greet(self, until_ms: float | None) -> bool:
        """Open the connection that watches the host, and wait until that serves."""
        try:
            sock = rendezvous.connect(self._rendezvous.path)
        except FileNotFoundError, ConnectionError, BlockingIOError:
            return False
        self._watch = sock, (direct := Direct())
        left_s = None if until_ms is None else (until_ms - self._env.runtime.monotonic_ms()) / 1000
        with suppress(ConnectionError, TimeoutError):
            async with asyncio.timeout(left_s):
                return await begin(direct, sock, WATCH) and bool(await direct.read(PURPOSE_BYTES))
        return False

    def _end_watch(self) -> None:
        watch, self._watch, self._is_greeted = self._watch, None, False
        if watch is not None:
            watch[1].abort()
            watch[0].close()

    def _note(self) -> Terms | None:
        try:
            return msgspec.json.decode(self._rendezvous.read_note(), type=Terms)
        except msgspec.DecodeError:
            return None

    async def _require_write_access(self) -> None:
        """Refuse a guest that could write only through the host, and could never succeed it.

        Creating a record that exists changes nothing, but the store checks the permission first.
        """
        store = self._env.catalog.store
        if (marker := await store.get(METADATA_MARKER)) is not None:
            with suppress(Conflict):
                await store.put(METADATA_MARKER, marker.value, expect=None)


class PartyDialer:
    """Reaches the service in memory while this process is its host, and else through the socket."""

    def __init__(self, party: Party, near: Dialer, far: LocalDialer) -> None:
        self._party = party
        self._near = near
        self._far = far

    @property
    def obstacle(self) -> str:
        """See ``DependentDialer``."""
        return self._party.obstacle

    def endpoint(self, address: str) -> Endpoint:
        return (self._near if self._party.is_host else self._far).endpoint(self._party.address)

    async def close(self) -> None:
        await self._near.close()
        await self._far.close()
