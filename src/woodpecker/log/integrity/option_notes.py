"""Keeps a log's name and its current options in the bucket.

[C580] After a change of options, the log's number in the metadata is raised, and then a note with
that number is written. So metadata with a lower number and other options is old. The change does
not depend on the bucket: a note that cannot be written follows later.
"""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Conflict, Corrupt, NotFound, OutcomeUnknown, WoodpeckerError
from woodpecker.log.formats import keys, notes
from woodpecker.log.formats.records import Serial, encode_serial
from woodpecker.log.integrity.notes import read_note, write_note
from woodpecker.log.metadata.serials import load_serial, raise_serial
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.staleness import lacks_options, stale_error
from woodpecker.log.stores import Stores
from woodpecker.observability.base import Observer
from woodpecker.observability.levels import Levels
from woodpecker.observability.names import Counter, Gauge

# A call that can succeed without the bucket waits no longer than this for it.
BUCKET_S = 2.0
RETRY_MS = 5_000.0
TRIES = 8
# The sweep writes the notes of any further logs.
MOST_PENDING = 32_768

_log = logging.getLogger("woodpecker.background")


def newest_options(listed: Iterable[notes.NoteKey]) -> notes.NoteKey | None:
    """Return the last note of options. Without one, the note of the log's name has them."""
    return max((note for note in listed if note.kind == notes.OPTIONS), default=None)


async def list_options(env: Stores, log_id: str) -> list[notes.NoteKey]:
    """List the notes of a log's options. Raises: Unavailable."""
    pages = env.adapters.objects("").list(notes.plain(log_id, notes.OPTIONS))
    return [note async for page in pages for info in page if (note := notes.parse(info.key))]


async def check_options(env: Stores, manifest: Manifest, listed: Iterable[notes.NoteKey]) -> None:
    """Raise StaleMetadata if the metadata lacks a change of options that these notes show."""
    newest = newest_options(listed)
    if newest is not None and newest.digest != notes.options_digest(manifest):
        with suppress(NotFound):
            await _read_after(env, manifest, newest)


async def adopt_number(env: Stores, manifest: Manifest) -> None:
    """Record the number of the last note, if the manifest has that note's options.

    Restored metadata can have the right options with an older number. Its next change would then
    look like a lost one.
    """
    newest = newest_options(await list_options(env, manifest.log_id))
    if newest is not None and newest.digest == notes.options_digest(manifest):
        await raise_serial(
            env.catalog.store, env.runtime, keys.OPTIONS + manifest.log_id, newest.number
        )


async def is_noted(env: Stores, manifest: Manifest, listed: Iterable[notes.NoteKey]) -> bool:
    """Whether the bucket has the log's name and current options. It takes one request."""
    first, newest = None, newest_options(listed)
    with suppress(Corrupt):
        first = await read_note(env, notes.name_prefix(manifest.name) + manifest.log_id)
    if first is None:
        return False
    return notes.options_digest(manifest) == (
        newest.digest if newest else notes.options_digest(first)
    )


async def _read_after(
    env: Stores, log: Manifest, newest: notes.NoteKey | None
) -> tuple[Manifest, int, str | None]:
    """Return the manifest, the last number and its version. Raises: NotFound, StaleMetadata."""
    serial, version = await load_serial(env.catalog.store, keys.OPTIONS + log.log_id)
    now = (await env.catalog.load_unchecked(log.name)).manifest
    if now is None or now.log_id != log.log_id or now.deleting or now.is_tombstone:
        raise NotFound(f"log {log.name!r} was deleted")
    if newest is None:
        return now, serial.number, version
    are_equal = newest.digest == notes.options_digest(now)
    if lacks_options(noted=newest.number, recorded=serial.number, are_equal=are_equal):
        where = f"{env.adapters.objects('').url}/{newest.key}"
        raise stale_error(
            f"log {log.name!r}: {where} shows that its options were changed, but "
            f"{env.catalog.store.url} does not know that",
            where=where,
        )
    return now, max(serial.number, newest.number), version


