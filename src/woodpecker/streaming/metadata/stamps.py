"""Writes and checks the stamps that reveal old metadata. ``core/backup/stamps.py`` has the rules."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.shared import SharedCall
from woodpecker.base.runtime.waves import together
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.environment import Environment
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.staleness import RESTORE_MS, StaleMetadata, stale_error
from woodpecker.log.storage.base import ObjectStore
from woodpecker.streaming.codec.records import PCHANNELS, STAMP
from woodpecker.streaming.core.backup.stamps import (
    PREFIX,
    Stamp,
    StampRecord,
    continues,
    covers,
    next_record,
    stamps_in,
)
from woodpecker.streaming.core.records import PchannelRecord
from woodpecker.streaming.metadata.store import Seen, StreamRecords

POLL_MS, BILLED_POLL_MS = 5_000.0, 60_000.0
# A change and its loss may both fall between two polls, so the stamps are also listed this often.
LIST_MS = 300_000.0
# A stamp builds on a check of at most this age, instead of making its own.
RECENT_MS = 2_000.0
PATIENCE_S = 2.0
POLL_PATIENCE_S = 15.0
TRIES = 8
DELETED_TOGETHER = 16

_log = logging.getLogger("woodpecker.streaming")


class Stamps:
    """One process's view of whether the service's metadata is current. Use it on one event loop.

    Attributes:
        problem: why the service must not run, as last found, or "".
        listeners: are called when a problem appears.
        assignment: the record under which this process has last opened a log.
        keys: those of the last listing, which include the service's notes.
    """

    def __init__(self, records: StreamRecords, objects: ObjectStore, runtime: Runtime) -> None:
        self.problem = ""
        self.listeners: list[Callable[[], None]] = []
        self.assignment: PchannelRecord | None = None
        self.keys: frozenset[str] = frozenset()
        self.objects = objects
        self._records = records
        self._runtime = runtime
        self._seen: Seen[StampRecord] = Seen(record=None, version=None)
        self._listed: list[Stamp] = []
        self._remembered: Stamp | None = None  # the newest one that was read or written
        self._owed: Stamp | None = None  # one that the bucket did not take
        self._checked_ms = -math.inf
        # From the last check until this time, no gap between two reads was as long as a restore.
        self._watched_ms = -math.inf
        self._shared_check = SharedCall(self._check, gathers=True)
        self._shared_stamp = SharedCall(self._stamp, gathers=True)
        self._shared_owing = SharedCall(self._owe, gathers=True)
        # Metadata in a bucket is slow or unreachable whenever the stamps are.
        self._is_in_bucket = is_billed(records.store.url)

    @property
    def _record(self) -> StampRecord:
        return self._seen.record or StampRecord()

    @property
    def number(self) -> int:
        """The number of the newest stamp that this process has read or written."""
        return max(self._record.number, self._remembered.number if self._remembered else 0)

    @property
    def is_owing(self) -> bool:
        """Whether the bucket has not taken a stamp, and so is unlikely to take anything else."""
        return self._owed is not None

    async def find_problem(self) -> str:
        """Return why the service must not run, or "", and write nothing. Raises: Unavailable."""
        record, listed = StampRecord(), [] if self._owed is None else [self._owed]

        async def load() -> None:
            nonlocal record
            self._seen = await self._records.load(STAMP)
            record = self._record

        async def list_stamps() -> None:
            keys = [info.key async for page in self.objects.list(PREFIX) for info in page]
            listed.extend(stamps_in(keys))
            self.keys = frozenset(keys)

        await together(lambda read: read(), (load, list_stamps))
        if not covers(record, listed):
            # Only a record that was read after the listing is evidence [C451].
            await load()
        self._listed = listed
        if record.problem:
            return record.problem
        if covers(record, listed):
            self._remember(record)
            return ""
        what = "the streaming service's records lack changes of topics, logs or users"
        return str(stale_error(what, where=max(listed).key))

    async def require_current(self) -> StampRecord:
        """Like ``check``, but write nothing. Raises: StaleMetadata, Unavailable."""
        if problem := await self.find_problem():
            raise StaleMetadata(problem, where=STAMP.path)
        return self._record

    async def check(self, *, needs_bucket: bool = True, may_delete: bool = False) -> None:
        """Prove that the records read so far were not old. Raises: StaleMetadata, Unavailable.

        Args:
            may_delete: do without the bucket only if there was no time for a restore [C457].
        """
        if not (needs_bucket or self._is_in_bucket):
            if await in_time(self._shared_check()):
                return
            if await self._recall() and (not may_delete or self._is_watched()):
                return
        await self._shared_check()

    def _is_watched(self) -> bool:
        return self._runtime.monotonic_ms() - self._watched_ms < RESTORE_MS

    async def _check(self) -> None:
        asked_ms = self._runtime.monotonic_ms()
        if problem := await self.find_problem():
            await self.report(problem)
            raise StaleMetadata(problem, where=STAMP.path)
        self.problem, self._checked_ms = "", self._runtime.monotonic_ms()
        self._watched_ms = max(self._watched_ms, asked_ms)

    async def stamp(self, *, needs_bucket: bool = True) -> None:
        """Make sure that metadata without the changes so far would be noticed [C450].

        Raises: StaleMetadata. OutcomeUnknown: the changes may not be relied on yet.
        """
        try:
            if needs_bucket or self._is_in_bucket:
                await self._shared_stamp()
            elif not await in_time(self._shared_stamp()):
                await self._shared_owing()
        except StaleMetadata:
            raise
        except WoodpeckerError as error:
            text = f"the change could not be confirmed in {self.objects.url}: {error}"
            raise OutcomeUnknown(text) from error

    async def stamp_if_possible(self) -> None:
        """Stamp a change that must also work while the bucket is full or unreachable."""
        try:
            async with asyncio.timeout(PATIENCE_S):
                await self.stamp()
        except (WoodpeckerError, TimeoutError) as error:
            self.owe()
            _log.warning(
                "the change is stored, but a restore of older metadata could undo it unnoticed: %s",
                str(error) or "the store is slow",
            )

    def owe(self) -> None:
        """Have a member store a stamp that has failed, once the bucket takes it."""
        self._owed = self._remembered and Stamp(*self._remembered)

    async def confirm_notes(self, checked: StampRecord) -> None:
        """Mark the notes as up to date, as of a record from before their update [C600].

        Raises: Conflict: the service has changed since. Unavailable, OutcomeUnknown.
        """
        if self._record != checked or checked.problem or not covers(checked, self._listed):
            raise Conflict("the service has changed while its notes were written")
        await self._write(checked.stamp, has_noted=True)

    async def _stamp(self) -> None:
        async def attempt() -> None:
            is_recent = self._runtime.monotonic_ms() - self._checked_ms <= RECENT_MS
            # Another task's check may have read a record, and not have judged it yet.
            is_sound = not self._record.problem and covers(self._record, self._listed)
            if self.problem or not (is_recent and is_sound):
                await self.check()
            try:
                await self._write(self._record.stamp)
            except (Conflict, OutcomeUnknown) as error:
                self._checked_ms = -math.inf
                raise Unavailable(str(error)) from error

        await with_retries(self._runtime, attempt, Unavailable, tries=TRIES)

    async def _write(self, last: Stamp, *, has_noted: bool = False) -> None:
        record = next_record(last, self._runtime.token(), has_noted=has_noted)
        version = await self._records.put(STAMP, record, expect=self._seen.version)
        self._seen = Seen(record=record, version=version)
        self._remember(record)
        with suppress(AlreadyExists):
            await self.objects.create(record.stamp.key, b"")
        older = [stamp.key for stamp in self._listed if stamp.number < record.number]
        if len(older) >= DELETED_TOGETHER:
            self._listed = []
            with suppress(WoodpeckerError):
                await self.objects.delete(older)

    def _remember(self, record: StampRecord) -> None:
        if self._remembered is None or self._remembered.number < record.number:
            self._remembered = record.stamp

    async def _recall(self) -> Seen[StampRecord] | None:
        """Return the record if it agrees with what this process remembers [C457]."""
        remembered = self._remembered
        seen = await self._records.load(STAMP)
        return seen if continues(seen.record or StampRecord(), remembered) else None

    async def _owe(self) -> None:
        """Raise the number without storing a stamp if that is allowed [C457], or else try again."""
        for _ in range(TRIES):
            if (seen := await self._recall()) is None:
                break
            record = next_record((seen.record or StampRecord()).stamp, self._runtime.token())
            with suppress(Conflict):
                await self._records.put(STAMP, record, expect=seen.version)
                self._remember(record)
                if self._owed is None:
                    _log.warning(
                        "until %s answers, a restore of older metadata could undo changes of topics and "
                        "broadcasts unnoticed", self.objects.url,
                    )  # fmt: skip
                self._owed = self._remembered
                return
        await self._shared_stamp()

    async def _store_owed(self) -> None:
        if (owed := self._owed) is not None:
            await self.check()
            await self.stamp()
            if self._owed is owed:
                self._owed = None

    async def report(self, problem: str) -> None:
        """Stop the service in this process, and tell the others if the store allows it [C452]."""
        seen, record = self._seen, self._record
        try:
            # A single attempt cannot undo a repair that has ended since the last check.
            with suppress(WoodpeckerError, TimeoutError):
                async with asyncio.timeout(PATIENCE_S):
                    if not record.problem:
                        stopped = replace(record, problem=problem)
                        await self._records.put(STAMP, stopped, expect=seen.version)
        finally:
            is_new, self.problem = not self.problem, problem
            self.assignment = self._remembered = self._owed = None
            if is_new:
                _log.error("the streaming service has stopped: %s", problem)
                for listener in self.listeners:
                    listener()

    async def follow(self) -> None:
        """Notice restores, the reports of other members, and repairs, until cancelled."""
        usual_ms = BILLED_POLL_MS if self._is_in_bucket else POLL_MS
        while True:
            await self._runtime.sleep_ms(POLL_MS if self.problem or self._owed else usual_ms)
            with suppress(WoodpeckerError, TimeoutError):
                # A bucket that hangs must not interrupt the reads of the record for long.
                is_urgent = self._is_watched() and not self._is_in_bucket
                async with asyncio.timeout(POLL_PATIENCE_S if is_urgent else None):
                    await self._poll()

    async def _poll(self) -> None:
        asked_ms = self._runtime.monotonic_ms()
        record = (await self._records.load(STAMP)).record or StampRecord()
        if self._is_watched():
            self._watched_ms = asked_ms
        # This process may become coordinator while the bucket is unreachable [C457].
        if self._remembered is not None:
            self._remember(record)
        is_due = self._runtime.monotonic_ms() - self._checked_ms >= LIST_MS
        has_gap = not (self._is_in_bucket or self._is_watched())
        if is_due or has_gap or self.problem or record.problem or record != self._record:
            await self.check()
        if self.assignment is not None and not self.problem:
            await self._check_assignment(self.assignment)
        await self._store_owed()

    async def _check_assignment(self, known: PchannelRecord) -> None:
        """Assignments are not stamped, and an old one would route requests to nobody [C453]."""
        key = PCHANNELS.key(known.name)
        found = (await self._records.load(key)).record
        if found is None or found.term < known.term:
            what = f"the record of {known.name} lacks term {known.term}"
            await self.report(str(stale_error(what, where=key.path)))

    # --- for a repair ---

    async def stop_service(self, problem: str) -> None:
        """Keep the service stopped until ``resume_service``. Raises: Unavailable, OutcomeUnknown."""
        await self._records.change(
            STAMP, lambda found: replace(found or StampRecord(), problem=problem)
        )

    async def resume_service(self) -> None:
        """Declare the metadata current. Raises: Conflict, Unavailable, OutcomeUnknown."""
        await self.find_problem()
        await self._write(max([self._record.stamp, *self._listed]))


async def in_time(call: Awaitable[None]) -> bool:
    """Return whether the stores let a call succeed soon. Raises: StaleMetadata."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            await call
    except StaleMetadata:
        raise
    except WoodpeckerError, TimeoutError:
        return False
    return True


def stamps_of(env: Environment) -> Stamps:
    """Return a new view of the stamps of an open store."""
    return Stamps(
        StreamRecords(env.catalog.store, env.runtime), env.adapters.objects(""), env.runtime
    )
