"""Appends batches through a writer, several at a time, and counts what became durable."""

import asyncio
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.cli.common.cutting import Entries, cut_texts, make_cutter
from woodpecker.cli.common.feed import Feed
from woodpecker.cli.common.formats import Format
from woodpecker.cli.common.opening import open_log
from woodpecker.cli.common.output import counted, warn
from woodpecker.cli.common.progress import ProgressBar
from woodpecker.cli.common.sources import Source
from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.entry import NO_TIME, Entry
from woodpecker.log.rules.register import KEPT_RESULTS
from woodpecker.log.rules.timestamps import stamp
from woodpecker.log.write.queue import MAX_BATCH_ENTRIES
from woodpecker.log.write.writer import LogWriter

IN_FLIGHT = 8
CHUNK_BYTES = 2 << 20
SESSION_CHUNK_BYTES = 1 << 20  # fixed: a producer's batches must be cut alike by every run


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendOptions:
    """Specifies what to append and how to split it into entries."""

    name: str
    source: Source
    form: Format
    entry_bytes: int
    producer: str | None
    only_if_idle: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Appended:
    """Reports the result of an append. The first and last seq are None if nothing was written."""

    count: int
    first_seq: int | None
    last_seq: int | None
    next_seq: int
    skipped_batches: int
    fenced: bool = False  # whoever had the log open, alive or not
    changed_timestamps: int = 0


class InputAppender:
    """Appends batches in order. With a producer session, each is numbered and written only once.

    A repeated run skips the batches that its session has already written. It resends the newest of
    them, so that a changed input is detected.
    """

    def __init__(
        self, writer: LogWriter, *, by_session: bool, timestamps: _ChangedTimestamps | None = None
    ) -> None:
        self._timestamps = timestamps
        self._writer = writer
        self._runtime = SystemRuntime()
        self._next_sequence = 0
        self._known = writer.next_sequence if by_session else None
        self._scope = Scope(self._runtime)
        self._in_flight: deque[asyncio.Task[range]] = deque()
        self._first: int | None = None
        self._last: int | None = None
        self._count = 0
        self._skipped = 0

    async def put(self, entries: Entries) -> None:
        """Pass entries on, in batches as large as they may be. Raises: what makes one of them fail."""
        for first in range(0, len(entries), MAX_BATCH_ENTRIES):
            await self._put_batch(entries[first : first + MAX_BATCH_ENTRIES])

    async def _put_batch(self, entries: Entries) -> None:
        sequence = None
        if self._known is not None:
            sequence, self._next_sequence = self._next_sequence, self._next_sequence + 1
            if sequence < self._known:
                self._skipped += 1
                if sequence < self._known - KEPT_RESULTS:
                    return
        is_repeat = sequence is not None and sequence < (self._known or 0)
        if self._timestamps is not None and not is_repeat:
            self._timestamps.follow(entries)
        while len(self._in_flight) >= IN_FLIGHT:
            await self._settle_one()
        work = self._append(entries, sequence)
        self._in_flight.append(self._scope.task(work, "append"))
        await asyncio.sleep(0)  # noqa: TID251  it takes its seqs before the next one does

    async def _append(self, entries: Entries, sequence: int | None) -> range:
        seqs = await self._writer.append_many(entries, sequence=sequence)
        if len(seqs) != len(entries):
            raise Conflict(
                f"batch {sequence} of this producer has {counted(len(seqs), 'entry')} in the log and "
                f"{len(entries)} here, so this is not the same input: use another producer id"
            )
        return seqs

    async def _settle_one(self) -> None:
        # shielded: a Ctrl-C must not cut off a batch that is on its way
        seqs = await share_of(self._in_flight[0])
        self._in_flight.popleft()
        if seqs:
            self._first = seqs[0] if self._first is None else self._first
            self._last = seqs[-1]
            self._count += len(seqs)

    async def finish(self) -> Appended:
        """Wait for all. Raises: what makes one of them fail."""
        while self._in_flight:
            await self._settle_one()
        return self._report()

    async def settle(self) -> Appended:
        """Wait for all, whatever becomes of them, and tell what was written."""
        while self._in_flight:
            try:
                await self._settle_one()
            except WoodpeckerError:
                self._in_flight.popleft()
        return self._report()

    def _report(self) -> Appended:
        return Appended(
            count=self._count,
            first_seq=self._first,
            last_seq=self._last,
            next_seq=self._writer.next_seq,
            skipped_batches=self._skipped,
        )


