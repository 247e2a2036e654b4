"""The typed view of the metadata store: manifests, and how they change.

Every change is ``core.transitions.apply`` written by compare-and-swap (``cas.py``).

[L6] After a lost reply, the command's effect in the state read back decides: my epoch and token, the segment
closed at my E. A version that moved decides nothing, for a trim may have come between.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    Corrupt,
    Fenced,
    InvalidRequest,
    LogEnded,
    NotFound,
    WoodpeckerError,
)
from woodpecker.log.formats import keys, records
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.cas import CHANGE_TIMEOUT_MS, Swap, Write
from woodpecker.log.rules.commands import Command, Refusal, RefusalReason
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import is_hidden
from woodpecker.log.rules.staleness import ManifestCounters
from woodpecker.log.rules.transitions import apply, took_effect

MakeCommand = Callable[[Manifest | None], Command]

# Writer, readers and background jobs of a log mostly read a manifest that has not changed.
_decoded = lru_cache(maxsize=32)(records.decode_manifest)


@dataclass(frozen=True, slots=True, kw_only=True)
class Versioned:
    """A manifest (None: the name was never used) and the version it was read at."""

    manifest: Manifest | None
    version: str | None


class Guard(Protocol):
    """Refuses manifests that are older than their data. ``log/integrity/staleness.py`` documents it."""

    def progress(self, name: str) -> ManifestCounters | None: ...
    def remember(self, manifest: Manifest) -> None: ...
    async def after_load(
        self, name: str, before: ManifestCounters | None, manifest: Manifest | None
    ) -> None: ...
    async def before_change(
        self, found: Manifest | None, command: Command, after: Manifest
    ) -> None: ...
    async def after_change(self, found: Manifest | None, after: Manifest) -> None: ...


class Catalog:
    """Manifests by log name. Any number of tasks; each operation stands for itself."""

    def __init__(self, store: MetadataStore, runtime: Runtime, *, read_only: bool = False) -> None:
        self.store = store
        self.guard: Guard | None = None
        self._runtime = runtime
        self._read_only = read_only

    async def load(self, name: str) -> Versioned:
        """Linearizable read; a tombstone is returned as it is.

        Raises: Unavailable; Corrupt or InvalidRequest (newer format): the record cannot be read.
        """
        if self.guard is None:
            return await self.load_unchecked(name)
        before = self.guard.progress(name)
        seen = await self.load_unchecked(name)
        await self.guard.after_load(name, before, seen.manifest)
        return seen

    async def load_unchecked(self, name: str) -> Versioned:
        """Do the same as ``load``, but also return a manifest that is known to be stale."""
        record = await self.store.get(keys.manifest(name))
        if record is None:
            return Versioned(manifest=None, version=None)
        manifest = _decoded(record.value, where=f"{self.store.url}#{record.key}")
        return Versioned(manifest=manifest, version=record.version)

    async def read(self, name: str, *, log_id: str | None = None) -> Manifest:
        """The manifest of a living log; with ``log_id``, of that incarnation of the name.

        Raises: NotFound: no such log (any more); and as in ``load``.
        """
        return (await self.look(name, log_id=log_id))[0]

    async def look(self, name: str, *, log_id: str | None = None) -> tuple[Manifest, str | None]:
        """As ``read``, together with the version to wait on. Raises: as ``read``."""
        seen = await self.load(name)
        manifest = seen.manifest
        if manifest is None or manifest.is_tombstone or manifest.deleting:
            raise NotFound(
                f"log {name!r} does not exist in {self.store.url}; `woodpecker log list` lists the existing ones"
            )
        if log_id is not None and manifest.log_id != log_id:
            raise NotFound(f"log {name!r} was deleted and created again: open it again")
        return manifest, seen.version

    async def names(
        self, prefix: str = "", *, dead: bool = False, damaged: bool = False, hidden: bool = True
    ) -> list[str]:
        """Names of living logs beginning with ``prefix``, sorted; with ``dead`` tombstones instead.

        With ``damaged``, a log whose manifest is damaged is listed instead of raising Corrupt.
        Without ``hidden``, the logs with channels' snapshots are left out.
        """
        found: list[str] = []
        start_after = ""
        while True:
            page = await self.store.list(keys.LOGS + prefix, start_after=start_after)
            for record in page:
                try:
                    manifest = records.decode_manifest(record.value, where=record.key)
                except Corrupt:
                    if not damaged:
                        raise
                    found.append(record.key.removeprefix(keys.LOGS))
                    continue
                if (manifest.is_tombstone or manifest.deleting) is dead and (
                    hidden or not is_hidden(manifest)
                ):
                    found.append(manifest.name)
            if not page:
                return found
            start_after = page[-1].key

    async def change(
        self,
        name: str,
        command: Command | MakeCommand,
        *,
        timeout_ms: int = CHANGE_TIMEOUT_MS,
        seen: Versioned | None = None,
    ) -> Manifest:
        """Carry ``command`` out on the log's manifest; return the state that shows its effect.

        A callable makes the command from the state first read, once: it must not be made anew later.
        ``seen`` replaces that first read.
        Raises:
            NotFound, AlreadyExists, Conflict, Fenced, LogEnded, Corrupt: the command was refused.
            Unavailable: not applied. OutcomeUnknown: sent, and no word about it in time.
        Cancellation: the command may still take effect.
        """
        if self._read_only:
            raise InvalidRequest("this client was opened read_only=True: nothing can be changed")
        is_sent = is_guarded = False
        planned: tuple[Manifest | None, Command, Manifest] | None = None

        async def read() -> tuple[Manifest | None, str | None]:
            now = await self.load(name)
            return now.manifest, now.version

        def decide(found: Manifest | None) -> Write[Manifest | None] | None:
            nonlocal command, is_sent, planned
            if callable(command):
                command = command(found)
            if is_sent and took_effect(found, command):
                return None
            after = apply(found, command)
            if isinstance(after, Refusal):
                raise _error(name, after)
            if after == found:
                return None
            is_sent = True
            after = replace(after, nonce=self._runtime.token())
            planned = found, command, after
            return Write(after, records.encode_manifest(after))

        async def before_write(_version: str | None) -> None:
            nonlocal is_guarded
            if self.guard is not None and planned is not None and not is_guarded:
                await self.guard.before_change(*planned)
                is_guarded = True

        manifest, _ = await Swap(
            store=self.store,
            runtime=self._runtime,
            key=keys.manifest(name),
            read=read,
            decide=decide,
            what=f"log {name!r}",
            timeout_ms=timeout_ms,
            seen=None if seen is None else (seen.manifest, seen.version),
            before_write=before_write,
        ).run()
        assert manifest is not None
        if self.guard is not None:
            self.guard.remember(manifest)
            if planned is not None:
                await self.guard.after_change(planned[0], manifest)
        return manifest


def _error(name: str, refusal: Refusal) -> WoodpeckerError:
    """The public error for a refused command."""
    text = f"log {name!r}: {refusal.detail}"
    match refusal.why:
        case RefusalReason.NOT_FOUND:
            return NotFound(text)
        case RefusalReason.EXISTS:
            return AlreadyExists(text + "; pass exist_ok=True to open it instead")
        case RefusalReason.FENCED:
            return Fenced(text, outcome="unknown")
        case RefusalReason.ENDED:
            return LogEnded(text + "; nothing can be appended to it any more")
        case RefusalReason.CLAIM | RefusalReason.STALE:
            return Conflict(text)
        case RefusalReason.BROKEN:
            return Corrupt(text, where=name)
