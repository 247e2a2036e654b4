"""Copies a channel into a table, by the rules of ``core/progress.py``."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial

import msgspec
import pyarrow as pa

from woodpecker.arrow.rows import BATCH_BYTES, Rows
from woodpecker.errors import (
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    OutOfRange,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.iceberg import Appended
from woodpecker.iceberg.conversion import Conversion
from woodpecker.iceberg.core.names import subscription_name, table_of
from woodpecker.iceberg.core.progress import (
    PartitionPosition,
    Progress,
    RowId,
    Verdict,
    same_partitions,
    verdict,
)
from woodpecker.iceberg.options import Options
from woodpecker.iceberg.ports import StartOver, Table, Topic
from woodpecker.runtime.retry import Backoff, with_retries
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.waves import in_pool

OPEN_TRIES = 3
COMMIT_TRIES = 10
# A run that has an end gives up after this many failures without a commit between them.
ONCE_TRIES = 3
MAX_PAUSE_MS = 30_000.0
MAX_POLL_MS = 10_000.0
MAX_WAITING_READS = 256
PARTITIONS_AT_ONCE = 8
# Positions can pass aborted messages without a row. They are stored before those expire.
IDLE_COMMIT_US = 86_400_000_000

_PASSING = (Unavailable, OutcomeUnknown, Conflict)
# What surrounds the reason in the channel's error is meant for consumers.
_CONSUMER_WORDS = re.compile(r"^(consuming: )?(channel '[^']*': )?|(; |: con(tinue|nect) ).*")
_log = logging.getLogger("woodpecker.iceberg")


class Sink:
    """Keeps copying through outages and lost commits, each time from the table's positions.

    Attributes:
        has_started: whether it has once found the channel and the table in order.
        until: with ``once``, the ends that the channel had at first.
    """

    def __init__(
        self,
        runtime: Runtime,
        topic: Topic,
        new_table: Callable[[], Table],
        own: pa.Schema,
        given: pa.Schema,
        options: Options,
    ) -> None:
        self.runtime = runtime
        self.topic = topic
        self.own = own
        self.given = given
        self.options = options
        self.has_started = False
        self.until: Sequence[PartitionPosition] = ()
        self._new_table = new_table
        self._total = Appended()
        self._backoff = Backoff(runtime, first_ms=500.0, limit_ms=MAX_PAUSE_MS)

    @property
    def is_recovering(self) -> bool:
        """Whether it has just started, or has failed since its last commit."""
        return not self.has_started or self._backoff.failures > 0

    async def run(self) -> Appended:
        """See ``Channel.to_iceberg``."""
        while True:
            table = self._new_table()
            try:
                await _Attempt(self, table).run()
                return self._total
            except StartOver:
                _log.info(
                    "another sink or tool has changed table %s; reading on from its positions",
                    self.options.table,
                )
                continue
            except _PASSING as error:
                is_last = self.options.once and self._backoff.failures + 1 >= ONCE_TRIES
                if is_last or not self.has_started:
                    raise
                _log.warning("%s; trying again", error)
            finally:
                await table.close()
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

    _base: Progress

    def __init__(self, sink: Sink, table: Table) -> None:
        self._sink = sink
        self._runtime, self._topic, self._options = sink.runtime, sink.topic, sink.options
        self._table = table
        form = sink.options.form
        self._conversion = Conversion(form, sink.own, sink.given, table, self._add_fields)
        self._places: list[PartitionPosition] = []
        # Small reads wait for each other, so that new fields are inferred from many payloads.
        self._waiting: list[Rows] = []
        self._waiting_bytes = self._read_bytes = self._misfits = 0
        self._due_ms: float | None = None
        self._first_row: RowId | None = None
        self._has_passed_gap = False

    async def run(self) -> None:
        options, is_first = self._options, self._sink.is_recovering
        await self._open()
        self._sink.has_started = True
        poll_ms = min(options.commit_after_s * 100, MAX_POLL_MS)
        while True:
            next_ms = self._runtime.monotonic_ms() + poll_ms
            await self._read_all()
            # A sink that is often restarted would otherwise never reach the time of its commit.
            is_early = self._due_ms is not None and (is_first or options.once)
            if is_early or self._has_passed_gap or self._is_due() or self._has_old_places():
                await self._commit()
            if options.once:
                return
            is_first = False
            wake_ms = min(next_ms, self._due_ms or next_ms)
            await self._runtime.sleep_ms(max(0.0, wake_ms - self._runtime.monotonic_ms()))

    # --- the start ---

    async def _open(self) -> None:
        """Check everything before anything changes, and subscribe only once the table takes commits."""
        topic, options = self._topic, self._options
        name = subscription_name(options.table, self._runtime.token())
        await topic.subscriptions(name)

        async def open_table() -> tuple[Progress | None, bool]:
            found = await self._table.open(may_create=not self._sink.has_started)
            return found, await self._may_be_rolled_back()

        # Two sinks that start together may collide while they set up the catalog or the namespace,
        # and an expiry may delete files that are being read.
        stored, may_be_rolled_back = await with_retries(
            self._runtime, open_table, *_PASSING, tries=OPEN_TRIES
        )
        if stored is None:
            first = Progress(channel=topic.name, subscription=name, payloads=options.payloads)
            stored = await self._append(None, first)
        self._base = stored
        subscriptions = await topic.subscriptions(stored.subscription)
        self._keep_places(await topic.ends(), is_held=stored.subscription in subscriptions)
        if may_be_rolled_back:
            self._pass_gap(
                "its newest rows cannot be found, and the snapshots that would show whether they "
                "were deleted or rolled back have expired. This sink would not add them again"
            )
            self._base = msgspec.structs.replace(stored, first_row=None)
        if not self._sink.has_started:
            self._tell_of_start(subscriptions)
        await topic.subscribe(stored.subscription)
        await topic.hold(stored.subscription, self._places, may_rewind=True)
        if self._sink.given:
            await self._add_fields(self._sink.given)

    async def _may_be_rolled_back(self) -> bool:
        try:
            return await self._table.may_be_rolled_back()
        except Unavailable as error:
            # A damaged file raises the same errors as an outage, but waiting does not repair it.
            if not self._options.allow_gaps:
                raise Unavailable(
                    f"{error}. If a file of the table is missing or damaged, allow_gaps=True "
                    "continues without checking that the newest rows are there"
                ) from error
            _log.warning("%s", error)
            return True

    def _keep_places(self, ends: Sequence[PartitionPosition], *, is_held: bool) -> None:
        """Take over the table's positions, if they belong to this channel."""
        places, channel = self._base.places, self._topic.name
        count = same_partitions(places, ends)
        if places and not count:
            raise InvalidRequest(
                f"table {self._options.table} holds the messages of another channel called "
                f"{channel!r}, which was deleted or is in another service: name a new table"
            )
        if places and not is_held:
            self._pass_gap(
                f"channel {channel!r} lacks the subscription {self._base.subscription}, so it "
                "may not be the channel from which the table was filled. If it is, the "
                "subscription was deleted or lost in a restore"
            )
        if count < len(places):
            self._pass_gap(f"a restore has removed partition {count} of channel {channel!r}")
        self._places = list(places[:count])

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
                    name, self._options.table, channel, name,
                )  # fmt: skip
        if self._topic.is_compacted:
            _log.warning(
                "channel %r is compacted, so the table lacks the values that are replaced "
                "before the sink reads them", channel,
            )  # fmt: skip

    def _pass_gap(self, problem: str, earliest: int | None = None) -> None:
        """Raise OutOfRange, unless gaps are allowed [C325]."""
        text = f"table {self._options.table} cannot be continued without a gap: {problem}"
        if not self._options.allow_gaps:
            advice = (
                "To continue with what the channel has, use allow_gaps=True, or name a new table"
            )
            raise OutOfRange(f"{text}. {advice}", earliest=earliest)
        _log.warning("%s; continuing", text)
        # The next start must find the gap behind it, even if no message follows.
        self._has_passed_gap = True

    # --- reading ---

    async def _read_all(self) -> None:
        """Read each partition up to its present end."""
        try:
            ends = self._sink.until or await self._topic.ends()
            if self._options.once:
                self._sink.until = ends
            base, unread = self._base, range(len(self._places), len(ends))
            first = partial(self._topic.first, base.subscription, is_added=bool(base.places))
            self._places += await in_pool(first, unread, PARTITIONS_AT_ONCE)
        except WoodpeckerError:
            await self._save()
            raise
        for partition, end in enumerate(ends):
            while (error := await self._read(partition, end)) is not None:
                # One trim or restore leaves a gap in many partitions, which share the next commit.
                if not (self._has_passed_gap and _has_known_end(error)):
                    await self._save()
                await self._skip_gap(partition, error)
                end = (await self._topic.ends())[partition]  # noqa: PLW2901  a restore moves it

    async def _read(self, partition: int, end: PartitionPosition) -> WoodpeckerError | None:
        """Return the channel's error, if any. After the table's errors, no row may be committed."""
        async with aclosing(self._topic.read(partition, self._places[partition], end)) as found:
            while True:
                try:
                    rows, self._places[partition] = await anext(found)
                except StopAsyncIteration:
                    return None
                except WoodpeckerError as error:
                    return error
                await self._take(rows)
                if self._is_due():
                    await self._commit()

    async def _save(self) -> None:
        """Commit what was read, because the channel may no longer have it."""
        if self._due_ms is not None:
            await self._commit()

    async def _skip_gap(self, partition: int, error: WoodpeckerError) -> None:
        if not isinstance(error, OutOfRange):
            raise error
        # Retention may have removed only what another sink has committed meanwhile.
        if verdict(self._base, "", await self._table.refresh()) is Verdict.START_OVER:
            raise StartOver
        reason = _CONSUMER_WORDS.sub("", str(error))
        problem = f"in partition {partition}, {reason}"
        if not _has_known_end(error):
            raise OutOfRange(
                f"table {self._options.table} cannot be continued: {problem}. "
                "Roll the table back to a snapshot that this service has filled, or name a new table"
            )
        self._pass_gap(problem, error.earliest)
        self._places[partition] = await self._topic.after_gap(partition, error)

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
        if self._waiting_bytes >= BATCH_BYTES or len(self._waiting) >= MAX_WAITING_READS:
            await self._write()

    # --- writing ---

    async def _write(self) -> None:
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if waiting:
            async with aclosing(self._conversion.batches(Rows.joined(waiting))) as batches:
                async for batch in batches:
                    self._misfits += batch.misfits
                    await self._table.write(batch)

    async def _add_fields(self, found: pa.Schema) -> None:
        await with_retries(
            self._runtime, lambda: self._table.add_fields(found), Conflict, tries=COMMIT_TRIES
        )

    def _is_due(self) -> bool:
        if self._due_ms is None:
            return False
        is_full = self._read_bytes >= self._options.commit_bytes
        return is_full or self._runtime.monotonic_ms() >= self._due_ms

    def _has_old_places(self) -> bool:
        old_us = self._runtime.now_us() - IDLE_COMMIT_US
        stored = self._base.places
        moved = [old for old, new in zip(stored, self._places, strict=False) if new.seq > old.seq]
        is_due = 0 < len(stored) < len(self._places) or any(old.tick <= old_us for old in moved)
        return self._due_ms is None and is_due

    async def _commit(self) -> None:
        await self._write()
        files = await self._table.finish()
        places, payloads = tuple(self._places), self._options.payloads
        first_row = self._first_row or self._base.first_row
        progress = msgspec.structs.replace(
            self._base, places=places, payloads=payloads, first_row=first_row
        )
        self._base = await self._append(self._base, progress)
        self._sink.note_commit(replace(files, misfits=self._misfits, commits=1))
        self._read_bytes = self._misfits = 0
        self._due_ms = self._first_row = None
        self._has_passed_gap = False
        self._conversion.forget_failures()
        await self._topic.hold(progress.subscription, places, may_rewind=False)

    async def _append(self, base: Progress | None, progress: Progress) -> Progress:
        """Commit the files with ``progress``. Raises: StartOver: another sink was faster [C321]."""
        progress = msgspec.structs.replace(progress, commit=self._runtime.token())

        async def attempt() -> None:
            match verdict(base, progress.commit, await self._table.refresh()):
                case Verdict.START_OVER:
                    raise StartOver
                case Verdict.TRY:
                    # The next start reports that as a gap [C326].
                    if base and base.first_row and await self._may_be_rolled_back():
                        raise StartOver
                    await self._table.append(progress)

        await with_retries(self._runtime, attempt, *_PASSING, tries=COMMIT_TRIES)
        await self._table.forget_files()
        return progress


def _has_known_end(error: WoodpeckerError) -> bool:
    return isinstance(error, OutOfRange) and error.earliest is not None and error.earliest >= 0


def _first_of(rows: Rows) -> RowId:
    cells = (rows.fixed[name][0] for name in ("partition", "seq", "index", "time"))
    return RowId(*(cell.cast(pa.int64()).as_py() for cell in cells))
