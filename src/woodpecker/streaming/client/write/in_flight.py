"""The pure rules of one producer session: which batch goes next, and what a response means.

Drafts wait in a queue until they are sent as batches. A batch has a sequence number, and is in
flight until it gets a response.

- [C1] A batch is sent only after all earlier ones. After a stream breaks, every unanswered batch is
  sent again, oldest first, before any new one.
- [C2] A batch that was unanswered when its stream ended *was cut*. Its outcome stays unknown even
  if a later attempt is refused, because a repeat may be refused for its epoch although the first
  attempt was written. Only its session's response to a repeat settles it. The exceptions are
  ``ABORTED`` and a finished channel: they rest on a record in the log, so no attempt of the batch
  is ever visible.
- [C3] Dropping a batch leaves a hole in the sequence numbers, and the node refuses all later
  batches with GAP. They are renumbered once each has its response, and only if none of them was
  cut, because a copy that a leader still buffers under the old number would be written twice.
  Otherwise the session is abandoned.
- A batch whose outcome is still unknown at its deadline can stay in flight as an *orphan*, for
  which no caller waits. It keeps its number, so C1 and C2 still order it and write it at most once.
  It is sent again only when a later batch needs it out of the way, and never in a new session.
- If a batch of several calls is refused as invalid, its parts take its place before the hole
  is closed. No more than ``IN_FLIGHT`` batches are ever unanswered, however many are numbered.
- [C962] A batch that is refused for an outdated number of partitions is not in the log, and no later
  one can be written while its sequence number is unused. So the session is abandoned, and its
  producer may send them all to other partitions. Until then, nothing that is in flight moves.
- Drafts that have had to wait for room may leave as one batch, by the rules of ``merging.py``.
- A transaction that has lost a batch loses all its later batches except the abort, so that no part
  of it is ever committed.
"""

import math
from collections import deque
from collections.abc import Iterator
from dataclasses import field
from enum import Enum, auto
from itertools import islice, takewhile
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.connection.failures import ROUTING, WAITING
from woodpecker.streaming.client.messages import Item, to_columns
from woodpecker.streaming.client.write.conditions import Call, columns_of
from woodpecker.streaming.client.write.merging import MergeLimits, traits_of
from woodpecker.streaming.core.refusals import CONDITIONAL, FINISHED, GROWN, ErrorCode, Refusal
from woodpecker.streaming.core.values import PartitionId
from woodpecker.streaming.frames import Batch, ConditionalBatch

CUT_BYTES = 256 << 10  # an open draft closes at this size
IN_FLIGHT = 16
RETRY_MS = 100  # after a LATER that does not say when
NO_TXN = -1