async def append_input(client: Client, request: AppendOptions) -> Appended:
    """Append the whole input. Raises: what makes it fail, with what was written before in the text."""
    chunk_bytes = CHUNK_BYTES if request.producer is None else SESSION_CHUNK_BYTES
    env, log = client.environment, await open_log(client, request.name, "produce")
    async with AsyncExitStack() as stack:
        feed = None
        typed: Entries = ()
        if isinstance(request.source, str):
            feed = Feed(request.source, chunk_bytes, exact=request.producer is not None)
            stack.callback(feed.close)
        else:
            typed = cut_texts(request.source, request.form, request.entry_bytes)
        is_open = await log.is_open()
        if is_open and request.only_if_idle:
            raise Conflict(
                f"log {request.name!r} is open, so nothing was appended. Its writer is still "
                "running or has crashed; leave out --if-idle to take the log over"
            )
        writer = await stack.enter_async_context(await log.open_writer(producer=request.producer))
        timestamps = None
        if request.form is Format.JSONL:
            manifest = await env.catalog.read(log.name, log_id=log.log_id)
            policy = manifest.options.timestamps
            timestamps = _ChangedTimestamps(policy, manifest.timestamp_us, env.runtime.now_us)
        appender = InputAppender(
            writer, by_session=request.producer is not None, timestamps=timestamps
        )
        if feed is None:
            await appender.put(typed)
            done = await appender.finish()
        else:
            with ProgressBar(feed.size_bytes, sys.stderr) as progress:
                done = await _pass_on(feed, request, appender, progress)
        if timestamps is not None and timestamps.count:
            warn(timestamps.explain())
            done = replace(done, changed_timestamps=timestamps.count)
        return replace(done, fenced=is_open)


async def _pass_on(
    feed: Feed, request: AppendOptions, appender: InputAppender, progress: ProgressBar
) -> Appended:
    cutter = make_cutter(request.form, request.entry_bytes)
    try:
        async for chunk in _chunks(feed):
            await appender.put(cutter.cut(chunk))
            progress.advance(len(chunk))
        await appender.put(cutter.rest())
        return await appender.finish()
    except WoodpeckerError as error:
        error.args = (f"{error} ({_so_far(await appender.settle())})",)
        raise
    except asyncio.CancelledError:
        print(f"woodpecker: stopped; {_so_far(await appender.settle())}", file=sys.stderr)
        raise


async def _chunks(feed: Feed) -> AsyncIterator[bytes]:
    while chunk := await feed.read():
        yield chunk


def _so_far(done: Appended) -> str:
    if not done.count:
        return "nothing was appended"
    return (
        f"appended so far: {counted(done.count, 'entry')}, seq {done.first_seq} .. {done.last_seq}"
    )


class _ChangedTimestamps:
    """Counts the timestamps of an input that the log's policy stores differently.

    It follows the appended entries with the rule that the writer applies to them.
    """

    def __init__(self, policy: str, previous_us: int, now_us: Callable[[], int]) -> None:
        self._policy = policy
        self._previous_us = previous_us
        self._now_us = now_us
        self._raised = 0
        self._lowered = 0

    @property
    def count(self) -> int:
        """The number of entries whose own timestamp is not the stored one."""
        return self._raised + self._lowered

    def follow(self, entries: Sequence[bytes | Entry]) -> None:
        """Take in the next batch. Raises: InvalidRequest: the policy refuses a timestamp."""
        clock_us = self._now_us()
        for entry in entries:
            given = entry.timestamp_us if isinstance(entry, Entry) else NO_TIME
            self._previous_us = stored = stamp(
                self._policy,
                previous_us=self._previous_us,
                supplied_us=None if given == NO_TIME else given,
                clock_us=clock_us,
            )
            if given != NO_TIME:
                self._raised += stored > given
                self._lowered += stored < given

    def explain(self) -> str:
        """Say how many were changed and why."""
        changed = f"changed {counted(self.count, 'timestamp')}"
        if self._policy == "arrival":
            return f"{changed}: this log has --timestamps arrival, which stores the time of arrival"
        raised = f"raised {self._raised} to that of the entry before, since time never goes back in a log"
        lowered = f"lowered {self._lowered} to one hour from now, and no later entry will get an earlier time"
        reasons = [
            text for text, count in ((raised, self._raised), (lowered, self._lowered)) if count
        ]
        return f"{changed}: {'; '.join(reasons)}. A log with --timestamps exact changes none"