async def note_options(env: Stores, log: Manifest) -> None:
    """Note a log's name and its current options, unless that is done or the log is gone.

    Raises: StaleMetadata, and the errors of both stores.
    """
    if env.has_rights:
        with suppress(NotFound):
            await with_retries(
                env.runtime, partial(_note, env, log), Conflict, OutcomeUnknown, tries=TRIES
            )


async def _note(env: Stores, log: Manifest) -> None:
    listed = await list_options(env, log.log_id)
    newest = newest_options(listed)
    now, number, version = await _read_after(env, log, newest)
    name_key = notes.name_prefix(now.name) + now.log_id
    if (first := await read_note(env, name_key)) is None:
        await write_note(env, name_key, first := now)
    noted = (newest.number, newest.digest) if newest else (0, notes.options_digest(first))
    # If a higher number was given out, its note may still arrive, with other options.
    if noted != (number, notes.options_digest(now)):
        if notes.moved(now) != notes.moved(first):
            await write_note(env, notes.moved(now), now)
        number += 1
        value = encode_serial(Serial(number=number, token=env.runtime.token()))
        await env.catalog.store.put(keys.OPTIONS + now.log_id, value, expect=version)
        await write_note(env, notes.options(now, number), now)
        # Whoever changed the options back before the number rose has found nothing to note.
        if notes.options_digest((await _read_after(env, log, None))[0]) != notes.options_digest(
            now
        ):
            raise Conflict(f"the options of log {log.name!r} changed while they were being noted")
    # The last but one stays, so that a listing that misses the newest note does not find none.
    if outdated := sorted(note.key for note in listed if note.number < number)[:-1]:
        await env.adapters.objects("").delete(outdated)


class PendingNotes:
    """Writes the notes of one client, and tries again while the bucket does not take them."""

    def __init__(self, env: Stores, observer: Observer, levels: Levels) -> None:
        self._env = env
        self._observer = observer
        self._logs: dict[str, Manifest] = {}
        self._scope = Scope(env.runtime)
        self._task: asyncio.Task[None] | None = None
        self._level = levels.of(Gauge.PENDING_NOTES)
        self._level.add(self._logs.__len__)

    async def write(self, log: Manifest) -> None:
        """Note a log's name and options now if that is quick, and otherwise later."""
        with suppress(TimeoutError):
            async with asyncio.timeout(BUCKET_S):
                if await self._try(log):
                    return
        self.add(log)

    def add(self, log: Manifest) -> None:
        """Note a log's name and options later."""
        if len(self._logs) < MOST_PENDING:
            self._logs[log.log_id] = log
            self._level.report(self._logs.__len__)
        if self._task is None or self._task.done():
            _log.warning(
                "until %s accepts writes, a repair could not recover the name and options of log %s",
                self._env.url, log.name,
            )  # fmt: skip
            self._task = self._scope.loop(self._retry, "woodpecker notes")

    async def close(self) -> None:
        """Make a last brief attempt, and leave the rest to the next sweep."""
        if self._task is not None:
            await self._scope.close()
            with suppress(TimeoutError):
                async with asyncio.timeout(BUCKET_S):
                    await self._flush()
            self._logs.clear()
            self._level.report(self._logs.__len__)

    async def _retry(self) -> None:
        while self._logs:
            await self._env.runtime.sleep_ms(RETRY_MS)
            await self._flush()

    async def _flush(self) -> None:
        for log in list(self._logs.values()):
            if not await self._try(log):
                return
            if self._logs[log.log_id] is log:
                del self._logs[log.log_id]
                self._level.report(self._logs.__len__)

    async def _try(self, log: Manifest) -> bool:
        """Return False if another attempt may help."""
        try:
            await note_options(self._env, log)
        except WoodpeckerError as error:
            self._observer.count(Counter.BACKGROUND_ERRORS, job="note")
            if not isinstance(error, Corrupt):
                return False
            _log.warning("the options of log %s cannot be noted: %s", log.name, error)
        return True
