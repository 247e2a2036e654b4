"""The session of one producer: its drafts, and the callers that wait for their outcome."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from enum import Enum, auto
from functools import partial
from itertools import count as count_from
from itertools import repeat
from typing import Any

from woodpecker.base.runtime.senders import Submissions
from woodpecker.errors import (
    Closed,
    InvalidRequest,
    NotWritten,
    OutcomeUnknown,
    Overloaded,
    WoodpeckerError,
)
from woodpecker.streaming.client.connection.failures import as_error, unknown, unwritten
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import Item, as_message
from woodpecker.streaming.client.write.byte_semaphore import ByteSemaphore
from woodpecker.streaming.client.write.conditions import Condition, conflict
from woodpecker.streaming.client.write.dividing import divide
from woodpecker.streaming.client.write.failed_keys import FailedKeys, behind, is_own_fault, key_of
from woodpecker.streaming.client.write.in_flight import IN_FLIGHT, NO_TXN, Draft, InFlightWindow
from woodpecker.streaming.client.write.merging import MOST_BYTES, MergeLimits
from woodpecker.streaming.core.channels.partitioning import common_partition
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import PartitionId, Position, position_in, positions
from woodpecker.streaming.frames import Ack, Attach, Attached, ConflictAck

QUEUE_BYTES = 32 << 20
# The queue grows by as much as a session's credit exceeds this, up to what its batches can hold.
USUAL_CREDIT_BYTES, USABLE_CREDIT_BYTES = 16 << 20, IN_FLIGHT * MOST_BYTES
_OUTDATED = -1  # in place of a partition that a call's bookmark is too old to have

Result = Position | list[Position] | None


class Waiter:
    """A caller that waits for ``count`` messages of a draft, from the index ``first`` on.

    If ``count`` is None, the caller waits for one message and gets a position instead of a list.
    """

    __slots__ = ("count", "first", "future")

    def __init__(self, future: asyncio.Future[Result], first: int, count: int | None) -> None:
        self.future = future
        self.first = first
        self.count = count

    def resolve(self, draft: Draft, ack: Ack, term: int, origin: PartitionId) -> None:
        """Complete the future, now that the draft is acknowledged."""
        if self.future.done():
            return
        if draft.ephemeral or (draft.txn != NO_TXN and not draft.commit):
            self.future.set_result(None)
        elif draft.txn != NO_TXN:
            self.future.set_result(position_in(origin, ack.seq, 0, ack.tick, ack.low, term))
        elif self.count is None:
            seq, tick = ack.seq + self.first, ack.tick + self.first
            self.future.set_result(position_in(origin, seq, 0, tick, ack.low, term))
        else:
            seq, tick = ack.seq + self.first, ack.tick + self.first
            self.future.set_result(positions(seq, tick, ack.low, term, self.count, origin=origin))

    def fail(self, error: WoodpeckerError, submissions: Submissions | None) -> None:
        """Fail the future with a copy of ``error``, unless it is already done."""
        if not self.future.done():
            self.future.set_exception(copy(error))
            if submissions is None:
                self.future.exception()  # so that asyncio logs nothing if nobody waits for it
            else:
                submissions.add_failed(self.future)


class Submitted:
    """The callers of ``submit`` for consecutive messages of a draft, from the index ``first`` on."""

    __slots__ = ("_first", "futures")

    def __init__(self, first: int) -> None:
        self._first = first
        self.futures: list[asyncio.Future[Result]] = []

    def resolve(self, draft: Draft, ack: Ack, term: int, origin: PartitionId) -> None:
        """Give each its position."""
        seq, tick, count = ack.seq + self._first, ack.tick + self._first, len(self.futures)
        found = positions(seq, tick, ack.low, term, count, origin=origin)
        for future, position in zip(self.futures, found, strict=True):
            if not future.done():
                future.set_result(position)

    def fail(self, error: WoodpeckerError, submissions: Submissions | None) -> None:
        """Fail them all."""
        for waiter in self.unmerged():
            waiter.fail(error, submissions)

    def unmerged(self) -> Iterator[Waiter]:
        """Yield a waiter for each."""
        return map(Waiter, self.futures, count_from(self._first), repeat(None))


class Merged:
    """The waiters of a draft whose messages now begin at the index ``first`` of another."""

    __slots__ = ("_first", "_waiters")

    def __init__(self, waiters: list[Waiter | Submitted | Flush], first: int) -> None:
        self._waiters = waiters
        self._first = first

    def resolve(self, draft: Draft, ack: Ack, term: int, origin: PartitionId) -> None:
        """Give them the response for the messages from theirs on."""
        own = Ack(
            session=ack.session, sequence=ack.sequence, seq=ack.seq + self._first,
            tick=ack.tick + self._first, count=ack.count - self._first, low=ack.low,
        )  # fmt: skip
        for waiter in self._waiters:
            waiter.resolve(draft, own, term, origin)

    def fail(self, error: WoodpeckerError, submissions: Submissions | None) -> None:
        """Fail them all."""
        for waiter in self._waiters:
            waiter.fail(error, submissions)

    def unmerged(self) -> Iterator[Waiter | Flush]:
        """Yield the waiters, with their indexes in the whole draft."""
        for waiter in _unmerged(self._waiters):
            if isinstance(waiter, Waiter):
                yield Waiter(waiter.future, waiter.first + self._first, waiter.count)
            else:
                yield waiter


def _unmerged(waiters: Sequence[Waiter | Submitted | Merged | Flush]) -> Iterator[Waiter | Flush]:
    for waiter in waiters:
        yield from waiter.unmerged() if isinstance(waiter, Merged | Submitted) else (waiter,)


class Flush:
    """Waits until several drafts all have an outcome, and then reports the first error, if any."""

    def __init__(self, drafts: Sequence[Draft]) -> None:
        self.future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._left = 0
        self._error: WoodpeckerError | None = None
        self.follow(drafts)

    def follow(self, drafts: Sequence[Draft]) -> None:
        """Wait for these drafts too."""
        self._left += len(drafts)
        for draft in drafts:
            draft.waiters.append(self)

    def resolve(self, draft: Draft, ack: Ack, term: int, origin: PartitionId) -> None:
        """Count a draft that was acknowledged."""
        self.forget_one()

    def fail(self, error: WoodpeckerError, submissions: Submissions | None) -> None:
        """Count a draft that failed, and keep the first error."""
        self._error = self._error or error
        self.forget_one()

    def forget_one(self) -> None:
        """Stop waiting for one draft, and finish if it was the last."""
        self._left -= 1
        if self._left or self.future.done():
            return
        if self._error is None:
            self.future.set_result(None)
        else:
            self.future.set_exception(copy(self._error))


def _awaited(queued: Iterable[Draft]) -> list[Draft]:
    """Leave out the messages of aborted transactions, whose callers know that they are lost."""
    drafts = list(queued)
    aborted = {draft.txn for draft in drafts if draft.abort}
    return [draft for draft in drafts if draft.abort or draft.txn not in aborted]


def _part_of(draft: Draft, calls: list[Waiter], numbers: Sequence[int]) -> Draft:
    """Return a draft with only those of a draft's calls that have these indexes."""
    part = Draft(
        messages=[], size_bytes=0, deadline_ms=draft.deadline_ms, sequence=draft.sequence,
        is_submitted=draft.is_submitted, ephemeral=draft.ephemeral, divided_by=draft.divided_by,
    )  # fmt: skip
    part.barred = draft.barred
    conditions = {first: own for first, _, own in draft.conditions or ()}
    for number in numbers:
        call = calls[number]
        if own := conditions.get(call.first):
            part.conditions = part.conditions or []
            part.conditions.append((len(part.messages), call.count or 1, own))
            part.size_bytes += own.size_bytes
        part.waiters.append(Waiter(call.future, len(part.messages), call.count))
        part.messages += draft.messages[call.first : call.first + (call.count or 1)]
    part.size_bytes += sum(as_message(item).size_bytes for item in part.messages)
    return part


