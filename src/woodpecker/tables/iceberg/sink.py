"""Copies a channel into a table, by the rules of ``core/progress.py``."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import replace

import msgspec
import pyarrow as pa

from woodpecker.base.runtime.retry import Backoff, with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Conflict, OutcomeUnknown, OutOfRange, Unavailable, WoodpeckerError
from woodpecker.tables.arrow.registry import RegistryDecoder
from woodpecker.tables.arrow.rows import BATCH_BYTES, Rows
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.conversion import Conversion
from woodpecker.tables.iceberg.core.gaps import Gap, Kind
from woodpecker.tables.iceberg.core.names import subscription_name, table_of
from woodpecker.tables.iceberg.core.progress import (
    CommitVerdict,
    PartitionPosition,
    RowId,
    SinkProgress,
    verdict,
)
from woodpecker.tables.iceberg.fields import Origin
from woodpecker.tables.iceberg.late_schemas import LateSchemas
from woodpecker.tables.iceberg.options import Options
from woodpecker.tables.iceberg.ports import StartOver, Table, Topic
from woodpecker.tables.iceberg.positions import Positions
from woodpecker.tables.iceberg.reporter import Reporter
from woodpecker.tables.iceberg.room import Room
from woodpecker.tables.schemas.registry import ForeignAnswer

OPEN_TRIES = 3
COMMIT_TRIES = 10
# A commit is not tried again after this time, so that the user hears of an outage.
COMMIT_PATIENCE_MS = 30_000.0
# A run that has an end gives up after this many failures without a commit between them.
ONCE_TRIES = 3
MAX_PAUSE_MS = 30_000.0
MAX_POLL_MS = 10_000.0
MAX_WAITING_READS = 256
# Positions can pass aborted messages without a row. They are stored before those expire.
IDLE_COMMIT_US = 86_400_000_000
TIDY_PAUSE_MS = 3_600_000.0

_PASSING = (Unavailable, OutcomeUnknown, Conflict)
_log = logging.getLogger("woodpecker.iceberg")


class Sink:
    """Keeps copying through outages and lost commits, each time from the table's positions.

    Attributes:
        has_started: whether it has once found the channel and the table in order.
        is_late: whether it commits as soon as it has caught up. A sink that is often restarted
            would otherwise never reach the time of its commit.
        until: with ``once``, the ends that the channel had at first.
        tidy_ms: after a failure, when the table is next tidied.
    """

    def __init__(
        self,
        runtime: Runtime,
        topic: Topic,
        new_table: Callable[[], Table],
        own: pa.Schema,
        given: pa.Schema,
        options: Options,
        room: Room,
    ) -> None:
        self.runtime = runtime
        self.topic = topic
        self.own = own
        self.given = given
        self.options = options
        self.room = room
        self.reporter = Reporter(runtime, topic, options.commit_after_s)
        self.decoder = options.form.decoder(names_records=True)
        self.late_schemas: LateSchemas | None = None
        if isinstance(self.decoder, RegistryDecoder):
            self.late_schemas = LateSchemas(runtime, self.decoder.framed, options.table)
        self.has_started, self.is_late = False, True
        self.until: Sequence[PartitionPosition] = ()
        self.tidy_ms = 0.0
        self._new_table = new_table
        self._total = Appended()
        self._backoff = Backoff(runtime, first_ms=500.0, limit_ms=MAX_PAUSE_MS)

    async def run(self) -> Appended:
        """See ``Channel.to_iceberg``."""
        try:
            async with Scope(self.runtime) as scope:
                scope.loop(self.reporter.send_heartbeats, "heartbeats of a sink")
                await self._copy()
        except (Exception, asyncio.CancelledError) as error:
            # A start with the wrong options says nothing about the sink that has the right ones.
            if self.has_started or isinstance(error, OutOfRange):
                is_failure = isinstance(error, Exception)
                await self.reporter.tell_of_stop(str(error) if is_failure else "it was interrupted")
            raise
        await self.reporter.tell("done")
        return self._total

    async def _copy(self) -> None:
        while True:
            table = self._new_table()
            try:
                await _Attempt(self, table).run()
                return
            except StartOver as reason:
                _log.info(
                    "table %s: %s; reading on from its positions",
                    self.options.table, str(reason) or "another sink or tool has changed it",
                )  # fmt: skip
                continue
            except (*_PASSING, ForeignAnswer) as error:
                is_last = self.options.once and self._backoff.failures + 1 >= ONCE_TRIES
                if is_last or not self.has_started:
                    raise
                _log.warning("%s; trying again", error)
            finally:
                await table.close()
            self.is_late = True
            await self._backoff.pause()

    def note_commit(self, appended: Appended) -> None:
        """Count a commit, and tell the caller."""
        self._backoff.failures = 0
        if appended.rows:
            self._total += appended
            if self.options.on_commit is not None:
                self.options.on_commit(appended)


class _Attempt:
    """Copies from the positions in the table on, until anything fails."""

    _base: SinkProgress
    _positions: Positions

    def __init__(self, sink: Sink, table: Table) -> None:
        self._sink = sink
        self._runtime, self._topic, self._options = sink.runtime, sink.topic, sink.options
        self._table = table
        self._conversion = Conversion(
            sink.options.form, sink.decoder, sink.own, sink.given, table, self._add_fields
        )
        # Small reads wait for each other, so that new fields are inferred from many payloads.
        self._waiting: list[Rows] = []
        self._waiting_bytes = self._read_bytes = self._misfits = 0
        self._due_ms: float | None = None
        self._first_row: RowId | None = None

    async def run(self) -> None:
        sink, options = self._sink, self._options
        async with sink.room.turn():
            await self._open()
        sink.has_started = True
        await sink.reporter.tell("running")
        poll_ms = min(options.commit_after_s * 100, MAX_POLL_MS)
        while True:
            next_ms = self._runtime.monotonic_ms() + poll_ms
            is_last = await self._read_all() or options.once
            is_early = self._due_ms is not None and (sink.is_late or is_last)
            if (
                is_early
                or self._positions.has_jumped
                or self._is_due()
                or self._has_old_positions()
            ):
                await self._commit()
            if is_last:
                return
            sink.is_late = False
            wake_ms = min(next_ms, self._due_ms or next_ms)
            await self._runtime.sleep_ms(max(0.0, wake_ms - self._runtime.monotonic_ms()))

    # --- the start ---

    async def _open(self) -> None:
        """Check everything before anything changes, and subscribe only once the table takes commits."""
        topic, options, reporter = self._topic, self._options, self._sink.reporter
        name = subscription_name(options.table, self._runtime.token())
        await topic.subscriptions(name)

        async def open_table() -> tuple[SinkProgress | None, bool]:
            found = await self._table.open(may_create=not self._sink.has_started)
            return found, await self._may_be_rolled_back()

        # Two sinks that start together may collide while they set up the catalog or the namespace,
        # and an expiry may delete files that are being read.
        stored, may_be_rolled_back = await with_retries(
            self._runtime, open_table, *_PASSING, tries=OPEN_TRIES
        )
        if stored is None:
            first = SinkProgress(channel=topic.name, subscription=name, payloads=options.payloads)
            stored = await self._append(None, first)
        is_other_table = (reporter.progress or stored).subscription != stored.subscription
        if is_other_table:
            await reporter.tell("stopped", "another table has taken the name of its table")
        reporter.progress = stored
        subscriptions, ends = await topic.subscriptions(stored.subscription), await topic.ends()
        self._positions = positions = Positions(topic, options, stored)
        positions.check_channel(ends, has_subscription=stored.subscription in subscriptions)
        created_tick = topic.created_tick or stored.created_tick
        self._base = msgspec.structs.replace(stored, created_tick=created_tick)
        if may_be_rolled_back:
            positions.pass_gap(
                Kind.ROLLBACK,
                "its newest rows cannot be found, and the snapshots that would show whether they "
                "were deleted or rolled back have expired. This sink would not add them again",
            )
            self._base = msgspec.structs.replace(self._base, first_row=None)
        await positions.follow_restore(ends)
        if is_other_table or not self._sink.has_started:
            self._tell_of_start(subscriptions)
        await topic.subscribe(stored.subscription)
        await topic.hold(stored.subscription, positions.current, may_rewind=True)
        # Even without given fields, this renames the columns that an earlier sink has split.
        await self._add_fields(self._sink.given, Origin.DECLARED)

    async def _may_be_rolled_back(self) -> bool:
        try:
            return await self._table.may_be_rolled_back()
        except Unavailable as error:
            # A damaged file raises the same errors as an outage, but waiting does not repair it.
            if Kind.ROLLBACK not in self._options.allowed:
                raise Unavailable(
                    f"{error}. If a file of the table is missing or damaged, allow=['rollback'] or "
                    "allow_gaps=True continues without checking that the newest rows are there"
                ) from error
            _log.warning("%s", error)
            return True

    def _tell_of_start(self, subscriptions: list[str]) -> None:
        own, channel = self._base.subscription, self._topic.name
        is_new = not self._base.places and own not in subscriptions
        _log.info(
            "copying channel %r into %s %s, with the subscription %s",
            channel, "the new table" if is_new else "table", self._options.table, own,
        )  # fmt: skip
        for name in subscriptions:
            if name != own and table_of(name) == table_of(own):
                _log.warning(
                    "the subscription %s belongs to another table called %s. If that was "
                    "dropped, run `woodpecker subscription delete %s %s`",
                    name, table_of(name), channel, name,
                )  # fmt: skip
        if self._topic.is_compacted:
            _log.warning(
                "channel %r is compacted, so the table lacks the values that are replaced "
                "before the sink reads them", channel,
            )  # fmt: skip

    # --- reading ---

    async def _read_all(self) -> bool:
        """Read each partition up to its present end. Return whether the channel ends there for good."""
        positions = self._positions
        try:
            ends = self._sink.until or await self._topic.ends()
            is_complete = self._topic.is_complete
            if self._options.once:
                self._sink.until = ends
            await positions.add_partitions(len(ends), is_new_table=not self._base.places)
        except WoodpeckerError:
            await self._save()
            raise
        for partition, end in enumerate(ends):
            while (error := await self._read(partition, end)) is not None:
                # One trim or restore leaves a gap in many partitions, which share the next commit.
                is_allowed = isinstance(error, Gap) and error.kind in self._options.allowed
                if not (positions.has_jumped and is_allowed):
                    await self._save()
                gap = await self._as_gap(partition, error)
                end = (await self._topic.ends())[partition]  # noqa: PLW2901  a restore moves it
                await positions.get_past(partition, gap, end)
            positions.end_read(partition)
        return is_complete

    async def _read(self, partition: int, end: PartitionPosition) -> WoodpeckerError | None:
        """Return the channel's error, if any. After the table's errors, no row may be committed."""
        positions = self._positions
        start, passed = positions.current[partition], positions.passed_tombstones.get(partition)
        async with aclosing(self._topic.read(partition, start, end, passed)) as found:
            while True:
                async with self._sink.room.turn():
                    try:
                        rows, position = await anext(found)
                    except StopAsyncIteration:
                        return None
                    except WoodpeckerError as error:
                        return error
                    positions.reach(partition, position, has_rows=bool(rows))
                    await self._take(rows)
                    # The rows must not stay in memory while other sinks have their turns.
                    del rows
                if self._is_due():
                    await self._commit()

    async def _save(self) -> None:
        """Commit what was read, because the channel may no longer have it [C325]."""
        if self._due_ms is not None:
            await self._commit()

    async def _as_gap(self, partition: int, error: WoodpeckerError) -> Gap:
        """Raise the error, unless it is a gap that the table really has and that can be passed."""
        if not isinstance(error, OutOfRange):
            raise error
        # Retention may have removed only what another sink has committed meanwhile.
        if verdict(self._base, "", await self._table.refresh()) is CommitVerdict.START_OVER:
            raise StartOver
        if not isinstance(error, Gap):
            raise OutOfRange(
                f"table {self._options.table} cannot be continued: in partition {partition}, "
                f"{error}. Roll the table back to a snapshot that this service has filled, or name "
                "a new table"
            )
        return error

    async def _take(self, rows: Rows) -> None:
        if not rows:
            return
        if self._due_ms is None:
            self._due_ms = self._runtime.monotonic_ms() + self._options.commit_after_s * 1000
        self._first_row = self._first_row or _first_of(rows)
        size_bytes = rows.payloads.nbytes + rows.fixed.nbytes
        self._waiting.append(rows)
        self._waiting_bytes += size_bytes
        self._read_bytes += size_bytes
        most_bytes = min(BATCH_BYTES, self._sink.room.share_bytes())
        if self._waiting_bytes >= most_bytes or len(self._waiting) >= MAX_WAITING_READS:
            await self._write()

    # --- writing ---

    async def _write(self) -> None:
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if waiting:
            async with aclosing(self._conversion.batches(Rows.joined(waiting))) as batches:
                async for batch in batches:
                    self._misfits += batch.misfits
                    await self._table.write(batch)

    async def _add_fields(self, found: pa.Schema, origin: Origin) -> None:
        await with_retries(
            self._runtime,
            lambda: self._table.add_fields(found, origin),
            Conflict,
            tries=COMMIT_TRIES,
        )

    def _is_due(self) -> bool:
        if self._due_ms is None:
            return False
        is_full = self._read_bytes >= self._options.commit_bytes
        return is_full or self._runtime.monotonic_ms() >= self._due_ms

    def _has_old_positions(self) -> bool:
        old_us = self._runtime.now_us() - IDLE_COMMIT_US
        stored, positions = self._base.places, self._positions.current
        moved = [old for old, new in zip(stored, positions, strict=False) if new.seq > old.seq]
        is_due = 0 < len(stored) < len(positions) or any(old.tick <= old_us for old in moved)
        return self._due_ms is None and is_due

    async def _commit(self) -> None:
        sink, base = self._sink, self._base
        async with sink.room.turn():
            await self._write()
        if sink.late_schemas is not None and await sink.late_schemas.have_arrived():
            sink.is_late = True
            raise StartOver("the registry now has a schema that some new rows have lacked")
        async with sink.room.turn():
            files = await self._table.finish()
            progress = msgspec.structs.replace(
                self._positions.into(base),
                payloads=self._options.payloads,
                first_row=self._first_row or base.first_row,
                tally=base.tally.after(files.rows, self._misfits),
            )
            self._base = sink.reporter.progress = await self._append(base, progress)
            sink.note_commit(replace(files, misfits=self._misfits, commits=1))
            self._read_bytes = self._misfits = 0
            self._due_ms = self._first_row = None
            self._positions.has_jumped = False
            await sink.reporter.tell("running")
            await self._topic.hold(progress.subscription, progress.places, may_rewind=False)
            await self._tidy()

    async def _tidy(self) -> None:
        """A table that cannot be tidied still takes rows."""
        if self._runtime.monotonic_ms() >= self._sink.tidy_ms:
            try:
                await self._table.tidy()
            except WoodpeckerError as error:
                self._sink.tidy_ms = self._runtime.monotonic_ms() + TIDY_PAUSE_MS
                _log.warning("%s. Its old snapshots and files stay for now", error)

    async def _append(self, base: SinkProgress | None, progress: SinkProgress) -> SinkProgress:
        """Commit the files with ``progress``. Raises: StartOver: another sink was faster [C321]."""
        progress = msgspec.structs.replace(progress, commit=self._runtime.token())
        backoff = Backoff(self._runtime, timeout_ms=COMMIT_PATIENCE_MS)
        while True:
            try:
                await self._try_append(base, progress)
                break
            except _PASSING:
                is_late = backoff.failures > 0 and backoff.is_overdue()
                if is_late or backoff.failures + 1 >= COMMIT_TRIES:
                    raise
            await backoff.pause()
        await self._table.forget_files()
        return progress

    async def _try_append(self, base: SinkProgress | None, progress: SinkProgress) -> None:
        match verdict(base, progress.commit, await self._table.refresh()):
            case CommitVerdict.START_OVER:
                raise StartOver
            case CommitVerdict.TRY:
                # The next start reports that as a gap [C326].
                if base and base.first_row and await self._may_be_rolled_back():
                    raise StartOver
                await self._table.append(progress)


def _first_of(rows: Rows) -> RowId:
    cells = (rows.fixed[name][0] for name in ("partition", "seq", "index", "time"))
    return RowId(*(cell.cast(pa.int64()).as_py() for cell in cells))
