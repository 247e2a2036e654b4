"""Keeps a client from acting on a manifest that is older than the log's data.

[L38] A client searches for evidence [L37] before it takes a log over, sweeps, verifies or deletes it,
before it calls a name free or missing data damaged, and whenever a manifest has gone back. To read,
seal, trim or alter a log, or to open a segment without closing one, a recent search is enough.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.formats import notes
from woodpecker.log.integrity.evidence import Search
from woodpecker.log.integrity.notes import name_notes, read_note, write_note
from woodpecker.log.integrity.option_notes import (
    BUCKET_S,
    PendingNotes,
    adopt_number,
    check_options,
)
from woodpecker.log.rules import commands, staleness
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.staleness import ManifestCounters, Stage, StaleMetadata
from woodpecker.log.stores import Stores

RECENT_MS = staleness.RESTORE_MS
# A log that has been forgotten only costs another search.
REMEMBERED_LOGS = 32_768


@dataclass(slots=True, kw_only=True)
class _Known:
    """What this client remembers of one name. ``token`` is that of its last takeover."""

    progress: ManifestCounters | None = None
    checked_ms: float | None = None
    is_conclusive: bool = True
    is_suspect: bool = False
    lacks_note: bool = False
    token: str = ""


class StalenessGuard:
    """Checks the manifests of one client. Every check raises StaleMetadata or a store's error.

    Attributes:
        defers: whether a check keeps its error in ``deferred`` instead, so that what the old
            metadata knows can be read first. Only a read-only client may set it.
    """

    def __init__(self, env: Stores, pending: PendingNotes) -> None:
        self.defers = False
        self.deferred: StaleMetadata | None = None
        self._env = env
        self._pending = pending
        self._known: OrderedDict[str, _Known] = OrderedDict()

    async def check(self, name: str) -> None:
        """Check the log with this name or, if there is none, that none has been forgotten."""
        manifest = (await self._env.catalog.load_unchecked(name)).manifest
        await self._check_record(name, manifest, needs_bucket=False)

    async def check_log(
        self, manifest: Manifest, *, is_thorough: bool = False, asks_journals: bool = False
    ) -> Search:
        """Check one log, and require an answer from its buckets."""
        search = await self.search(manifest, is_thorough=is_thorough)
        if asks_journals and not search.has_journals:
            await search.in_buffers(is_thorough=is_thorough, asks_journals=True)
        await self._conclude(manifest, search)
        return search

    async def search(self, manifest: Manifest, *, is_thorough: bool = False) -> Search:
        """Gather the evidence about a log, without judging it."""
        search = Search(self._env, manifest)
        await search.in_buckets(is_thorough=is_thorough)
        await search.in_buffers(is_thorough=is_thorough)
        if is_thorough:
            await search.for_deleted_data()
        return search

    async def check_in_use(self, manifest: Manifest) -> None:
        """Check a log without making the modes ``file`` and ``quorum`` depend on the bucket."""
        search = Search(self._env, manifest)
        kind = search.locations[0][0]
        was_checked = self._of(manifest.name).checked_ms is not None
        # Nodes remember what they have sealed, but a buffer directory does not.
        if kind is Kind.QUORUM or (kind is Kind.FILE and was_checked):
            with suppress(TimeoutError, WoodpeckerError):
                async with asyncio.timeout(BUCKET_S):
                    await search.in_buckets()
        else:
            await search.in_buckets()
        await search.in_buffers()
        await self._conclude(manifest, search)
        if search.may_have_switched and not search.is_conclusive and not self.defers:
            self._of(manifest.name).checked_ms = None
            raise _unanswered(manifest.name)

    async def check_unless_recent(self, manifest: Manifest, *, to_read: bool = False) -> None:
        """Check a log, unless that was just done or this client is writing its open segment.

        The latter is not enough ``to_read``, because an idle writer may not know of its successor.
        """
        known, last = self._of(manifest.name), manifest.open_segment
        if known.checked_ms is not None:
            is_writing = not to_read and last is not None and last.token == known.token
            if is_writing or self._env.runtime.monotonic_ms() - known.checked_ms < RECENT_MS:
                return
        await self.check_in_use(manifest)

    async def check_name(
        self, name: str, manifest: Manifest | None, *, needs_bucket: bool = True
    ) -> bool:
        """Check that no log with this name has data, except those that ``manifest`` accounts for.

        Returns: whether the bucket has answered.
        """
        named = None
        async with self._despite_outage(needs_bucket=needs_bucket):
            named = await name_notes(self._env, notes.name_prefix(name))
        for log_id, key in (named or {}).items():
            if log_id not in staleness.known_ids(manifest):
                search = await self.check_noted(key)
                if search and search.has_journals and not (search.is_conclusive or search.found):
                    raise _unanswered(name)
        return named is not None

    async def check_noted(self, key: str) -> Search | None:
        """Check that the metadata knows the log in a name's note, if that log has any data."""
        if (noted := await read_note(self._env, key)) is None:
            return None
        search = await self.search(noted)
        is_imported = any(evidence.stage is Stage.IMPORTED for evidence in search.found)
        if is_imported or not staleness.is_reservation(noted):
            await self._judge(noted, search)
            return search
        return None

    # --- called by the catalog ---

    def progress(self, name: str) -> ManifestCounters | None:
        """Return what a read of the manifest that starts now must show at least."""
        return self._of(name).progress

    async def after_load(
        self, name: str, before: ManifestCounters | None, manifest: Manifest | None
    ) -> None:
        """Check a manifest that has gone back, and from then on every one until a check succeeds."""
        known = self._of(name)
        if manifest is not None and manifest.awaits_journals:
            self._refuse(name, staleness.closed_error(name))
        if known.is_suspect or (before is not None and staleness.has_gone_back(before, manifest)):
            known.is_suspect, known.checked_ms = True, None
            await self._check_record(name, manifest)
            known.is_suspect, known.progress = False, None
        if manifest is not None:
            self.remember(manifest)

    def remember(self, manifest: Manifest) -> None:
        """Record a manifest that was read or written."""
        known = self._of(manifest.name)
        if known.progress is None or not staleness.has_gone_back(known.progress, manifest):
            known.progress = staleness.progress_of(manifest)

    async def before_change(
        self, found: Manifest | None, command: commands.Command, after: Manifest
    ) -> None:
        """Make the check [L38] and write the note [L39] that must precede a command's CAS."""
        name, known = after.name, self._of(after.name)
        if found is None or found.log_id != after.log_id:
            needs_bucket = not isinstance(command, commands.CreateLog)
            known.lacks_note = True
            if await self.check_name(name, found, needs_bucket=needs_bucket):
                async with self._despite_outage(needs_bucket=needs_bucket):
                    await write_note(self._env, notes.name_prefix(name) + after.log_id, after)
                    known.lacks_note = False
            known.checked_ms = self._env.runtime.monotonic_ms()
            return
        match command:
            case commands.OpenWriter():
                # A takeover checks first, so that it reports an unreachable bucket at once.
                known.token = command.token
            case commands.OpenSegment() if not known.is_conclusive:
                # The writer has now reached enough nodes.
                await self.check_in_use(found)
            case commands.OpenSegment() | commands.SetTrimPending() | commands.TrimLog():
                await self.check_unless_recent(found)
            case commands.AlterLog():
                await self._before_alter(found, after)

    async def after_change(self, found: Manifest | None, after: Manifest) -> None:
        """Write the notes that follow a command's CAS [C580]."""
        if found is None or found.log_id != after.log_id:
            if self._of(after.name).lacks_note:
                self._pending.add(after)
        elif _changes_options(found, after):
            await self._pending.write(after)

    # --- internals ---

    @asynccontextmanager
    async def _despite_outage(self, *, needs_bucket: bool) -> AsyncIterator[None]:
        """Leave the block if the bucket fails or hangs, unless the metadata is in it too."""
        if needs_bucket or is_billed(self._env.catalog.store.url):
            yield
            return
        with suppress(TimeoutError, WoodpeckerError):
            async with asyncio.timeout(BUCKET_S):
                yield

    async def _before_alter(self, found: Manifest, after: Manifest) -> None:
        if notes.moved(after) == notes.moved(found):
            await self.check_unless_recent(found)
        else:
            # There is no check, because a log must be able to leave a storage that has failed.
            await write_note(self._env, notes.moved(after), after)
        if self._env.has_rights and _changes_options(found, after):
            async with self._despite_outage(needs_bucket=False):
                await adopt_number(self._env, found)

    async def _check_record(
        self, name: str, manifest: Manifest | None, *, needs_bucket: bool = True
    ) -> None:
        if manifest is None or manifest.deleting:
            await self.check_name(name, manifest, needs_bucket=needs_bucket)
        if manifest is not None and not manifest.is_tombstone:
            await self.check_log(manifest)

    async def _conclude(self, manifest: Manifest, search: Search) -> None:
        if manifest.awaits_journals:
            self._refuse(manifest.name, staleness.closed_error(manifest.name))
        if staleness.first_unknown(manifest, manifest.log_id, search.found) is not None:
            await self._judge(manifest, search)
        try:
            await check_options(self._env, manifest, search.notes)
        except StaleMetadata as error:
            self._refuse(manifest.name, error)
        known = self._of(manifest.name)
        known.checked_ms = self._env.runtime.monotonic_ms()
        known.is_conclusive = search.is_conclusive

    async def _judge(self, searched: Manifest, search: Search) -> None:
        """Compare the evidence with a manifest that is read after it was found [L37]."""
        name, catalog = searched.name, self._env.catalog
        now = (await catalog.load_unchecked(name)).manifest
        evidence = staleness.first_unknown(now, searched.log_id, search.found)
        if evidence is None:
            return
        error = staleness.stale_error(
            f"log {name!r}: {evidence}, but {catalog.store.url} does not know that",
            where=evidence.where,
        )
        self._refuse(name, error)

    def _refuse(self, name: str, error: StaleMetadata) -> None:
        if not self.defers:
            known = self._of(name)
            known.is_suspect, known.checked_ms = True, None
            raise error
        self.deferred = error

    def _of(self, name: str) -> _Known:
        known = self._known.get(name)
        if known is None:
            known = self._known[name] = _Known()
            if len(self._known) > REMEMBERED_LOGS:
                self._known.popitem(last=False)
        self._known.move_to_end(name)
        return known


def _changes_options(found: Manifest, after: Manifest) -> bool:
    return (found.options, found.storage) != (after.options, after.storage)


def _unanswered(name: str) -> Unavailable:
    return Unavailable(
        f"the bucket shows that log {name!r} may have entries in journals, which the metadata does not "
        "know, and too few journals respond. Start them, or run `woodpecker repair`"
    )