class AttachState(Enum):
    """Whether a session is attached to the current stream."""

    AWAY = auto()
    ATTACHING = auto()
    ATTACHED = auto()


class ProducerSession:
    """Holds the state of one producer. The ``ProduceLane`` of its pchannel does the I/O for it.

    Attributes:
        number: identifies the session on the lane's streams.
        channel: the name of the channel, for error messages.
        origin: that of the positions which it returns. Its producer adds the partition's number.
        ended_by: the error that every later call raises, or None while the session is open.
        wake: tells its present lane that it may have something to send.
        credit_bytes: its part of the stream's credit, when it last got an ack.
        obstacle: the last refusal other than GAP, which is why later batches get GAP.
        submissions, failed_keys: keep the failures of ``submit``. Its producer replaces them.
        divided_by: the number of partitions by which new calls divide their keys, or 0 [C961].
        is_whole_channel: its producer takes each key's partition from the key alone [C1239].
        on_outdated: tells its producer that the leader has refused that number.
        queued_calls: counts the calls that were queued, other than aborts.
    """

    def __init__(
        self,
        env: Environment,
        *,
        number: int,
        channel: str,
        vcid: int,
        name: str | None,
        wake: Callable[[ProducerSession], None],
    ) -> None:
        self.number = number
        self.channel = channel
        self.vcid = vcid
        self.origin = PartitionId(vcid)
        self.is_anonymous = name is None
        self.producer = name or ""
        self.epoch = -1
        self.grant_tick = -1
        self.standing = AttachState.AWAY
        self.window = InFlightWindow()
        self.room = ByteSemaphore(QUEUE_BYTES)
        self.credit_bytes = 0
        self.obstacle: Refusal | None = None
        self.submissions = env.senders.new_submissions()
        self.failed_keys = FailedKeys(self.submissions)
        self.queued_calls = self.divided_by = 0
        self.is_whole_channel = False
        self.on_outdated: Callable[[], object] = int
        self._follows_credit = True
        self.new_future: Callable[[], asyncio.Future[Any]]
        # ``partial`` creates the future without the cost of a Python frame.
        self.new_future = partial(asyncio.Future, loop=asyncio.get_running_loop())
        self.opened: asyncio.Future[None] = self.new_future()
        self.ended_by: WoodpeckerError | None = None
        self.transactions: set[int] = set()  # the open transactions that have a batch
        self.attach_at_ms = 0.0
        self.asking: asyncio.Task[None] | None = None  # about its last commits, after it ended
        self.wake = wake
        self._env = env
        self._next_txn = 0
        self._slots = asyncio.Semaphore(env.settings.transactions_per_session)
        self._ended_txns = 0

    @property
    def what(self) -> str:
        """The subject of this session's error messages."""
        return f"channel {self.channel!r}"

    @property
    def unwritten(self) -> int:
        """The number of submitted messages that have no outcome yet."""
        return sum(len(draft.messages) for draft in self.window.drafts())

    # --- called by the producer ---

    def limit_queue(self, limit_bytes: int) -> None:
        """Give the queue a size that the user has chosen, whatever the credit is."""
        self._follows_credit = False
        self.room.resize(limit_bytes)

    def check(self) -> None:
        """Raise the error that ended this producer, if it has ended."""
        if self.ended_by is not None:
            raise copy(self.ended_by)

    def draft(self, messages: list[Item], size_bytes: int) -> Draft:
        """Return a draft whose timeout starts now. Its bytes must be acquired from ``room``.

        Raises: the error that ended this producer, or NotWritten for a key that has failed, after
            releasing the bytes.
        """
        if self.ended_by is not None:
            self.room.leave(size_bytes)
            raise copy(self.ended_by)
        if self.failed_keys.by_key and (error := self.failed_keys.refusal(messages)):
            self.room.leave(size_bytes)
            raise error
        deadline_ms = self._env.runtime.monotonic_ms() + self._env.timeout_ms
        return Draft(messages=messages, size_bytes=size_bytes, deadline_ms=deadline_ms)

    def put(self, draft: Draft, count: int | None = None) -> asyncio.Future[Result]:
        """Queue a draft. The future yields the position of its message, or ``count`` positions."""
        future: asyncio.Future[Result] = self.new_future()
        added = len(draft.messages)
        tail = self._queue(draft)
        tail.waiters.append(Waiter(future, len(tail.messages) - added, count))
        return future

    def submit(
        self, future: asyncio.Future[Any], item: Item, size_bytes: int, condition: Condition | None
    ) -> None:
        """Queue a message whose bytes were acquired from ``room``. Raises: as ``draft``."""
        tail = None if condition else self.window.open_for(size_bytes, self.divided_by)
        if tail is None or self.failed_keys.by_key:
            draft = self.draft([item], size_bytes)
            draft.is_open, draft.divided_by = True, self.divided_by
            draft.conditions = [(0, 1, condition)] if condition else None
            tail = self._queue(draft)
        else:
            tail.messages.append(item)
            tail.size_bytes += size_bytes
            self.queued_calls += 1
        waiters = tail.waiters
        if not waiters or type(waiters[-1]) is not Submitted:
            waiters.append(Submitted(len(tail.messages) - 1))
            tail.is_submitted = True
        waiters[-1].futures.append(future)

    def _queue(self, draft: Draft) -> Draft:
        """Queue a draft, and return it or the one that it has joined."""
        self.queued_calls += not draft.abort
        tail = self.window.put(draft)
        self.wake(self)
        return tail

    async def flush(self, *others: ProducerSession) -> None:
        """Wait for all drafts that these sessions have queued. Raises: the first error among them."""
        drafts = [
            draft for session in (self, *others) for draft in _awaited(session.window.drafts())
        ]
        if drafts:
            await Flush(drafts).future

    def take_moved(self, number: int, count: int) -> list[tuple[int, Draft]]:
        """Divide the keys of this settled session among ``count`` partitions [C962].

        Returns: the drafts that leave partition ``number``, in order, each with its new partition.
        """
        self.divided_by, moved = count, []
        self._fail_barred()
        for draft in self.window.take_unwritten():
            # A transaction keeps its number, so the leader refuses it if it has keys.
            is_moving = draft.txn == NO_TXN and draft.divided_by != count
            for home, part in (
                self._by_home(draft, number, count) if is_moving else [(number, draft)]
            ):
                if home == number:
                    self.window.waiting.append(part)
                else:
                    self.room.leave(part.size_bytes)
                    moved.append((home, part))
        return moved

    def _by_home(self, draft: Draft, number: int, count: int) -> list[tuple[int, Draft]]:
        """Divide a draft by the partitions of its calls, and fail a call that has several."""
        draft.divided_by = count
        waiters = list(_unmerged(draft.waiters))
        calls = [waiter for waiter in waiters if isinstance(waiter, Waiter)]
        numbers = defaultdict[int | None, list[int]](list)
        conditions = {first: own for first, _, own in draft.conditions or ()}
        for at, call in enumerate(calls):
            items = draft.messages[call.first : call.first + (call.count or 1)]
            if (own := conditions.get(call.first)) is None:
                keys = (item.key for item in items if not isinstance(item, bytes))
                home = common_partition(keys, count, number)
            else:
                home = common_partition(own.keys_with(items), count, number)
                if home not in (None, number, *own.boundaries):
                    home = _OUTDATED
            numbers[home].append(at)
        parts = {home: _part_of(draft, calls, some) for home, some in numbers.items()}
        for flush in waiters:
            if isinstance(flush, Flush):
                flush.follow(list(parts.values()))
                flush.forget_one()
        if _OUTDATED in parts:
            self.fail(parts.pop(_OUTDATED), conflict(self.what, None))
        if None in parts:
            text = (
                f"{self.what} has grown to {count} partitions, so the keys of this batch no longer "
                "belong to one. It was not written: divide it with partition_of"
            )
            self.fail(parts[None], InvalidRequest(text))
        return [(home, part) for home, part in parts.items() if home is not None]

    def adopt(self, draft: Draft) -> None:
        """Queue a draft that ``take_moved`` has taken from another session."""
        self.room.overdraw(draft.size_bytes)
        if self.ended_by is None:
            self.window.waiting.append(draft)
        else:
            self.fail(draft, NotWritten(f"{self.ended_by}; this message was not written"))

    async def begin_transaction(self) -> None:
        """Take a slot for one more transaction, waiting while too many are open.

        Raises: Overloaded: none of the open transactions ended within the client's timeout.
        """
        timeout_s = self._env.timeout_ms / 1000
        while True:
            ended = self._ended_txns
            try:
                async with asyncio.timeout(timeout_s):
                    await self._slots.acquire()
                    return
            except TimeoutError:
                # Waiting in a line that moves is normal, however long the line is.
                if self._ended_txns == ended:
                    raise Overloaded(
                        f"{self.what}: a producer can have {self._env.settings.transactions_per_session} "
                        f"open transactions, and none of them ended within {timeout_s:g} s; end one, "
                        "or use another producer (a message above 4 MiB is sent as a transaction)"
                    ) from None

    def number_transaction(self) -> int:
        """Number a transaction as its first batch is queued, so that numbers grow in that order."""
        number = self._next_txn
        self._next_txn += 1
        self.transactions.add(number)
        return number

    def end_transaction(self, number: int) -> None:
        """Release the slot of a transaction.

        Call this when its last batch has a response or is queued with nobody waiting for it. Pass
        ``NO_TXN`` if the transaction had no batch.
        """
        self.transactions.discard(number)
        self._ended_txns += 1
        self._slots.release()

    # --- called by the lane ---

    def attach(self) -> Attach:
        """Return the frame that attaches this session to a stream."""
        if self.window.is_forgotten:
            self.producer, self.epoch, self.grant_tick = "", -1, -1
        return Attach(session=self.number, producer=self.producer, epoch=self.epoch, vcid=self.vcid)

    def on_attached(self, frame: Attached) -> Refusal | None:
        """Handle the response to ``attach``. Return a refusal if the session must end."""
        is_new = self.epoch < 0
        self.standing = AttachState.ATTACHED
        if is_new:
            self.producer, self.epoch = frame.producer, frame.epoch
            self.grant_tick = frame.grant_tick
            self.window.begin(frame.next_sequence)
            if not self.opened.done():
                self.opened.set_result(None)
        elif frame.next_sequence < self.window.expected:
            return self.on_forgotten(
                "the leader's state of this producer is older than what was acknowledged"
            )
        return None

    def on_forgotten(self, why: str) -> Refusal | None:
        """Replace a session that the leader has forgotten, if that cannot duplicate or lose data.

        Returns: None if a new session will be started, or else the refusal that ends the producer.
        """
        refusal = Refusal(
            kind=ErrorCode.EXPIRED, message=f"the session of this producer is gone: {why}"
        )
        self.window.on_expired()
        if self.is_anonymous and not self.window.has_cut and not self.transactions:
            self.window.is_forgotten = True
            self.standing = AttachState.AWAY
            self.wake(self)
            return None
        return refusal

    def leave_hole(self) -> Refusal | None:
        """Replace the session if it is stuck behind a hole in its sequence numbers [C3].

        Returns: the refusal that ends the producer if that is needed but unsafe, or else None.
        """
        if not self.window.is_stuck:
            return None
        may_renew = self.is_anonymous and not self.transactions
        if self.window.leave_hole(may_renew=may_renew):
            self.standing = AttachState.AWAY
            self.wake(self)
            return None
        text = "a batch was abandoned while later ones were in flight on a stream that broke"
        return Refusal(kind=ErrorCode.INVALID, message=text)

    def follow_credit(self, credit_bytes: int) -> None:
        """Let the queue hold what may be in flight, and enough for the next batches."""
        self.credit_bytes = credit_bytes
        if self._follows_credit:
            extra_bytes = min(credit_bytes, USABLE_CREDIT_BYTES) - USUAL_CREDIT_BYTES
            self.room.resize(QUEUE_BYTES + max(0, extra_bytes))

    def merge(self, head: Draft, limits: MergeLimits) -> None:
        """Let the next draft take along those that wait behind it [C901]."""
        for first, added in self.window.merge(head, limits):
            head.waiters.append(Merged(added.waiters, first))

    def acknowledge(self, draft: Draft, ack: Ack, term: int) -> None:
        """Release the bytes of an acknowledged draft, and resolve its waiters."""
        if draft.is_orphan:
            return
        self.room.leave(draft.size_bytes)
        for waiter in draft.waiters:
            waiter.resolve(draft, ack, term, self.origin)

    def acknowledge_with_conflicts(self, draft: Draft, ack: ConflictAck, term: int) -> None:
        """Fail the calls of an acknowledged draft that were not written, and resolve the others."""
        if draft.is_orphan:
            return
        self.room.leave(draft.size_bytes)
        calls, origin, skipped = draft.conditions or (), self.origin, 0
        causes = {
            calls[number][0]: position_in(origin, seq, index, -1, -1, term) if seq >= 0 else None
            for number, seq, index in zip(
                ack.conflicts, ack.conflict_seqs, ack.conflict_indexes, strict=True
            )
        }
        for waiter in _unmerged(draft.waiters):
            if isinstance(waiter, Flush):
                waiter.forget_one()
            elif waiter.first in causes:
                skipped += waiter.count or 1
                error = conflict(self.what, causes[waiter.first])
                waiter.fail(error, self.submissions if draft.is_submitted else None)
            else:
                waiter.first -= skipped
                waiter.resolve(draft, ack, term, origin)

    def fail(self, draft: Draft, error: WoodpeckerError) -> None:
        """Release the bytes of a draft that was removed from the window, and fail its waiters."""
        if not draft.is_orphan:
            self._report(draft, error)

    def fail_refused(self, draft: Draft, refusal: Refusal) -> None:
        """Fail a draft that the window has dropped, but send its calls again that may be valid."""
        error = as_error(refusal, self.what)
        waiters = list(_unmerged(draft.waiters))
        calls = [waiter for waiter in waiters if isinstance(waiter, Waiter)]
        division = divide(draft, [call.first for call in calls], refusal, self.origin.number)
        if division is None:
            self.fail(draft, error)
            if not is_own_fault(refusal):
                self._bar_keys([(draft, error)])
            return
        failed, *parts = (_part_of(draft, calls, numbers) for numbers in division)
        self.window.put_back(parts := [part for part in parts if part.messages])
        self._fail_part(waiters, failed, parts, error)

    def _fail_part(
        self,
        waiters: list[Waiter | Flush],
        failed: Draft,
        parts: list[Draft],
        error: WoodpeckerError,
    ) -> None:
        for flush in waiters:
            if isinstance(flush, Flush):
                flush.follow(parts)
                if failed.messages:
                    failed.waiters.append(flush)
                else:
                    flush.forget_one()
        self.fail(failed, error)

    def _bar_keys(self, failed: Sequence[tuple[Draft, WoodpeckerError]]) -> None:
        """Keep later messages from overtaking the submitted ones of these dropped drafts [C1265]."""
        keys: dict[bytes, WoodpeckerError] = {}
        for draft, error in failed:
            keys |= dict.fromkeys(self._note_keys(draft, error), error)
        if keys:
            self.window.bar(next(draft for draft, _ in failed if draft.is_submitted), keys)
            self._fail_barred()

    def _note_keys(self, draft: Draft, error: WoodpeckerError) -> list[bytes]:
        keys = []
        for call in _unmerged(draft.waiters) if draft.is_submitted else ():
            if isinstance(call, Waiter) and (key := key_of(draft.messages[call.first])):
                self.failed_keys.add(key, call.future, error)
                keys.append(key)
        return keys

    def _fail_barred(self) -> None:
        for draft in self.window.take_barred():
            keys, draft.barred = draft.barred or {}, None
            is_barred = [key_of(item) in keys for item in draft.messages]
            if not any(is_barred):
                continue
            key = key_of(draft.messages[is_barred.index(True)])
            error = behind(cause := keys[key or b""])
            waiters = list(_unmerged(draft.waiters))
            calls = [waiter for waiter in waiters if isinstance(waiter, Waiter)]
            numbers = defaultdict[bool, list[int]](list)
            for at, call in enumerate(calls):
                numbers[any(is_barred[call.first : call.first + (call.count or 1)])].append(at)
            if draft.txn != NO_TXN or not numbers[False]:
                self.window.drop(draft)
                self.fail(draft, error)
                self._note_keys(draft, cause)
            else:
                failed, kept = (_part_of(draft, calls, numbers[side]) for side in (True, False))
                self.window.replace(draft, kept)
                self._fail_part(waiters, failed, [kept], error)
                self._note_keys(failed, cause)

    def _report(self, draft: Draft, error: WoodpeckerError) -> None:
        self.room.leave(draft.size_bytes)
        for waiter in draft.waiters:
            # A refused abort loses no message, and its transaction has raised the first error.
            if draft.abort and isinstance(waiter, Flush):
                waiter.forget_one()
            else:
                waiter.fail(error, self.submissions if draft.is_submitted else None)

    def fail_broken(self) -> None:
        """Fail what must not follow a failed batch: the rest of its transaction, and of its keys."""
        if self.window.has_barred:
            self._fail_barred()
        for draft in self.window.take_broken():
            text = f"{self.what}: an earlier batch of this transaction failed, so nothing of it is kept"
            self.fail(draft, NotWritten(text))

    @property
    def _what_is_late(self) -> str:
        obstacle = self._env.routing.obstacle
        return f"{self.what} ({obstacle})" if obstacle else self.what

    def give_up_late(self, now_ms: float, met: Refusal | None) -> None:
        """Fail the drafts past their deadline.

        One that may have been written becomes an orphan, or else ends the session.
        """
        if self.is_anonymous:
            for draft in self.window.orphan_late(now_ms):
                self._report(draft, unknown(met, self._what_is_late))
        late, is_unknown = self.window.late(now_ms)
        timeout_ms = self._env.timeout_ms
        failed = [
            (draft, unwritten(draft.refusal or met, self._what_is_late, timeout_ms, self.obstacle))
            for draft in late
        ]
        for draft, error in failed:
            self.fail(draft, error)
        self._bar_keys(failed)
        if is_unknown:
            self.end(met)
        elif late:
            self.wake(self)

    def end(self, refusal: Refusal | None, closed: str = "") -> None:
        """End the session, and fail each pending draft as either unknown or not written."""
        kind = None if refusal is None else refusal.kind
        ended: WoodpeckerError
        # INVALID before the session has opened means that the caller's arguments were wrong.
        is_invalid = kind is ErrorCode.INVALID and not self.opened.done()
        if refusal is not None and (
            is_invalid or kind in (ErrorCode.STALE_PRODUCER, ErrorCode.GONE, ErrorCode.DENIED)
        ):
            ended = as_error(refusal, self.what)
        else:
            met = "the outcome of a batch is unknown" if refusal is None else refusal.message
            ended = Closed(
                f"{self.what}: {closed or f'this producer has ended: {met}'}; open a new one"
            )
        self.ended_by = self.ended_by or ended
        for draft in self.window.end():
            if draft.is_out or draft.was_cut:
                self.fail(draft, unknown(refusal, self._what_is_late))
            elif isinstance(ended, Closed):
                self.fail(draft, NotWritten(f"{ended}; this message was not written"))
            else:
                self.fail(draft, ended)
        self.room.open_up()
        if not self.opened.done():
            self.opened.set_exception(copy(self.ended_by))
            self.opened.exception()

    def lose(self, drafts: Sequence[Draft]) -> None:
        """Fail ephemerals with ``OutcomeUnknown``, because their stream ended too early."""
        for draft in drafts:
            text = f"{self.what}: the leader became unreachable; it is not known whether listeners received the message"
            self.fail(draft, OutcomeUnknown(text))