@dataclass(slots=True, kw_only=True, eq=False)
class Draft:
    """The messages and flags of one batch, and its state on the way to the leader.

    The session manages ``waiters``, and charges ``size_bytes`` to the producer's queue.
    """

    messages: list[Item]
    size_bytes: int
    deadline_ms: float
    waiters: list[Any] = field(default_factory=list)
    txn: int = NO_TXN
    begin: bool = False
    commit: bool = False
    abort: bool = False
    join: bool = False
    ephemeral: bool = False
    keep_alive_ms: int = 0
    is_open: bool = False  # accepts more messages
    sequence: int = -1
    is_out: bool = False  # sent on the current stream and not answered yet
    # The outcome is unknown: the stream ended before the response, or the leader could not tell.
    was_cut: bool = False
    refusal: Refusal | None = None  # the last refusal that it received
    is_submitted: bool = False  # holds a message from ``submit``, whose future may be ignored
    is_orphan: bool = False
    divided_by: int = 0  # the number of partitions that its keys were divided by, if that matters
    conditions: list[Call] | None = None  # of those of its calls that have one
    barred: dict[bytes, WoodpeckerError] | None = None  # keys that have failed before it [C1265]

    def takes(self, other: Draft) -> bool:
        """Return whether ``other`` can be merged into this draft."""
        return (
            self.is_open
            and self.txn == other.txn
            and self.divided_by == other.divided_by
            and self.ephemeral == other.ephemeral
            and not (other.abort or other.begin or other.join)
            and (other.is_open or other.commit)
            and self.size_bytes + other.size_bytes <= CUT_BYTES
        )

    def add(self, other: Draft) -> None:
        """Merge ``other`` into this draft. The caller has checked ``takes``."""
        if other.conditions:
            self.conditions = self.conditions or []
            for first, count, own in other.conditions:
                self.conditions.append((len(self.messages) + first, count, own))
        self.messages += other.messages
        self.waiters += other.waiters
        self.size_bytes += other.size_bytes
        self.commit = other.commit
        self.is_open = other.is_open and self.size_bytes < CUT_BYTES

    @property
    def may_merge(self) -> bool:
        """Whether it was never sent, and is stored outside a transaction and has no conditions [C901]."""
        return self.sequence < 0 and self.txn == NO_TXN and not (self.ephemeral or self.conditions)

    def conditional_frame(
        self, session: int, origin: PartitionId, grant_tick: int, *, is_whole: bool
    ) -> ConditionalBatch:
        """Return the frame in which a draft with conditions is sent."""
        calls = self.conditions or ()
        waits_ms = [own.waited_ms for _, _, own in calls]
        urgent = waits_ms.index(max(waits_ms))
        return ConditionalBatch(
            session=session,
            sequence=self.sequence,
            vcid=origin.vcid,
            messages=to_columns(self.messages),
            conditions=columns_of(calls, origin.number),
            is_whole_channel=is_whole,
            urgent=urgent,
            waited_ms=waits_ms[urgent],
            reserve_ms=calls[urgent][2].reserve_ms,
            divided_by=self.divided_by,
            grant_tick=grant_tick,
        )

    def frame(self, session: int, vcid: int, grant_tick: int) -> Batch:
        """Return the frame in which this draft is sent."""
        messages = to_columns(self.messages)
        return Batch(
            session=session,
            sequence=self.sequence,
            vcid=vcid,
            messages=messages,
            divided_by=self.divided_by if messages.keys or self.commit else 0,
            txn_number=self.txn,
            begin=self.begin,
            commit=self.commit,
            abort=self.abort,
            join=self.join,
            ephemeral=self.ephemeral,
            keep_alive_ms=self.keep_alive_ms,
            grant_tick=grant_tick,
        )


class BatchVerdict(Enum):
    """What becomes of a batch and its session after a refusal."""

    AGAIN = auto()  # send it to the same leader again after a pause
    REROUTE = auto()  # send it to the leader that a newer map names
    DROP = auto()  # drop this batch and continue the session
    RENEW = auto()  # start a new session; no pending batch of this one can be in the log
    END = auto()  # end the session


def judge(draft: Draft, refusal: Refusal, *, may_renew: bool) -> BatchVerdict:
    """Decide what follows from a refusal of ``draft``.

    Args:
        may_renew: whether the session is anonymous and none of its batches was cut.
    """
    match refusal.kind:
        case kind if kind in ROUTING:
            return BatchVerdict.REROUTE
        case kind if kind is ErrorCode.GAP or kind in WAITING:
            return BatchVerdict.AGAIN
        case ErrorCode.EXPIRED if may_renew:
            return BatchVerdict.RENEW
    # No part of an aborted transaction is ever visible, whatever was written.
    if refusal.kind is ErrorCode.ABORTED:
        return BatchVerdict.DROP
    if draft.was_cut:
        return BatchVerdict.END
    if refusal.reason != CONDITIONAL and refusal.kind in (
        ErrorCode.STALE_PRODUCER,
        ErrorCode.EXPIRED,
        ErrorCode.GONE,
        ErrorCode.DENIED,
    ):
        return BatchVerdict.END
    return BatchVerdict.DROP


