"""Keeps the user's state in step with a log. ``snapshots.py`` stores the snapshots of that state."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from reprlib import repr as brief
from typing import Self

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    LogEnded,
    OutOfRange,
    Unavailable,
)
from woodpecker.log.entry import Entry
from woodpecker.log.environment import Environment
from woodpecker.log.read import reader
from woodpecker.log.read.reader_start import whole_tail
from woodpecker.log.read.retry_budget import PATIENCE_MS, RetryBudget
from woodpecker.log.replicas.local_files import SnapshotFile, discard
from woodpecker.log.replicas.replica_base import (
    BaseReplica,
    StateFunctions,
    check_counts,
    why_no_writing,
)
from woodpecker.log.replicas.snapshot_checks import SnapshotId
from woodpecker.log.replicas.snapshots import SnapshotStore
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.reading import check_pause

# An entry from a writer in this process, or from one that can wake its readers, comes sooner.
HURRY_AFTER_S = 0.02

Apply = Callable[[Entry], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaOptions:
    """The arguments of ``Log.replica`` other than its functions."""

    name: str | None
    snapshot_every: int | None
    keep_snapshots: int
    max_pause_ms: int
    trim: bool

    def __post_init__(self) -> None:
        check_pause(self.max_pause_ms)
        check_counts(self.snapshot_every, self.keep_snapshots, "entries")
        if type(self.trim) is not bool:
            raise InvalidRequest(f"trim={brief(self.trim)}: use True or False")


class Replica(BaseReplica):
    """Your state, kept in step with a log, as returned by ``Log.replica``.

    It applies new entries in the background until it is closed. It keeps trying while the store is
    unreachable. It ends if ``apply`` raises, if ``load`` raises for every snapshot, or if the log is
    deleted or damaged. Every method then raises that error, and so does ``close`` if no other method
    has raised it yet.

    Any number of tasks of one event loop may share it. It is not thread-safe.
    """

    def __init__(
        self,
        env: Environment,
        log: str,
        log_id: str,
        functions: StateFunctions,
        options: ReplicaOptions,
    ) -> None:
        super().__init__(env.runtime, f"log {log!r}", options.name, functions)
        self._env = env
        self._log = log
        self._log_id = log_id
        self._options = options
        self._snapshots = SnapshotStore(env, log, log_id, self._name, trims=options.trim)
        self._next_seq = 0
        self._saved_seq = 0  # automatic snapshots count their entries from here
        if options.snapshot_every is not None or options.trim:
            self._check_can_save()

    def __repr__(self) -> str:
        return f"<Replica{self._label} of log {self._log!r}, next seq {self._next_seq}>"

    @property
    def next_seq(self) -> int:
        """The seq of the next entry to apply. The state contains all earlier entries."""
        return self._next_seq

    async def open(self) -> Self:
        """Internal: load the newest snapshot, and apply the entries up to the tail."""
        try:
            await self._load(PATIENCE_MS)
            if self._next_seq == 0 and self._why_no_saving() is None:
                await self._snapshots.register()
            self._scope.background(self._run(), f"replica of log {self._log}")
            await self.catch_up()
        except BaseException:
            await self._stop()
            raise
        self._has_opened = True
        return self

    async def wait_for(self, seq: int, *, timeout_s: float | None = None) -> None:
        """Wait until the entry ``seq`` has been applied, for example to read your own write.

        The replica looks for new entries at once, however long it has been idle.

        Raises:
            TimeoutError: ``timeout_s`` has passed. The replica stays usable.
            LogEnded: The log has ended before that entry.
        """
        if type(seq) is not int or seq < 0:
            raise InvalidRequest(f"wait_for needs a seq of 0 or more, not {seq!r}")
        self._check()
        if self._next_seq > seq:
            return
        self._check_caller("wait_for")
        async with asyncio.timeout(timeout_s):
            with suppress(TimeoutError):
                async with asyncio.timeout(HURRY_AFTER_S):
                    await self._reach(seq)
                    return
            self._env.hub.moved(self._log_id)
            await self._reach(seq)

    async def catch_up(self, *, timeout_s: float | None = None) -> None:
        """Wait until all entries before the log's current tail have been applied.

        That includes every entry that was acknowledged before the call.

        Raises:
            TimeoutError: ``timeout_s`` has passed. The replica stays usable.
            Unavailable: The store was unreachable for a minute.
        """
        self._check()
        self._check_caller("catch_up")
        async with asyncio.timeout(timeout_s):
            if tail := await whole_tail(self._env, self._log, self._log_id):
                await self.wait_for(tail - 1)

    async def snapshot(self) -> int:
        """Save the state, and remove the entries and snapshots that are no longer needed.

        No entry is applied while ``save`` runs. Nothing is saved if an intact snapshot is as new
        already. If the call fails or is cancelled, the earlier snapshots stay valid and the replica
        stays usable.

        Returns:
            The ``next_seq`` of the newest snapshot.
        Raises:
            InvalidRequest: There is no ``save``, the client is read-only, or one of the replica's
                own functions made the call.
            NotWritten: The snapshot would leave too little room on the store's disk.
            Unavailable, OutcomeUnknown, Conflict: The store did not answer, or the upload stood
                still for too long. It is safe to repeat the call.
        """
        self._check()
        self._check_caller("snapshot")
        self._check_can_save()
        return await self._scope.call(
            self._snapshot(least_entries=1), f"snapshot of {self._subject}"
        )

    # --- following ---

    @property
    def _is_client_closed(self) -> bool:
        return self._env.is_closed

    async def _keep_up(self) -> None:
        while not await self._follow():
            await self._load(None)

    async def _follow(self) -> bool:
        """Apply entries. Return True at the end of the log, and False if it must start again."""
        batches = reader.read_batches(
            self._env, self._log, self._log_id,
            start=self._next_seq, follow=True, max_pause_ms=self._options.max_pause_ms,
        )  # fmt: skip
        async with batches:
            while True:
                try:
                    batch = await anext(batches, None)
                except OutOfRange as error:
                    if error.earliest is None:
                        raise
                    return False
                except Unavailable:
                    # A follower gives up only while it looks for its start.
                    return False
                if batch is None:
                    return True
                entries = self._counted(batch)
                await self._advance(partial(self._functions.apply_all, entries), batch.end_seq)
                self._save_if_due()

    def _counted(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Move ``next_seq`` after each entry, because others may look at the state between two."""
        for entry in entries:
            yield entry
            self._next_seq = entry.seq + 1

    async def _load(self, patience_ms: int | None) -> None:
        """Replace the state with the newest snapshot, if one that loads is ahead of it."""
        file, refused = SnapshotFile(), set[int]()
        try:
            while (seq := await self._fetch_patiently(file, patience_ms, refused)) is not None:
                async with self._state_lock:
                    named = str(SnapshotId(replica=self._name, seq=seq))
                    if await self._try_load(named, partial(self._call_load, file)):
                        self._next_seq = self._saved_seq = seq
                        self._wake()
                        return
                refused.add(seq)
        except Corrupt, OutOfRange:
            self._check_loaded()
            raise
        finally:
            await discard(file)
        self._check_loaded()

    async def _advance(self, change: Callable[[], Awaitable[object]], next_seq: int) -> None:
        async with self._state_lock:
            await self._change_state(change)
            self._next_seq = next_seq
        self._wake()

    async def _fetch_patiently(
        self, file: SnapshotFile, patience_ms: int | None, refused: set[int]
    ) -> int | None:
        retries = RetryBudget(self._env.runtime, repr(self), patience_ms)
        while True:
            try:
                return await self._fetch(file, refused)
            except Unavailable as error:
                await retries.back_off(error)

    async def _fetch(self, file: SnapshotFile, refused: set[int]) -> int | None:
        if self._functions.load is not None:
            return await self._snapshots.fetch(file, self._next_seq, refused)
        earliest = (await self._env.catalog.read(self._log, log_id=self._log_id)).trim_point
        if earliest > self._next_seq:
            raise OutOfRange(
                f"log {self._log!r}: the entries before seq {earliest} were trimmed, so its replica "
                "needs load= to start from a snapshot",
                earliest=earliest,
            )
        return None

    async def _reach(self, seq: int) -> None:
        while self._next_seq <= seq:
            self._check()
            if self._is_at_end:
                raise LogEnded(
                    f"log {self._log!r} was ended at seq {self._next_seq}, so seq {seq} never comes"
                )
            await self._moved.wait()

    # --- saving ---

    def _why_no_saving(self) -> str | None:
        if self._functions.save is None:
            return "a replica needs save= and load= to take snapshots"
        return why_no_writing(self._env)

    def _save_if_due(self) -> None:
        every = self._options.snapshot_every
        if every is not None and self._next_seq - self._saved_seq >= every:
            self._start_saving(partial(self._snapshot, least_entries=every))

    def _postpone_saving(self) -> None:
        self._saved_seq = self._next_seq

    async def _snapshot(self, *, least_entries: int) -> int:
        async with self._saving_lock:
            # Another replica may have saved one meanwhile.
            kept = await self._snapshots.kept()
            newest = kept[0] if kept else None
            is_due = self._next_seq - (newest.seq if newest else 0) >= least_entries
            # The log may be about to be trimmed to the newest one, or the caller is going to rely on it.
            is_needed = is_due or least_entries == 1
            is_damaged = is_needed and newest and await self._snapshots.is_damaged(newest)
            if is_due or is_damaged:
                await self._save(newest if is_damaged else None)
            kept = await self._snapshots.clean_up()
            self._saved_seq = kept[0].seq if kept else 0
            self._snapshot_error = None
            return self._saved_seq

    async def _save(self, damaged: snapshots.StoredSnapshot | None) -> None:
        assert self._functions.save is not None
        file = SnapshotFile()
        try:
            async with self._state_lock:
                self._check_whole()
                seq = self._next_seq
                await self._functions.use_file(self._functions.save, file)
            await self._snapshots.store(seq, file, self._options.keep_snapshots, damaged)
        finally:
            await discard(file)
