"""The methods of a writer that append no entries: its sessions, its state and its end."""

import asyncio
from collections.abc import Sequence
from copy import copy
from typing import Self

from woodpecker.base.runtime.senders import closing_after
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import (
    Closed,
    InvalidRequest,
    LogEnded,
    NotWritten,
    OutcomeUnknown,
    WoodpeckerError,
)
from woodpecker.log.rules.outcomes import Known, judge
from woodpecker.log.rules.register import Control, DropProducer, EndLog
from woodpecker.log.write.group_committer import GroupCommitter
from woodpecker.log.write.heartbeats import HeartbeatSender
from woodpecker.log.write.queue import Result


class WriterControl:
    """The base of ``LogWriter``."""

    def __init__(
        self, name: str, committer: GroupCommitter, producer: str | None, beats: HeartbeatSender
    ) -> None:
        self.name = name
        self._committer = committer
        self._beats = beats
        beats.is_alive = lambda: committer.error is None
        self._queue = committer.queue
        self._sessions = committer.sessions
        self._submissions = committer.submissions
        self._producer = producer
        self._producer_epoch = 0
        self._closed: asyncio.Future[None] | None = None
        self._foreign: Closed | None = None  # set in a forked child

    async def grant_producer(self, producer: str) -> int:
        """Open a session for another producer id on this writer, and return the producer's epoch.

        The call returns once the session is durable. Pass the id and the epoch to ``append_many``.
        The producer's ``sequence`` numbers continue from its last batch. Each call of
        ``grant_producer`` increases the producer's epoch. From then on, the writer refuses batches
        that the producer sends with an older epoch.
        """
        controls, epoch = self._sessions.grant(producer)
        await self._append_controls(controls)
        return epoch

    async def drop_producer(self, producer: str) -> None:
        """Forget a producer session, so that its batches are refused."""
        await self._append_controls([DropProducer(id=producer)])

    async def open_session(self) -> None:
        """Internal: grant the session that was named in ``open_writer(producer=)``, if any."""
        if self._producer is not None:
            self._producer_epoch = await self.grant_producer(self._producer)

    async def _append_controls(self, controls: Sequence[Control]) -> None:
        futures = self._put_controls(controls)
        try:
            for future in futures:
                await future
        finally:
            # The caller has the first failure, so ``flush`` need not repeat the others.
            for future in futures:
                future.cancel()

    def _put_controls(self, controls: Sequence[Control]) -> list[asyncio.Future[Result]]:
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        self._committer.reserve(0)
        futures: list[asyncio.Future[Result]] = []
        for control in controls:
            futures.append(self._committer.loop.create_future())
            self._queue.put_control(control, futures[-1])
            self._sessions.sent(control)
        self._committer.flush_soon()
        return futures

    @property
    def visible(self) -> int:
        """The seq after the last entry that every reader is guaranteed to see."""
        return self._committer.visible

    @property
    def next_seq(self) -> int:
        """The seq that the next submitted entry will get."""
        return self._queue.next_seq

    @property
    def next_sequence(self) -> int:
        """The ``sequence`` that the next batch of this writer's producer session must have.

        Raises:
            InvalidRequest: The writer was opened without ``producer``.
        """
        if self._producer is None:
            raise InvalidRequest("no producer session: open_writer(producer='id')")
        return self._sessions.next_sequence_of(self._producer)

    @property
    def epoch(self) -> int:
        """The number of this writer. Each new writer of the log has a higher one."""
        return self._committer.epoch

    @property
    def ended_by(self) -> WoodpeckerError | None:
        """The error that ended this writer, or None if there has been none."""
        return self._committer.error

    async def still_owner(self) -> bool:
        """Ask the store whether this is still the log's current writer.

        Raises:
            Unavailable: The store is unreachable.
        """
        self._check_process()
        return await self._committer.chain.still_owner()

    def roll(self) -> None:
        """Start a new segment soon, with the log's latest options. Appends continue meanwhile."""
        self._check_process()
        self._committer.roll()

    async def resolve(self) -> dict[int, int | NotWritten | OutcomeUnknown]:
        """Find out what happened to the entries whose outcome is unknown. This fences nobody.

        Results are reported by seq, so they are unreliable for an entry whose future you cancelled.
        The writer may have refused that entry and given its seq to the next one, and only the
        future would have told you so.

        Returns:
            A dict with a result for each seq whose outcome was unknown. The result is the seq
            itself if the entry is in the log, and a ``NotWritten`` if it never will be. If the
            segment that this writer was writing is still open, the result is an ``OutcomeUnknown``.
            In that case, open a new writer, and then call ``resolve`` on the old one again.
        Raises:
            Unavailable, NotFound: The outcome cannot be determined at the moment.
        """
        self._check_process()
        answers: dict[int, int | NotWritten | OutcomeUnknown] = {}
        for doubt in self._committer.doubts:
            segment = await self._committer.chain.find(doubt.segment_id, doubt.segment_seq)
            for seq in range(doubt.first_seq, doubt.first_seq + doubt.count):
                match judge(segment, token=self._committer.chain.owner.token, seq=seq):
                    case Known.WRITTEN:
                        answers[seq] = seq
                    case Known.NOT_WRITTEN:
                        answers[seq] = NotWritten(f"seq {seq} of this writer is not in the log")
                    case Known.UNKNOWN:
                        answers[seq] = OutcomeUnknown(
                            f"seq {seq}: its segment is not closed yet, or gone from the manifest"
                        )
        return answers

    async def end_log(self) -> int:
        """End the log permanently, close the writer, and return the seq after the last entry."""
        end = self._put_controls([EndLog()])
        self._committer.shut = LogEnded(
            f"log {self.name!r} is being ended, and accepts no more entries"
        )
        try:
            await end[0]
        finally:
            await self.close()
        # The end block is durable, but the manifest does not record the end yet.
        if self._committer.error is not None:
            raise copy(self._committer.error)
        return self._committer.visible

    async def close(self) -> None:
        """Wait for all submitted entries, and close the writer. A second call has no effect.

        It raises an error if entries fail during the call, or if a submitted entry has failed
        earlier and neither its future nor ``flush`` has reported that. The writer is closed anyway.

        The call also closes the log's open segment. If that fails or the call is cancelled, the
        next writer closes the segment. No acknowledged entry is lost.
        """
        if self._foreign is not None:
            return  # the tasks, sockets and segment belong to the parent process
        if self._closed is not None:
            await share_of(self._closed)
            return
        self._closed = self._committer.loop.create_future()
        closed = Closed(f"log {self.name!r}: this writer is closed; open a new one")
        self._committer.shut = self._committer.shut or closed
        try:
            await self._submissions.report_after(self._committer.close())
        finally:
            self._submissions.dismiss()
            try:
                await self._beats.stop()
            finally:
                self._closed.set_result(None)

    def on_fork(self) -> None:
        """Internal: disable this writer in a forked child, because it belongs to the parent."""
        self._foreign = Closed("this writer belongs to the process that opened it: open one here")
        self._committer.error = self._committer.shut = self._foreign

    def _check_process(self) -> None:
        if self._foreign is not None:
            raise copy(self._foreign)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            await self.close()
