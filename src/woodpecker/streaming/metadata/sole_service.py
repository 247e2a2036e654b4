"""Refuses a standalone service while another service is running on its store [C134].

Each standalone service locks a file, so a newcomer on the same machine knows at once whether it
runs. Any other newcomer waits for its next heartbeat. The fences of the logs keep the data safe
either way, so a wrong verdict costs only availability.
"""

import logging
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from woodpecker.base.host.life_lock import LifeLock
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict
from woodpecker.streaming.codec.records import COORDINATOR, NODES, Key
from woodpecker.streaming.core.cluster import election
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.metadata.node_session import forget_node, forget_workers
from woodpecker.streaming.metadata.store import Seen, StreamRecords
from woodpecker.streaming.ports import LOCAL_SCHEME
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

NAME = "standalone"  # of its node, and also the address of one that has no port or socket
LOOK_MS = 250.0
LEASE_SLACK_MS = 2_000.0  # etcd ends a lease a little later than it is due

Check = Callable[[NodeRecord | None], None]

_log = logging.getLogger("woodpecker.streaming")


class SoleService:
    """One process's claim to be the only standalone service of a store.

    Args:
        incarnation, address: those of the process's node.
    """

    def __init__(
        self,
        records: StreamRecords,
        runtime: Runtime,
        settings: StreamSettings,
        *,
        incarnation: str,
        address: str,
    ) -> None:
        self._records = records
        self._runtime = runtime
        self._incarnation = incarnation
        self._address = address
        self._ttl_ms = settings.session_ttl_ms
        # Heartbeats come up to a quarter late. Where they are rare, a whole session is too long.
        self._patience_ms = min(self._ttl_ms, max(1.5 * settings.beat_ms, 3_000.0))
        self._lock = self._lock_of(incarnation)

    async def claim(self, register: Callable[[Check], Awaitable[object]]) -> None:
        """Make sure that no other service runs, and then have the node register.

        Raises: Conflict: another service is running. Unavailable, OutcomeUnknown: try again.
        """
        before = await self._stopped_node()
        await self._free_coordinator(before)

        def check(found: NodeRecord | None) -> None:
            # Of two services that start together, only one finds the record as it was.
            if found is not None and found.is_up and found != before:
                raise self._in_use(found.address)

        if self._lock is not None:
            self._lock.hold()
        await register(check)
        if before is not None and (left := self._lock_of(before.incarnation)):
            left.remove()

    def release(self) -> None:
        """Remove this process's lock, after its node has stopped."""
        if self._lock is not None:
            self._lock.remove()

    async def _stopped_node(self) -> NodeRecord | None:
        """Return the record of the previous service, if any. Raises: Conflict: it still runs."""
        key = NODES.key(NAME)
        seen = await self._records.load(key)
        record = seen.record
        if record is None or record.incarnation == self._incarnation:
            return None
        if not record.is_up:
            return record
        lock = self._lock_of(record.incarnation)
        is_running = None if lock is None else lock.is_held()
        if is_running is None:
            patience_ms = max(self._patience_ms, record.ttl_ms / 2)
            is_running = await self._has_heartbeat(key, seen, lambda node: node.is_up, patience_ms)
        if is_running:
            raise self._in_use(record.address)
        return record

    async def _free_coordinator(self, stopped: NodeRecord | None) -> None:
        """End the term of a crashed coordinator, so that nobody waits for it a second time."""
        seen = await self._records.load(COORDINATOR)
        record = seen.record
        if record is None or record.holder == election.NOBODY:
            return
        if stopped is None or not stopped.is_up or record.address != stopped.address:
            # A service with a port can work with other coordinators, and probes them itself.
            if not is_embedded(self._address):
                return
            patience_ms = max(self._patience_ms, DEFAULTS.session_ttl_ms, record.ttl_ms / 2)
            if await self._has_heartbeat(
                COORDINATOR, seen, lambda coordinator: bool(coordinator.holder), patience_ms
            ):
                raise self._in_use(record.address)
        elif (await self._records.load(NODES.key(NAME))).record != stopped:
            # Another newcomer was faster, and this may be its coordinator.
            return
        with suppress(Conflict):
            await self._records.put(COORDINATOR, election.abdicated(record), expect=seen.version)

    async def _has_heartbeat[R](
        self, key: Key[R], seen: Seen[R], is_up: Callable[[R], bool], patience_ms: float
    ) -> bool:
        """Watch a record until its holder rewrites it or renews its lease, or the time is up."""
        url = self._records.store.url
        _log.info(
            "waiting up to %.0f s to see if another service runs on %s", patience_ms / 1000, url
        )
        began_ms = self._runtime.monotonic_ms()
        while True:
            await self._runtime.sleep_ms(LOOK_MS)
            waited_ms = self._runtime.monotonic_ms() - began_ms
            now = await self._records.load(key)
            if now.version != seen.version:
                return now.record is not None and is_up(now.record)
            if waited_ms >= patience_ms and not await self._records.announced(key.path):
                return False
            if waited_ms >= max(patience_ms, self._ttl_ms) + LEASE_SLACK_MS:
                return True

    def _lock_of(self, incarnation: str) -> LifeLock | None:
        url = self._records.store.url
        scheme, _, path = url.partition("://")
        if scheme == "sqlite":
            # Containers that share the directory share the lock. In a copy it is unlocked.
            return LifeLock(Path(path).with_name(f".service-{_digest(incarnation)}.lock"))
        if scheme != "memory":
            with suppress(FileNotFoundError):
                name = f"woodpecker-{_digest(url + incarnation)}.lock"
                return LifeLock(Path(tempfile.gettempdir(), name))
        return None

    def _in_use(self, address: str) -> Conflict:
        url = self._records.store.url
        if is_embedded(address) and not is_embedded(self._address):
            return Conflict(
                f"a Standalone service is already running on {url}: stop its program first, and "
                "then connect that program to this server"
            )
        if is_embedded(address):
            return Conflict(
                f"a Standalone service is already running on {url}, and this process cannot share "
                "it. That needs a directory or bucket, the same machine, user and /tmp, and a release after 0.7.0. Stop "
                "it first, or run one `woodpecker up` and connect all programs to it"
            )
        return Conflict(
            f"a server is already running on {url}: connect to it at {address}, or stop it first. "
            "To run several members on one store, start each with --advertise"
        )


def is_embedded(address: str) -> bool:
    """Return whether this is the address of a ``Standalone``, and not of a server."""
    return address == NAME or address.startswith(LOCAL_SCHEME)


async def forget_if_stopped(records: StreamRecords) -> None:
    """Remove a stopped standalone service, which a cluster would report as a missing member.

    Raises: Unavailable, OutcomeUnknown.
    """
    seen = await records.load(NODES.key(NAME))
    record = seen.record
    if record is None or seen.version is None or record.is_up or record.is_forgotten:
        return
    # A conflict means that it has started again, or that another member was faster.
    with suppress(Conflict):
        await forget_node(records, record, seen.version)
        await forget_workers(records, NAME, above=1)


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:32]
