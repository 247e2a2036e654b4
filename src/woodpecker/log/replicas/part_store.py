"""The port that stores the parts of a replica's snapshots, and its adapter for a user's log."""

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, Protocol

from woodpecker.errors import NotFound, NotWritten
from woodpecker.log.environment import Environment
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas import snapshot_leftovers
from woodpecker.log.rules.disk_space import Copy, may_copy
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.storage.base import Buffer

Run = Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]]
"""Runs a call of a log's client on the event loop that this client belongs to."""


class NoRoom(NotWritten):
    """A disk cannot take a snapshot. Unlike after other failed writes, trying again does not help."""


class Need(NamedTuple):
    """What a save will store at least: from the present object on, and in all."""

    left_bytes: int
    whole_bytes: int


class PartStore(Protocol):
    """Holds the objects of one replica under relative names. Every method can raise Unavailable."""

    async def put(self, name: str, data: bytes, need: Need) -> None:
        """Store an object. Raises: NotWritten: a disk has too little room. OutcomeUnknown."""

    async def get(self, name: str, start: int, length: int) -> Buffer | None:
        """Return up to ``length`` bytes of an object, or None if it is missing."""

    async def sizes(self) -> Mapping[str, int] | None:
        """List the objects, or return None if the service checks that a base has them all."""

    async def discard(self, names: Sequence[str]) -> None:
        """Delete the objects of a failed save, unless the service does that. Raises: nothing."""


async def run_here[T](work: Coroutine[Any, Any, T]) -> T:
    """The ``Run`` for a log whose client belongs to the replica's own event loop."""
    return await work


async def check_room(env: Environment, manifest: Manifest, need: Need, kind: Copy) -> None:
    """Raise NotWritten if the rest of a snapshot would take a server's own room on a local disk."""
    url = manifest.storages[manifest.storage]
    if (disk := await env.disks.measure(url)) is None:
        return
    # How much it must leave depends on its whole size.
    before = replace(disk, free_bytes=disk.free_bytes + need.whole_bytes - need.left_bytes)
    if not may_copy(before, need.whole_bytes, kind):
        raise NoRoom(
            f"log {manifest.name!r}: a snapshot of {need.whole_bytes:,} bytes would leave too little "
            f"room in {env.disks.name_of(url)}, so it was not saved. The earlier ones stay valid. "
            "Free space there, keep fewer snapshots, or give them a larger disk"
        )


class LogPartStore:
    """The objects of a log whose names begin with ``prefix``. Raises: NotFound: it was deleted.

    Args:
        manifest: the log's, if the caller has just read it.
        confirm: runs the check that follows each write, perhaps in the background.

    Attributes:
        kind: says how much of a local disk its snapshots may take.
    """

    def __init__(
        self,
        env: Environment,
        log: str,
        log_id: str,
        prefix: str,
        run: Run = run_here,
        *,
        manifest: Manifest | None = None,
        confirm: Run = run_here,
        kind: Copy = Copy.SNAPSHOT,
    ) -> None:
        self.kind = kind
        self._env = env
        self._log = log
        self._log_id = log_id
        self._prefix = prefix
        self._run = run
        self._confirm = confirm
        self._objects = LogObjects(env, log, log_id)
        self._manifest = manifest

    async def put(self, name: str, data: Buffer, need: Need) -> None:
        await self._run(self._put(self._prefix + name, data, need))

    async def get(self, name: str, start: int, length: int) -> Buffer | None:
        data: Buffer | None = await self._run(self._get(self._prefix + name, start, length))
        return data

    async def sizes(self) -> Mapping[str, int]:
        found = await self._run(self._objects.list(self._prefix))
        return {obj.name.removeprefix(self._prefix): obj.size for obj in found}

    async def discard(self, names: Sequence[str]) -> None:
        doomed = [self._prefix + name for name in names]
        await self._run(snapshot_leftovers.discard(self._env, self._log, self._log_id, doomed))

    async def _known(self) -> Manifest:
        if self._manifest is None:
            self._manifest = await self._env.catalog.read(self._log, log_id=self._log_id)
        return self._manifest

    async def _put(self, name: str, data: Buffer, need: Need) -> None:
        manifest = await self._known()
        await check_room(self._env, manifest, need, self.kind)
        await self._objects.put_unconfirmed(name, data, manifest)
        await self._confirm(self._objects.confirm(name, manifest))

    async def _get(self, name: str, start: int, length: int) -> Buffer | None:
        storage = self._manifest.storage if self._manifest else 0
        try:
            return await self._objects.read(name, start=start, length=length, storage=storage)
        except NotFound:
            await self._env.catalog.read(self._log, log_id=self._log_id)
            return None