class InFlightWindow:
    """Keeps the drafts of one session in order, from queueing until their outcome is known."""

    def __init__(self) -> None:
        self.waiting: deque[Draft] = deque()
        self.flying: deque[Draft] = deque()  # numbered and not acknowledged yet
        self.ephemerals: deque[Draft] = deque()  # sent; their responses come in order
        self.expected = 0  # the next sequence number to be acknowledged
        self.is_forgotten = False  # start a new session once all responses are in
        self.is_behind = False  # the waiting drafts have found the window or the credit full
        self.accepted_bytes = 0  # since the leader last said to wait
        self.follows_growth = False  # its producer moves the drafts of an outdated session
        self.outdated_by = 0  # the number of partitions with which the leader has refused it [C962]
        self.holds_back = False  # no waiting draft is sent, because its keys are about to move
        self.has_barred = False  # some draft may have barred keys
        self._next = 0
        self._hole_at: int | None = None  # the lowest sequence number that was dropped
        self._broken: set[int] = set()  # transactions that lost a batch
        self._paused_until_ms = 0.0
        self._is_throttled = False  # an ephemeral batch has been told to wait

    # --- queueing ---

    def put(self, draft: Draft) -> Draft:
        """Queue a draft behind all others. Return it, or the draft into which it was merged."""
        if self.waiting and self.waiting[-1].takes(draft):
            self.waiting[-1].add(draft)
        else:
            self.waiting.append(draft)
        return self.waiting[-1]

    def open_for(self, size_bytes: int, divided_by: int) -> Draft | None:
        """Return the last draft if a stored message of that size fits without closing it."""
        if not self.waiting:
            return None
        tail = self.waiting[-1]
        is_plain = tail.is_open and tail.txn == NO_TXN and not tail.ephemeral
        fits = tail.size_bytes + size_bytes < CUT_BYTES and tail.divided_by == divided_by
        return tail if is_plain and fits else None

    @property
    def is_empty(self) -> bool:
        """Whether no draft is queued or in flight."""
        return not (self.waiting or self.flying or self.ephemerals)

    @property
    def has_cut(self) -> bool:
        """Whether the outcome of some batch is unknown."""
        return any(draft.was_cut for draft in self.flying)

    @property
    def is_quiet(self) -> bool:
        """Whether every numbered batch that was sent has received its response."""
        return not any(draft.is_out for draft in self.flying)

    @property
    def is_stuck(self) -> bool:
        """Whether a batch after the hole was cut, so that the hole cannot be closed [C3].

        That batch may still reach the leader under its old number. With a new number it could be
        written twice.
        """
        at = self._hole_at
        return at is not None and any(d.was_cut and d.sequence > at for d in self.flying)

    def leave_hole(self, *, may_renew: bool) -> bool:
        """Abandon a stuck session. The batches after the hole can never be written in it.

        Returns: True if a new session should send them, which needs ``may_renew`` and no cut or
            unanswered batch before the hole. False if the producer must end.
        """
        at = self._hole_at
        assert at is not None
        for draft in self.flying:
            draft.was_cut = draft.was_cut and draft.sequence < at
        # If such a batch were cut later, this session would resume and close the hole after all.
        is_unanswered = any(draft.is_out and draft.sequence < at for draft in self.flying)
        self.is_forgotten = may_renew and not (self.has_cut or is_unanswered)
        return self.is_forgotten

    def begin(self, next_sequence: int) -> None:
        """Start a new session, and renumber all unacknowledged batches for it."""
        assert self.is_quiet
        self.expected = next_sequence
        self.is_forgotten = False
        # The new session could not recognize an orphan that the old one has written.
        self.flying = deque(draft for draft in self.flying if not draft.is_orphan)
        self._renumber()

    def on_expired(self) -> None:
        """Note that the leader refuses this session, so no orphan can be written from now on [C8]."""
        for draft in self.flying:
            draft.was_cut = draft.was_cut and not draft.is_orphan

    def drafts(self) -> Iterator[Draft]:
        """Yield the ephemerals that were sent, and then all drafts but orphans, oldest first."""
        yield from self.ephemerals
        yield from (draft for draft in self.flying if not draft.is_orphan)
        yield from self.waiting

    # --- sending ---

    def next_draft(self, now_ms: float) -> Draft | None:
        """Return the draft to send next, or None. It stays here until ``sent`` is called."""
        if self.is_forgotten or self.outdated_by:
            return None
        if self._hole_at is not None and not self._close_hole():
            return None
        # The program may have turned to a new producer, and sent these messages again there.
        if not self.waiting and self.flying and self.flying[-1].is_orphan:
            return None
        for draft in islice(self.flying, IN_FLIGHT):
            if not draft.is_out:
                return draft if now_ms >= self._paused_until_ms else None
        # While an orphan is unanswered, any batch that is sent would end up in doubt as well.
        if not self.waiting or self.holds_back or (self.flying and self.flying[0].is_orphan):
            return None
        head = self.waiting[0]
        # Ephemerals have no sequence number, so a later batch could pass one that is refused.
        if self._is_throttled and (self.ephemerals or now_ms < self._paused_until_ms):
            return None
        if len(self.ephemerals if head.ephemeral else self.flying) >= IN_FLIGHT:
            self.is_behind = True
            return None
        is_closed = not head.is_open or len(self.waiting) > 1
        return head if is_closed or not (self.flying or self.ephemerals) else None

    def merge(self, head: Draft, limits: MergeLimits) -> list[tuple[int, Draft]]:
        """Add the drafts that follow to the next one, just before it is sent [C901].

        Returns: each added draft, whose waiters the caller must move, and the index of its first
            message in ``head``.
        """
        if not head.may_merge or head.size_bytes >= limits.size_bytes:
            return []
        keys, frame_bytes = traits_of(head.messages, head.size_bytes)
        latest_ms, count = head.deadline_ms + limits.slack_ms, len(head.messages)
        added: list[tuple[int, Draft]] = []
        for draft in islice(self.waiting, 1, None):
            if (
                keys is None
                or not draft.may_merge
                or draft.divided_by != head.divided_by
                or draft.deadline_ms > latest_ms
                or count + len(draft.messages) > limits.messages
                or frame_bytes + draft.size_bytes > limits.size_bytes
            ):
                break
            own = traits_of(draft.messages, draft.size_bytes)
            frame_bytes += own.frame_bytes
            if own.keys is not keys or frame_bytes > limits.size_bytes:
                break
            added.append((count, draft))
            count += len(draft.messages)
        for _, draft in added:
            del self.waiting[1]
            head.messages += draft.messages
            head.size_bytes += draft.size_bytes
            head.deadline_ms = draft.deadline_ms
            head.is_submitted |= draft.is_submitted
        return added

    def sent(self, draft: Draft) -> None:
        """Mark the draft as sent, and give it a sequence number if it needs one."""
        if draft.sequence < 0:
            self.waiting.popleft()
            draft.is_open = False
            if not self.waiting:
                self.is_behind = False
            if draft.ephemeral:
                self.ephemerals.append(draft)
            else:
                draft.sequence = self._next
                self._next += 1
                self.flying.append(draft)
        draft.is_out = True

    def paused_ms(self, now_ms: float) -> float:
        """Return how much longer sending must pause after a refusal, or 0."""
        return max(0.0, self._paused_until_ms - now_ms)

    # --- responses ---

    def on_ack(self, sequence: int) -> Draft | None:
        """Return the batch that is now durable, or None for a duplicate or out-of-order ack."""
        if sequence < 0:
            return self.ephemerals.popleft() if self.ephemerals else None
        draft = next((d for d in self.flying if d.is_out and d.sequence == sequence), None)
        if draft is None:
            return None
        draft.is_out = False
        if draft is not self.flying[0]:
            # An earlier batch was written from an old stream after its repeat was refused. Both
            # batches are in the log, and sending them again gets their acks in order.
            draft.was_cut = True
            return None
        self.flying.popleft()
        self.expected = sequence + 1
        self.accepted_bytes += draft.size_bytes
        if draft.abort:
            self._broken.discard(draft.txn)
        return draft

    def on_refused(
        self, sequence: int, refusal: Refusal, now_ms: float, *, is_anonymous: bool
    ) -> tuple[Draft | None, BatchVerdict]:
        """Handle a refusal. Return the batch, or None if it was not awaited, and the verdict.

        With the verdict DROP, the batch has already been removed from the window.
        """
        if sequence < 0:
            return self._on_ephemeral_refused(refusal, now_ms)
        draft = next((d for d in self.flying if d.is_out and d.sequence == sequence), None)
        if draft is None:
            return None, BatchVerdict.AGAIN
        draft.is_out = False
        if refusal.kind is ErrorCode.GAP and 0 <= refusal.expected < self.expected:
            # The leader does not know batches that were acknowledged, so the session is lost.
            refusal = Refusal(kind=ErrorCode.EXPIRED, message=refusal.message)
        draft.refusal = refusal
        is_outdated = refusal.reason == GROWN and refusal.actual > draft.divided_by
        if is_outdated and self.follows_growth and draft.txn == NO_TXN:
            return draft, self._on_outdated(draft, refusal.actual)
        if refusal.kind is ErrorCode.EXPIRED:
            self.on_expired()
        elif refusal.reason == FINISHED:
            self._on_finished(sequence)
        verdict = judge(draft, refusal, may_renew=is_anonymous and not self.has_cut)
        if refusal.kind is ErrorCode.UNKNOWN:
            draft.was_cut = True
        elif refusal.kind in WAITING:
            self.accepted_bytes = 0
            self._paused_until_ms = now_ms + (refusal.after_ms or RETRY_MS)
        elif refusal.kind is ErrorCode.GAP and draft is self.flying[0]:
            self._paused_until_ms = max(self._paused_until_ms, now_ms + RETRY_MS)
        if verdict is BatchVerdict.DROP:
            self.drop(draft)
        elif verdict is BatchVerdict.RENEW:
            self.is_forgotten = True
        return draft, verdict

    def _on_finished(self, sequence: int) -> None:
        """End the doubt about this batch and later ones: the leader lacks them for good [C1800]."""
        for draft in self.flying:
            if draft.sequence >= sequence:
                draft.was_cut = False

    def _on_outdated(self, draft: Draft, count: int) -> BatchVerdict:
        """Abandon the session once every earlier batch has its response [C962]."""
        if draft is not self.flying[0]:
            return BatchVerdict.AGAIN
        for later in self.flying:
            later.was_cut = False
        self.is_forgotten, self.outdated_by = True, count
        return BatchVerdict.RENEW

    @property
    def is_settled(self) -> bool:
        """Whether no batch for which a caller waits can still be written in this session [C962]."""
        return self.is_quiet if self.outdated_by else all(draft.is_orphan for draft in self.flying)

    def take_unwritten(self) -> list[Draft]:
        """Remove and return the drafts of a settled window, oldest first, as if they were new."""
        taken = [other for other in (*self.flying, *self.waiting) if not other.is_orphan]
        self.waiting.clear()
        if self.outdated_by:
            self.flying.clear()
            self._renumber()
            self.outdated_by = 0
        for draft in taken:
            if draft.sequence >= 0:
                draft.sequence, draft.was_cut, draft.refusal = -1, False, None
        return taken

    def _on_ephemeral_refused(
        self, refusal: Refusal, now_ms: float
    ) -> tuple[Draft | None, BatchVerdict]:
        draft = self.ephemerals.popleft() if self.ephemerals else None
        if draft is None or refusal.kind is not ErrorCode.LATER:
            return draft, BatchVerdict.DROP
        # A retry was the first in line. Any other batch was sent after those refused before it.
        self.waiting.insert(0 if draft.refusal else len(self._refused_ephemerals()), draft)
        draft.is_out, draft.refusal = False, refusal
        self._is_throttled = True
        self._paused_until_ms = now_ms + (refusal.after_ms or RETRY_MS)
        return draft, BatchVerdict.AGAIN

    def _refused_ephemerals(self) -> list[Draft]:
        return list(takewhile(lambda draft: draft.ephemeral and draft.refusal, self.waiting))

    def take_overtaken(self, accepted: Draft) -> list[Draft]:
        """Remove and return the refused ephemerals that would now arrive after a later one."""
        if not accepted.ephemeral or accepted.refusal is not None:
            return []
        return [self.waiting.popleft() for _ in self._refused_ephemerals()]

    def on_break(self) -> list[Draft]:
        """Mark all unanswered batches as cut after a stream ends. Return the lost ephemerals."""
        for draft in self.flying:
            draft.was_cut = (draft.was_cut or draft.is_out) and not self.outdated_by
            draft.is_out = False
        self.is_forgotten = self.is_forgotten and not self.has_cut
        lost, self.ephemerals = list(self.ephemerals), deque()
        return lost

    # --- dropping batches ---

    def drop(self, draft: Draft) -> None:
        """Drop a batch that is certainly not in the log."""
        if draft.sequence < 0:
            self.waiting.remove(draft)
        else:
            self.flying.remove(draft)
            at = self._hole_at
            self._hole_at = draft.sequence if at is None else min(at, draft.sequence)
        if draft.abort:
            self._broken.discard(draft.txn)
        elif draft.txn != NO_TXN:
            self._broken.add(draft.txn)

    def put_back(self, parts: list[Draft]) -> None:
        """Put parts of the batch that was just dropped in its place. They have its number."""
        for part in parts:
            at = sum(draft.sequence <= part.sequence for draft in self.flying)
            self.flying.insert(at, part)

    def bar(self, failed: Draft, keys: dict[bytes, WoodpeckerError]) -> None:
        """Mark the drafts behind one that was dropped, whose messages with these keys must fail."""
        flying = [draft for draft in self.flying if 0 <= failed.sequence < draft.sequence]
        for draft in (*flying, *self.waiting):
            draft.barred, draft.is_open = keys | draft.barred if draft.barred else keys, False
            self.has_barred = True

    def take_barred(self) -> list[Draft]:
        """Return the marked drafts that are certainly not in the log. The caller unmarks them."""
        marked = [draft for draft in (*self.flying, *self.waiting) if draft.barred]
        taken = [draft for draft in marked if not (draft.is_out or draft.was_cut)]
        self.has_barred = len(taken) < len(marked)
        return taken

    def replace(self, draft: Draft, part: Draft) -> None:
        """Put a part of a draft in its place."""
        drafts = self.waiting if draft.sequence < 0 else self.flying
        drafts[drafts.index(draft)] = part

    def take_broken(self) -> list[Draft]:
        """Remove and return the drafts of transactions that have lost a batch.

        Aborts, and batches that await a response, stay in the window.
        """
        if not self._broken:
            return []
        taken = [
            draft
            for draft in (*self.flying, *self.waiting)
            if draft.txn in self._broken and not draft.is_out and not draft.abort
        ]
        for draft in taken:
            self.drop(draft)
        return taken

    def orphan_late(self, now_ms: float) -> list[Draft]:
        """Turn the late batches into orphans if one may have been written, and return them.

        It returns none if the session must end instead. That is so for a transaction, and while
        submitted messages are pending, because their sender might not notice a gap.
        """
        late = [draft for draft in self.flying if draft.deadline_ms <= now_ms]
        if (
            not any(draft.is_out or draft.was_cut for draft in late)
            or any(draft.txn != NO_TXN for draft in late)
            or any(draft.is_submitted for draft in self.drafts())
        ):
            return []
        for draft in late:
            draft.is_orphan, draft.deadline_ms = True, math.inf
        return late

    def late(self, now_ms: float) -> tuple[list[Draft], bool]:
        """Remove the drafts that are past their deadline, if none of them can have been written.

        Returns: those drafts and False. If one may have been written, an empty list and True, and
            the session must end.
        """
        late = [d for d in (*self.flying, *self.waiting) if d.deadline_ms <= now_ms]
        if any(draft.is_out or draft.was_cut for draft in late):
            return [], True
        for draft in late:
            self.drop(draft)
        return late, False

    def take_unknown_commits(self) -> list[Draft]:
        """Remove and return the commits that may be written, so their outcome can be queried."""
        taken = [d for d in self.flying if d.commit and (d.is_out or d.was_cut)]
        for draft in taken:
            self.flying.remove(draft)
        return taken

    def end(self) -> list[Draft]:
        """Empty the window when the session ends, and return its drafts, oldest first."""
        drafts = list(self.drafts())
        self.waiting.clear()
        self.flying.clear()
        self.ephemerals.clear()
        return drafts

    def _close_hole(self) -> bool:
        if not self.is_quiet or self.is_stuck:
            return False
        self._renumber()
        return True

    def _renumber(self) -> None:
        for number, draft in enumerate(self.flying, self.expected):
            draft.sequence = number
        self._next = self.expected + len(self.flying)
        self._hole_at = None
