"""Writes and reads the service's notes in the bucket. ``core/backup/notes.py`` has the rules."""

import asyncio
import logging
from collections.abc import Awaitable, Iterable
from contextlib import suppress

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats.records import digest_of
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.creating import ensure_object
from woodpecker.observability.levels import Level
from woodpecker.observability.visible import log_visibly
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.backup import notes
from woodpecker.streaming.core.backup.notes import AccessNote, Logins, SettingsNote
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.stamps import (
    LIST_MS,
    PATIENCE_S,
    POLL_MS,
    TRIES,
    Stamps,
    stamps_of,
)
from woodpecker.streaming.metadata.store import StreamRecords

NOT_KNOWN = "a repair would not know of this change"
REQUIRED_S = 10.0  # the longest wait for a note without which a change is not confirmed
NOTES_AT_ONCE = 16

_log = logging.getLogger("woodpecker.streaming")


class ServiceNotes:
    """One process's access to the notes. Its methods raise the errors of both stores.

    Attributes:
        has_seen_demand: whether this process has ever had rules that demand logins for good.
    """

    def __init__(self, records: StreamRecords, stamps: Stamps, runtime: Runtime) -> None:
        self.has_seen_demand = False
        self.stamps = stamps
        self._records = records
        self._runtime = runtime
        self._is_demand_noted = False
        self._rules: Rules | None = None
        self._due = asyncio.Event()
        self._pending = 0
        self._level: Level | None = None

    # --- reading ---

    async def logins(self) -> tuple[Logins, bool]:
        """Return what is known apart from the metadata, and whether the metadata is old."""
        is_old = bool(await self.stamps.find_problem())
        known = Logins.DEMANDED if self.has_seen_demand else notes.logins_in(self.stamps.keys)
        return known, is_old

    async def settings(self) -> SettingsNote | None:
        """Return the newest note of the settings, or None if there is none that can be read."""
        for _ in range(TRIES):
            await self.stamps.find_problem()
            with suppress(NotFound):
                return await self._read_settings(notes.settings_in(self.stamps.keys))
        raise self._contended()

    async def _read_settings(self, keys: list[str]) -> SettingsNote | None:
        if not keys:
            return None
        objects = self.stamps.objects
        data, _ = await objects.get(keys[-1])
        try:
            return codec.decode(bytes(data), SettingsNote, where=f"{objects.url}/{keys[-1]}")
        except Corrupt as error:
            _log.warning("a damaged note is ignored, and members write it again: %s", error)
            return None

    async def access(self) -> AccessNote | None:
        """Return what is still allowed, or None unless there are notes and all can be read."""
        return (await self._find_access())[1]

    async def _find_access(self) -> tuple[list[str], AccessNote | None]:
        async def attempt() -> tuple[list[str], AccessNote | None]:
            await self.stamps.find_problem()
            found = await self._read_access(notes.access_in(self.stamps.keys))
            whole = [note for note in found.values() if note is not None]
            return list(found), notes.strictest(whole) if 0 < len(whole) == len(found) else None

        return await with_retries(self._runtime, attempt, NotFound, tries=TRIES)

    async def _read_access(self, keys: list[str]) -> dict[str, AccessNote | None]:
        async def read(key: str) -> AccessNote | None:
            data, _ = await self.stamps.objects.get(key)
            with suppress(Corrupt):
                return codec.decode(bytes(data), AccessNote, where=key)
            return None

        return dict(zip(keys, await in_pool(read, keys, NOTES_AT_ONCE), strict=True))

    async def protected(self) -> set[int]:
        """Return the vcids of the topics that are noted as protected."""
        pages = self.stamps.objects.list(notes.PROTECTED)
        return notes.protected_in([info.key async for page in pages for info in page])

    # --- writing ---

    def remember(self, rules: Rules) -> None:
        """Take note of the rules that this process has read or written."""
        if not self.has_seen_demand and notes.logins_of(rules) is Logins.DEMANDED:
            self.has_seen_demand = True
            self._due.set()
        # The process that has changed them may have failed to note that.
        if rules is not self._rules and self.has_seen_demand:
            self._due.set()
        self._rules = rules

    async def announce_demand(self) -> None:
        """Note a demand for logins that is about to be stored [C1011]."""
        await self._create(notes.DEMANDED)

    async def note_access(self) -> None:
        """Write a new note of what the stored rules allow [C1012]. Raises: StaleMetadata."""
        await self.stamps.require_current()
        keys = notes.access_in(self.stamps.keys)
        rules = (await self._records.load(codec.ACCESS)).record or Rules()
        await self.stamps.require_current()
        await self._replace_access(keys, notes.access_of(rules))

    async def amend_access(self, before: Rules, after: Rules) -> None:
        """Note a change of old metadata, so that the repair does not undo it."""
        keys, noted = await self._find_access()
        if noted is not None and (wanted := notes.amended(noted, before, after)) != noted:
            await self._replace_access(keys, wanted)

    async def _replace_access(self, keys: list[str], wanted: AccessNote) -> None:
        await self._create(
            notes.ACCESS + self._runtime.token(), codec.encode(wanted, nonce="0" * 32)
        )
        if keys:
            # An outdated note only makes a repair stricter, and members delete it later.
            with suppress(WoodpeckerError):
                await self.stamps.objects.delete(keys)

    async def note_protected(self, vcids: Iterable[int]) -> None:
        """Note that these topics are protected [C1014]."""
        keys = [f"{notes.PROTECTED}{vcid}" for vcid in vcids]
        await in_pool(self._create, keys, NOTES_AT_ONCE)

    async def note_topic(self, key: str, record: bytes) -> None:
        """Store a note of a topic's record [C1401]."""
        await self._create(key, record)

    async def forget_protected(self, vcid: int) -> None:
        """Delete the note that a topic is protected."""
        await self.stamps.objects.delete([f"{notes.PROTECTED}{vcid}"])

    async def note_demand(self) -> None:
        """Note the demand for logins that this process has seen, if any [C600]."""
        if self._is_demand_noted or not self.has_seen_demand or notes.DEMANDED in self.stamps.keys:
            return
        # A full bucket still deletes, and without any note a repair demands logins too.
        with suppress(WoodpeckerError):
            await self.forget_open()
        await self._create(notes.DEMANDED)
        self._is_demand_noted = True

    async def forget_open(self) -> None:
        """Delete the note that the service is open, which a later update would confirm."""
        await self.stamps.objects.delete([notes.OPEN])

    async def update(self) -> None:
        """Write the notes that are missing or outdated. Raises: StaleMetadata."""
        await self.note_demand()
        # Another process may note what it has read earlier, so every write is followed by a look.
        for _ in range(TRIES):
            checked = await self.stamps.require_current()
            keys = self.stamps.keys
            await self._note_logins(keys)
            with suppress(NotFound, Conflict):
                if await self._update_access(notes.access_in(keys)):
                    continue
                if await self._note_settings(notes.settings_in(keys)):
                    continue
                if not notes.are_current(keys):
                    await self.stamps.confirm_notes(checked)
                return
        raise self._contended()

    async def _note_logins(self, keys: frozenset[str]) -> None:
        if notes.DEMANDED in keys:
            return
        rules = (await self._records.load(codec.ACCESS)).record or Rules()
        self.remember(rules)
        if self.has_seen_demand:
            self._is_demand_noted = False
            await self.note_demand()
        elif rules.is_open and notes.OPEN not in keys:
            await self._create(notes.OPEN)

    async def _update_access(self, keys: list[str]) -> bool:
        """Return whether the notes of access had to be changed [C1012]."""
        if not (keys or self.has_seen_demand or notes.DEMANDED in self.stamps.keys):
            return False
        wanted = notes.access_of((await self._records.load(codec.ACCESS)).record or Rules())
        found = await self._read_access(keys)
        outdated = [key for key, note in found.items() if note != wanted]
        if keys and not outdated:
            return False
        await self.stamps.require_current()
        if len(outdated) == len(keys):
            await self._replace_access(keys, wanted)
        else:
            await self.stamps.objects.delete(outdated)
        return True

    async def _note_settings(self, keys: list[str]) -> bool:
        """Return whether a new note was necessary [C602]."""
        noted = await self._read_settings(keys)
        stored = (await self._records.load(codec.KAFKA_BROKERS)).record
        kafka = notes.with_ids(stored, noted.kafka if noted else None)
        splits = (await load_layout(self._records)).splits
        wanted = SettingsNote(
            kafka=notes.only_ids(kafka) if kafka else None,
            defaults=(await self._records.load(codec.TOPIC_DEFAULTS)).record,
            splits=max(splits, noted.splits if noted else (), key=len),
        )
        if wanted == noted or (not keys and wanted == SettingsNote()):
            return False
        data = codec.encode(wanted, nonce="0" * 32)
        await self._create(notes.next_settings(keys, digest_of(data)), data)
        if keys:
            with suppress(WoodpeckerError):
                await self.stamps.objects.delete(keys)
        return True

    async def _create(self, key: str, data: bytes = b"") -> None:
        await ensure_object(self.stamps.objects, self._runtime, key, data)

    def _contended(self) -> Unavailable:
        return Unavailable(f"the notes in {self.stamps.objects.url} keep changing: try again")

    async def if_possible(self, writing: Awaitable[None]) -> None:
        """Wait briefly for a note whose change must also work without the bucket."""
        try:
            async with asyncio.timeout(PATIENCE_S):
                await writing
        except (WoodpeckerError, TimeoutError) as error:
            self._due.set()
            self._set_pending(1)
            log_visibly(
                _log,
                logging.WARNING,
                f"the change is stored, but its note in {self.stamps.objects.url} is pending. Until "
                f"a member or `woodpecker cluster upgrade` has written it, {NOT_KNOWN}: "
                f"{str(error) or 'the store is slow'}",
            )

    async def require(self, writing: Awaitable[None]) -> None:
        """Wait for a note without which a change is not confirmed.

        Raises: StaleMetadata. Unavailable: for any other failure.
        """
        try:
            async with asyncio.timeout(REQUIRED_S):
                await writing
        except StaleMetadata:
            raise
        except (WoodpeckerError, TimeoutError) as error:
            self._due.set()
            reason = str(error) or "the store does not answer"
            raise Unavailable(f"{self.stamps.objects.url} has not noted it ({reason})") from error

    def _count_pending(self) -> int:
        return self._pending

    def _set_pending(self, count: int) -> None:
        self._pending = count
        if self._level is not None:
            self._level.report(self._count_pending)

    def update_soon(self) -> None:
        """Have ``follow`` update the notes."""
        self._due.set()

    async def follow(self, level: Level) -> None:
        """Keep the notes up to date for a member, until cancelled. ``level`` shows a backlog."""
        self._level = level
        level.add(self._count_pending)
        try:
            await self._follow()
        finally:
            self._level = None
            level.remove(self._count_pending)

    async def _follow(self) -> None:
        # A process may have died between a change and its note. Where looking for that costs
        # money, it is left to the next start of a member.
        pause_s = None if is_billed(self._records.store.url) else LIST_MS / 1000
        while True:
            self._due.clear()
            try:
                await self.update()
            except WoodpeckerError as error:
                _log.debug("the service's notes cannot be written yet: %s", error)
                self._set_pending(1)
                await self._runtime.sleep_ms(POLL_MS)
                continue
            self._set_pending(0)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._due.wait()


def notes_of(env: Environment) -> ServiceNotes:
    """Return a new view of the notes of an open store."""
    return ServiceNotes(StreamRecords(env.catalog.store, env.runtime), stamps_of(env), env.runtime)
