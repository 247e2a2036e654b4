"""The client's Produce stream to the leader of one pchannel.

This module carries the frames. ``in_flight.py`` decides what the leader's responses mean.
"""

import asyncio
from collections import deque

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Aborted, OutcomeUnknown, Overloaded, WoodpeckerError
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.connection.failures import HANDLED, ROUTING, unknown
from woodpecker.streaming.client.connection.following import follow_owner, greet, moved
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.connection.routing import Route
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.client.write import merging
from woodpecker.streaming.client.write.delays import has_delay
from woodpecker.streaming.client.write.in_flight import CUT_BYTES, RETRY_MS, BatchVerdict, Draft
from woodpecker.streaming.client.write.session import AttachState, ProducerSession
from woodpecker.streaming.core.queues import delays
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.write.condition_columns import BELOW_LEVEL
from woodpecker.streaming.frames import (
    Ack,
    Attached,
    BatchRefused,
    Close,
    Closed,
    ConflictAck,
    Credit,
    KeepAlive,
    MapEntry,
    Moved,
    ProduceDown,
    ProduceHello,
    ProduceReady,
    ProduceUp,
    Rate,
)
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.requests import DescribeTransaction

REJECT = -1
LEAVE_MS = 1_000


class _Link:
    """The current stream, with the credit and the rate that its leader allows."""

    def __init__(
        self, stream: Stream[ProduceUp, ProduceDown], entry: MapEntry, ready: ProduceReady
    ) -> None:
        self.stream = stream
        self.entry = entry
        # This limits the unanswered bytes, but a single batch may always be sent.
        self.credit_bytes = ready.credit_bytes
        self.rate_bytes_s = ready.rate_bytes_s
        # A batch within both limits has no message that is too large. 0 stands for no limit.
        self.batch_max_bytes = min(
            ready.batch_max_bytes or merging.MOST_BYTES,
            ready.message_max_bytes or merging.MOST_BYTES,
        )
        self.guards_keys, self.knows_delays = ready.guards_keys, ready.knows_delays
        self.out_bytes = 0
        self.next_at_ms = 0.0  # when the rate allows the next new batch
        # Once this is set, nothing more is sent, and the link only waits for responses.
        self.leaving: Refusal | None = None
        self._out: dict[int, deque[int]] = {}  # the sizes of unanswered batches, by session

    def launched(self, session: int, size_bytes: int) -> None:
        """Count a batch that was sent against the credit."""
        self.out_bytes += size_bytes
        self._out.setdefault(session, deque()).append(size_bytes)

    def answered(self, session: int) -> int:
        """Release the credit of this session's oldest batch, even if nobody waits for it now.

        Returns: the session's part of the credit, which it shares with the others that use some.
        """
        sizes, own_bytes = self._out.get(session), self.credit_bytes // (len(self._out) or 1)
        if sizes:
            self.out_bytes -= sizes.popleft()
        if not sizes:
            self._out.pop(session, None)
        return own_bytes

    def merged_bytes(self, session: ProducerSession) -> int:
        """Return the size up to which a session's next batch may grow."""
        size_bytes = merging.merged_bytes(
            credit_bytes=self.credit_bytes,
            rate_bytes_s=self.rate_bytes_s,
            accepted_bytes=session.window.accepted_bytes,
            least_bytes=CUT_BYTES,
        )
        return min(size_bytes, self.batch_max_bytes)

    def leave(self, refusal: Refusal) -> None:
        """Stop sending on this stream, and remember the first reason."""
        self.leaving = self.leaving or refusal


class ProduceLane:
    """Sends for all of this client's producers of one pchannel, on one shared stream."""

    def __init__(self, env: Environment, pchannel: str, group: LaneGroup[ProduceLane]) -> None:
        self._env = env
        self._pchannel = pchannel
        self._group = group
        self._route = Route(env.routing, env.runtime, pchannel)
        self._sessions: dict[int, ProducerSession] = {}
        self._dirty: dict[int, None] = {}  # sessions that may have something to send, in turn
        self._resting: dict[int, None] = {}  # sessions that wait for a time or a new rate
        self._keep_alives: dict[tuple[int, int], None] = {}  # due, as (session, transaction)
        self._wakeup = Wakeup()
        self._earlier_deadline = Wakeup()
        self._link: _Link | None = None
        self._scope = Scope(env.runtime)
        self._tasks: list[asyncio.Task[None]] = []

    def reason(self, vcid: int) -> str:
        """Return why the leader of a partition cannot be reached, for error messages."""
        lane = self._group.holding(self._pchannel, vcid)
        return self._route.reason if lane is self else lane.reason(vcid)

    # --- opening and closing producers ---

    def open(self, channel: str, vcid: int, name: str | None) -> ProducerSession:
        """Add a session to the lane that holds its partition. The caller awaits its ``opened``."""
        number, lane = self._group.place(self._pchannel, vcid)
        session = ProducerSession(
            self._env, number=number, channel=channel, vcid=vcid, name=name, wake=self._wake
        )
        lane.carry(session)
        return session

    def carry(self, session: ProducerSession) -> None:
        """Take a session that the group has placed here. The first one starts the stream."""
        self._sessions[session.number] = session
        session.wake = self._wake
        self._wake(session)
        if not self._tasks:
            self._tasks = [
                self._scope.loop(self._follow, f"produce to {self._pchannel}"),
                self._scope.loop(self._watch_deadlines, f"deadlines of {self._pchannel}"),
            ]
            self._tasks[0].add_done_callback(self._on_done)
        elif any(session.window.drafts()):
            self._earlier_deadline.wake()

    def _on_done(self, task: asyncio.Task[None]) -> None:
        # ``asyncio.run`` cancels all tasks at its end, and then waits for whoever closes a producer.
        if task in self._tasks and task.cancelled():
            for session in list(self._sessions.values()):
                session.end(None, "this client's task was cancelled")

    def hand_over(self, number: int, to: ProduceLane) -> None:
        """Give a session to another lane, where it resumes as after a broken stream [C2]."""
        session = self._sessions[number]
        self._detach(session)
        for task in self._remove(session):
            task.cancel()
        to.carry(session)

    async def leave(self, session: ProducerSession) -> None:
        """End a session and fail its pending batches. Removing the last one ends the stream."""
        if session.number in self._sessions:
            session.end(None, "this producer was closed")
            self._group.forget(session.number)
            await cancel_and_wait(session.asking, *self._remove(session))
        elif lane := self._group.carrier(session.number):
            await lane.leave(session)

    def _remove(self, session: ProducerSession) -> list[asyncio.Task[None]]:
        """Take a session off this lane, and return the tasks that are no longer needed."""
        del self._sessions[session.number]
        self._dirty.pop(session.number, None)
        self._resting.pop(session.number, None)
        if self._sessions:
            return []
        tasks, self._tasks = self._tasks, []
        return tasks

    async def close(self) -> None:
        """End all sessions, because the client is closing."""
        for session in list(self._sessions.values()):
            await self.leave(session)

    def keep_alive(self, session: ProducerSession, txn: int) -> None:
        """Queue a keep-alive for a transaction, if the session is attached to a stream."""
        lane = self._group.carrier(session.number) or self
        if lane is not self:
            lane.keep_alive(session, txn)
        elif self._link is not None and session.standing is AttachState.ATTACHED:
            self._keep_alives[session.number, txn] = None
            self._wakeup.wake()

    def _wake(self, session: ProducerSession) -> None:
        self._dirty[session.number] = None
        self._wakeup.wake()

    # --- the stream to the current leader ---

    async def _follow(self) -> None:
        await follow_owner(self._env, self._route, lambda at: at.produce(), self._talk)

    async def _talk(self, stream: Stream[ProduceUp, ProduceDown], entry: MapEntry) -> None:
        ready = await greet(self._env, stream, entry, ProduceHello, ProduceReady)
        link = self._link = _Link(stream, entry, ready)
        self._dirty = dict.fromkeys(self._sessions)
        sender = Scope(self._env.runtime, on_failure=lambda _: stream.cut())
        sender.background(self._send(link), f"send to {self._pchannel}")
        try:
            while (frame := await stream.receive()) is not None:
                self._take(link, frame)
                if link.leaving is not None and not link.out_bytes:
                    raise Refused(link.leaving)
        finally:
            self._link = None
            self._keep_alives.clear()
            for session in self._sessions.values():
                self._detach(session)
            await sender.close()

    def _detach(self, session: ProducerSession) -> None:
        session.standing = AttachState.AWAY
        session.lose(session.window.on_break())
        self._leave_hole(session)

    async def _send(self, link: _Link) -> None:
        while True:
            pause_ms = None
            while link.leaving is None:
                frame, pause_ms = self._next_frame(link)
                if frame is None:
                    break
                try:
                    await link.stream.send(frame)
                except Refused:
                    # The receiving task notices the failure too.
                    return
            # Wait briefly for outstanding responses, whose batches would otherwise be cut.
            if link.leaving is not None:
                await self._env.runtime.sleep_ms(LEAVE_MS)
                link.stream.cut()
                return
            await self._wakeup.wait(pause_ms)
            self._dirty.update(self._resting)
            self._resting.clear()

    def _next_frame(self, link: _Link) -> tuple[ProduceUp | None, float | None]:
        """Return the next frame to send, or None and the delay after which to check again."""
        for key in self._keep_alives:
            del self._keep_alives[key]
            return KeepAlive(session=key[0], txn_number=key[1]), None
        now_ms = self._env.runtime.monotonic_ms()
        pauses: list[float] = []
        while self._dirty:
            number = next(iter(self._dirty))
            session = self._sessions[number]
            if session.standing is not AttachState.ATTACHED:
                del self._dirty[number]
                if self._may_attach(session, now_ms, pauses):
                    session.standing = AttachState.ATTACHING
                    return session.attach(), None
                continue
            session.fail_broken()
            draft = session.window.next_draft(now_ms)
            if draft is None or (link.rate_bytes_s == REJECT and not _may_pass_reject(draft)):
                del self._dirty[number]
                pause_ms = session.window.paused_ms(now_ms)
                if draft is not None or pause_ms > 0:
                    self._resting[number] = None
                if pause_ms > 0:
                    pauses.append(pause_ms)
                continue
            window = session.window
            is_merging = window.is_behind and len(window.waiting) > 1 and draft.may_merge
            merged_bytes = link.merged_bytes(session) if is_merging else 0
            wait_ms = self._wait_ms(link, draft, merged_bytes, now_ms)
            if wait_ms is None and window.waiting:
                window.is_behind = True
            if wait_ms is None or wait_ms > 0:
                return None, min([*pauses, *([] if wait_ms is None else [wait_ms])], default=None)
            del self._dirty[number]
            # Move the session to the back, so that the sessions take turns.
            self._dirty[number] = None
            if is_merging:
                session.merge(draft, self._merge_limits(merged_bytes))
            if frame := self._launch(link, session, draft, now_ms):
                return frame, None
        return None, min(pauses, default=None)

    def _may_attach(self, session: ProducerSession, now_ms: float, pauses: list[float]) -> bool:
        is_waiting = session.ended_by is None and session.standing is AttachState.AWAY
        # Wait for the ephemerals too. Their refusals carry no sequence number, so they would be
        # mistaken for a refusal of the attach.
        if not (is_waiting and session.window.is_quiet and not session.window.ephemerals):
            return False
        left_ms = session.attach_at_ms - now_ms
        if left_ms > 0:
            self._resting[session.number] = None
            pauses.append(left_ms)
        return left_ms <= 0

    def _merge_limits(self, size_bytes: int) -> merging.MergeLimits:
        count = min(merging.MOST_MESSAGES, self._env.settings.batch_max_messages)
        return merging.MergeLimits(size_bytes, count, self._env.timeout_ms * merging.DEADLINE_SHARE)

    def _wait_ms(self, link: _Link, draft: Draft, merged_bytes: int, now_ms: float) -> float | None:
        """Return the delay before this batch may be sent, or None if it must wait for credit."""
        out_bytes = link.out_bytes
        if out_bytes and out_bytes + max(draft.size_bytes, merged_bytes) > link.credit_bytes:
            return None
        is_new = draft.sequence < 0
        return max(0.0, link.next_at_ms - now_ms) if is_new and link.rate_bytes_s > 0 else 0.0

    def _launch(
        self, link: _Link, session: ProducerSession, draft: Draft, now_ms: float
    ) -> ProduceUp | None:
        if draft.sequence < 0 and link.rate_bytes_s > 0:
            took_ms = draft.size_bytes / link.rate_bytes_s * 1000
            link.next_at_ms = max(now_ms, link.next_at_ms) + took_ms
        session.window.sent(draft)
        link.launched(session.number, draft.size_bytes)
        if not link.knows_delays and any(map(has_delay, draft.messages)):
            # The queues of an older leader would deliver them at once.
            self._refuse(link, session, draft, delays.BELOW_LEVEL)
            return None
        if not draft.conditions:
            return draft.frame(session.number, session.vcid, session.grant_tick)
        frame = draft.conditional_frame(
            session.number, session.origin, session.grant_tick, is_whole=session.is_whole_channel
        )
        if link.guards_keys or not frame.needs_agreement:
            return frame
        # An older leader would judge the conditions without that agreement.
        self._refuse(link, session, draft, BELOW_LEVEL)
        return None

    def _refuse(self, link: _Link, session: ProducerSession, draft: Draft, why: Refusal) -> None:
        self._on_refused(
            link, BatchRefused(session=session.number, sequence=draft.sequence, refusal=why)
        )

    # --- responses ---

    def _take(self, link: _Link, frame: ProduceDown) -> None:
        match frame:
            case Ack():
                self._on_ack(link, frame)
            case BatchRefused():
                self._on_refused(link, frame)
            case Attached():
                session = self._sessions.get(frame.session)
                if session is not None and session.standing is AttachState.ATTACHING:
                    self._on_attached(session, frame)
            case Credit():
                link.credit_bytes += frame.size_bytes
                self._wakeup.wake()
            case Rate():
                link.rate_bytes_s = frame.rate_bytes_s
                self._wakeup.wake()
            case Close():
                link.leave(moved(link.entry))
                self._wakeup.wake()
            case Moved() | Closed():
                raise Refused(moved(link.entry))

    def _on_ack(self, link: _Link, ack: Ack) -> None:
        credit_bytes = link.answered(ack.session)
        session = self._sessions.get(ack.session)
        if session is None:
            return
        if credit_bytes != session.credit_bytes:
            session.follow_credit(credit_bytes)
        draft = session.window.on_ack(ack.sequence)
        if draft is not None:
            self._route.worked()
            if type(ack) is ConflictAck:
                session.acknowledge_with_conflicts(draft, ack, link.entry.term)
            else:
                session.acknowledge(draft, ack, link.entry.term)
            for overtaken in session.window.take_overtaken(draft):
                text = "an ephemeral message was dropped, because the channel was over its rate"
                session.fail(overtaken, Overloaded(f"{session.what}: {text}; send more slowly"))
        self._wake(session)

    def _on_refused(self, link: _Link, frame: BatchRefused) -> None:
        session = self._sessions.get(frame.session)
        refusal = frame.refusal
        now_ms = self._env.runtime.monotonic_ms()
        if session is not None and session.standing is AttachState.ATTACHING:
            self._on_attach_refused(link, session, refusal, now_ms)
            return
        link.answered(frame.session)
        if session is None:
            return
        draft, verdict = session.window.on_refused(
            frame.sequence, refusal, now_ms,
            is_anonymous=session.is_anonymous and not session.transactions,
        )  # fmt: skip
        if draft is None:
            return
        if refusal.kind is not ErrorCode.GAP and not draft.ephemeral:
            session.obstacle = refusal
        self._wake(session)
        match verdict:
            case BatchVerdict.DROP:
                session.fail_refused(draft, refusal)
                self._leave_hole(session)
            case BatchVerdict.RENEW:
                session.standing = AttachState.AWAY
                if session.window.outdated_by:
                    session.on_outdated()
            case BatchVerdict.END:
                self._end(session, draft.refusal or refusal)
            case BatchVerdict.REROUTE:
                link.leave(refusal)

    def _on_attached(self, session: ProducerSession, frame: Attached) -> None:
        why = session.on_attached(frame)
        if why is not None:
            self._end(session, why)
        self._wake(session)

    def _on_attach_refused(
        self, link: _Link, session: ProducerSession, refusal: Refusal, now_ms: float
    ) -> None:
        session.standing = AttachState.AWAY
        if refusal.kind is ErrorCode.EXPIRED:
            why = session.on_forgotten(refusal.message)
            if why is not None:
                self._end(session, why)
        elif refusal.kind in ROUTING:
            link.leave(refusal)
            self._wakeup.wake()
        elif refusal.kind in HANDLED:
            session.attach_at_ms = now_ms + (refusal.after_ms or RETRY_MS)
            self._wake(session)
        else:
            self._end(session, refusal)

    def _leave_hole(self, session: ProducerSession) -> None:
        why = session.leave_hole()
        if why is not None:
            self._end(session, why)

    # --- commits whose session ended before their response ---

    def _end(self, session: ProducerSession, refusal: Refusal) -> None:
        """End the session, and ask the leader about the commits that may have been written."""
        commits = session.window.take_unknown_commits()
        session.end(refusal)
        if commits:
            work = self._ask(session, commits, refusal)
            session.asking = self._scope.background(work, "describe transactions")

    async def _ask(self, session: ProducerSession, commits: list[Draft], refusal: Refusal) -> None:
        try:
            while commits:
                outcome = await self._describe(session, commits[0], refusal)
                draft = commits.pop(0)
                if isinstance(outcome, Ack):
                    session.acknowledge(draft, outcome, 0)
                else:
                    session.fail(draft, outcome)
        finally:
            # Commits are left over if the producer was closed in the meantime.
            for draft in commits:
                session.fail(draft, unknown(refusal, session.what))

    async def _describe(
        self, session: ProducerSession, draft: Draft, refusal: Refusal
    ) -> Ack | WoodpeckerError:
        request = DescribeTransaction(
            pchannel=self._pchannel,
            producer=session.producer,
            epoch=session.epoch,
            txn_number=draft.txn,
            vcid=session.vcid,
        )
        try:
            found = await ask_owner(self._env, self._pchannel, request, session.what)
        except WoodpeckerError:
            return unknown(refusal, session.what)
        position = found.position
        if found.state == "committed" and position is not None:
            return Ack(
                session=session.number, sequence=draft.sequence, low=position.low,
                seq=position.seq, tick=position.tick, count=0,
            )  # fmt: skip
        if found.state == "aborted":
            text = f"{session.what}: the transaction is aborted ({found.reason}); run it again"
            return Aborted(text, reason=found.reason)
        text = f"{session.what}: {refusal.message}; the transaction is {found.state}"
        return OutcomeUnknown(f"{text}; whether it is or will be committed is not known")

    # --- deadlines ---

    async def _watch_deadlines(self) -> None:
        while True:
            now_ms = self._env.runtime.monotonic_ms()
            # A draft that is queued from now on cannot be due before this.
            due_ms = now_ms + self._env.timeout_ms
            for session in list(self._sessions.values()):
                session.give_up_late(now_ms, self._route.refusal)
                self._leave_hole(session)
                due_ms = min([due_ms, *(draft.deadline_ms for draft in session.window.drafts())])
            await self._earlier_deadline.wait(max(1.0, due_ms - now_ms))


def _may_pass_reject(draft: Draft) -> bool:
    """Return whether a draft may be sent while the node rejects writes.

    Commits and aborts may, and so may repeats, which need their response.
    """
    return draft.commit or draft.abort or draft.sequence >= 0
