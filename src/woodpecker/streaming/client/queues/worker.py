"""One worker's side of the conversation with the queue of one partition."""

# ruff: noqa: SLF001  the private fields of messages are set and read here, for speed

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from typing import Protocol, Self

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.values import PartitionId
from woodpecker.streaming.work_frames import (
    Demand,
    Jobs,
    Join,
    Joined,
    Leave,
    Running,
    Settle,
    WorkUp,
)

# These only change locks, which the leader keeps in memory, so nobody waits for them.
_UNSTORED = (Disposition.EXTEND, Disposition.RELEASE)
# A busy worker asks this often whether its acknowledgements are durable. That costs the leader a
# sync, and it stores them within moments anyway.
CONFIRM_MS = 1_000.0


@dataclass(frozen=True, slots=True)
class Arrival:
    """What the messages of one frame have in common."""

    worker: Worker
    generation: int
    at_ms: float


class SharedMessage(Message):
    """A ``Message`` that a shared subscription has delivered.

    It can be pickled, for example to pass it to a process pool. Acknowledge the original, because
    an unpickled copy does not belong to the subscription.

    Attributes:
        delivery_count: 1 in the first delivery, and one more after each ``nack``, timeout or lost
            worker, up to ``max_deliveries``. A delivery just before a change of leader may not be
            counted.
    """

    __slots__ = ("_arrival", "_offset", "delivery_count")

    _arrival: Arrival
    _offset: int
    delivery_count: int

    @property
    def partition(self) -> int:
        """The index of the message's partition among those of the handle that you read through.

        For a handle to a single partition, such as ``orders:3``, this is always 0, unlike
        ``partition_number``.
        """
        try:
            return self._arrival.worker.partition
        except AttributeError:
            # It was unpickled.
            return self._partition

    @property
    def partition_number(self) -> int:
        """The number of the message's partition in its channel, such as 3 for ``orders:3``.

        It is the same through every handle. To identify a message, use ``id``.
        """
        try:
            return self._arrival.worker.partition_number
        except AttributeError:
            # It was unpickled.
            return super().partition_number

    @property
    def offset(self) -> int:
        """The message's offset in its partition, which is the same in every delivery."""
        return self._offset

    def __getstate__(self) -> tuple[None, dict[str, object]]:
        fields = self._fields()
        # This refers to the connection, which stays in this process.
        fields.pop("_arrival", None)
        if self.partition_number != self.partition:
            fields["_partition_number"] = self.partition_number
        return None, fields | {"_partition": self.partition}

    def __copy__(self) -> Self:
        # Unlike a pickled copy, this one can be acknowledged.
        copied = object.__new__(type(self))
        for name, value in self._fields().items():
            setattr(copied, name, value)
        return copied

    def _fields(self) -> dict[str, object]:
        names = (*Message.__slots__, *SharedMessage.__slots__)
        return {name: getattr(self, name) for name in names if hasattr(self, name)}


class Receiver(Protocol):
    """Where a worker puts its messages and its news."""

    def arrived(self, messages: list[SharedMessage], frame: Jobs) -> None:
        """Take messages that are locked for this program."""

    def forget(self, worker: Worker) -> None:
        """Release the worker's messages that the program has not taken. Their locks are lost."""

    def stop(self) -> None:
        """Take no more messages, because the channel is finished and all its jobs are done."""

    def fail(self, error: WoodpeckerError) -> None:
        """Stop, because a worker has ended with this error."""


class Sender(Protocol):
    """The stream that carries a worker's frames."""

    def wake(self, worker: Worker) -> None:
        """Send the worker's frames at once."""

    def wake_soon(self, worker: Worker) -> None:
        """Send them within moments, so that more acknowledgements can share a frame."""


class Worker:
    """Tracks what one program holds of one partition's queue, across streams and leaders.

    Acknowledgements are kept until the leader confirms them. On a new stream the worker reclaims
    the messages that the program is working on, and repeats what was not confirmed [C91].

    Attributes:
        acks: the offsets of the last unsent frame, if that is an acknowledgement.
        is_on: whether it has sent ``Join`` on the present stream.
        has_joined: whether a leader has ever accepted it.
        attempt: the number of refusals since it last joined.
        max_deliveries: the limit that the leader last named on the present stream, or 0.
    """

    def __init__(
        self,
        sender: Sender,
        receiver: Receiver,
        *,
        vcid: int,
        name: str,
        partition: int,
        first_number: int = 0,
    ) -> None:
        self.number = 0  # set by the stream
        self.receiver = receiver
        self.vcid = vcid
        self.name = name
        self.partition = partition
        self.partition_number = first_number + partition
        self.origin = PartitionId(vcid, self.partition_number)
        self.generation = 0
        self.acks: list[int] | None = None
        self.is_on = self.has_joined = self.is_over = False
        self.attempt = self.max_deliveries = 0
        self.error: WoodpeckerError | None = None
        self._sender = sender
        self._held: dict[int, float] = {}  # when each offset was locked or last extended
        self._unsent: list[tuple[Settle, list[int]]] = []  # a frame, and its growing offsets
        self._unconfirmed: deque[Settle] = deque()
        self._reports: list[Running] = []  # not sent yet
        self._unanswered_reports = 0
        self._numbered = self._asked = self._confirmed = 0
        self._ask_at_ms = 0.0
        self._wants_confirmation = False
        self._received = self._total = self._total_sent = 0  # messages on the present stream
        self._is_leaving = self._has_left = False
        self._changed = asyncio.Event()

    # --- for the subscription ---

    @property
    def credit(self) -> int:
        """The number of messages that the leader may still send."""
        return max(0, self._total - self._received)

    def set_credit(self, count: int) -> None:
        """Let the leader send this many messages beyond those that have arrived."""
        self._total = self._received + count
        self._sender.wake(self)

    def settle(
        self,
        disposition: Disposition,
        offsets: Iterable[int],
        *,
        delay_ms: int = 0,
        reason: str = "",
    ) -> None:
        """Queue a disposition for messages of the present generation."""
        if self._unsent:
            last, gathered = self._unsent[-1]
            is_alike = (last.disposition, last.delay_ms, last.reason, last.generation) == (
                disposition, delay_ms, reason, self.generation,
            )  # fmt: skip
            if is_alike:
                gathered.extend(offsets)
                return
        is_numbered = disposition not in _UNSTORED
        self._numbered += is_numbered
        gathered = list(offsets)
        frame = Settle(
            worker=self.number,
            disposition=disposition,
            generation=self.generation,
            offsets=gathered,
            delay_ms=delay_ms,
            reason=reason,
            number=self._numbered if is_numbered else 0,
        )
        self._unsent.append((frame, gathered))
        self.acks = gathered if disposition is Disposition.ACK else None
        self._sender.wake_soon(self)

    def extend(self, offsets: list[int], now_ms: float) -> None:
        """Restart the locks of these messages."""
        self._held.update(dict.fromkeys(offsets, now_ms))
        self.settle(Disposition.EXTEND, offsets)

    def unsettled(self) -> dict[int, float]:
        """Return the offsets that it holds, each with the time when it was last locked."""
        held = dict(self._held)
        for frame, offsets in self._unsent:
            if frame.disposition is not Disposition.EXTEND and frame.generation == self.generation:
                deque(map(held.pop, offsets, repeat(None)), maxlen=0)
        return held

    def report_running(self, offset: int, *, is_alone: bool) -> None:
        """Tell the leader that the program runs a message [C140]."""
        self._reports.append(
            Running(
                worker=self.number, generation=self.generation, offset=offset, is_alone=is_alone
            )
        )
        self._unanswered_reports += 1
        self._sender.wake(self)

    async def wait_noted(self) -> None:
        """Wait until the leader has answered ``report_running``, or the stream has broken."""
        while self._unanswered_reports and self.is_on:
            await self._change()

    def drop(self, offsets: Iterable[int]) -> None:
        """Stop counting these messages as held."""
        deque(map(self._held.pop, offsets, repeat(None)), maxlen=0)

    def drop_expired(self, before_ms: float) -> int:
        """Drop the messages that were last locked before a time, and return how many there were."""
        expired = [offset for offset, at_ms in self._held.items() if at_ms < before_ms]
        self.drop(expired)
        return len(expired)

    def hurry(self) -> None:
        """Send what is queued without waiting for more."""
        if self._unsent:
            self._sender.wake(self)

    def ask_confirmation(self) -> None:
        """Have the leader confirm everything so far, without waiting for more."""
        if self._asked < self._numbered:
            self._wants_confirmation = True
            self._sender.wake(self)

    def leave(self, *, has_crashed: bool) -> None:
        """Return the messages that the program took and did not settle, and leave the queue."""
        if offsets := list(self.unsettled()):
            frame = Settle(
                worker=self.number,
                disposition=Disposition.NACK,
                generation=self.generation,
                offsets=offsets,
                is_closing=True,
                has_crashed=has_crashed,
            )
            self._unsent.append((frame, offsets))
        self._is_leaving = True
        self._sender.wake(self)

    async def wait_joined(self) -> None:
        """Wait until a leader has accepted it. Raises: the error that ended it."""
        while not self.has_joined:
            await self._change()

    async def wait_confirmed(self, number: int) -> None:
        """Wait until the frames up to this number are durable. Raises: the error that ended it."""
        while self._confirmed < number:
            await self._change()

    @property
    def last_number(self) -> int:
        """The number of the newest frame that must become durable."""
        return self._numbered

    async def wait_left(self) -> None:
        """Wait until the leader has answered ``leave``, or the stream has broken."""
        while self.is_on:
            await self._change()

    async def _change(self) -> None:
        if self.error is not None:
            raise self.error
        self._changed.clear()
        await self._changed.wait()

    # --- for the stream ---

    def frames(self, now_ms: float) -> list[WorkUp]:
        """Return the frames that are due, and count them as sent."""
        due: list[WorkUp] = [] if self.is_on else list(self._join())
        if self._reports:
            due += self._reports
            self._reports = []
        total = 0 if self._is_leaving else self._total
        # Credit is withdrawn before messages are handed back, or they would come straight back.
        if total < self._total_sent:
            due.append(Demand(worker=self.number, total=total))
        due += self._settlements(now_ms, total if total > self._total_sent else 0)
        self._total_sent = total
        if self._is_leaving and not self._has_left:
            self._has_left = True
            due.append(Leave(worker=self.number))
        return due

    def _settlements(self, now_ms: float, total: int) -> Sequence[WorkUp]:
        """Return the unsent frames and a raised ``total``, in as few frames as possible.

        Frames cost more than the messages in them, so a busy worker asks for a confirmation only
        now and then. A nack is always confirmed, because it must not be repeated much later.
        """
        unsent = [frame for frame, _ in self._unsent]
        self._unsent, self.acks = [], None
        must_ask = self._wants_confirmation
        for frame in unsent:
            if frame.disposition is not Disposition.EXTEND and frame.generation == self.generation:
                self.drop(frame.offsets)
            if frame.number:
                self._unconfirmed.append(frame)
                must_ask |= frame.disposition is not Disposition.ACK or now_ms >= self._ask_at_ms
        self._wants_confirmation = False
        number = self._numbered if must_ask and self._asked < self._numbered else 0
        if number:
            self._asked, self._ask_at_ms = number, now_ms + CONFIRM_MS
        if not unsent and not number:
            return [Demand(worker=self.number, total=total)] if total else []
        last = unsent.pop() if unsent else self._empty_settle()
        return [
            *(structs.replace(frame, number=0) for frame in unsent),
            structs.replace(last, number=number, total=total),
        ]

    def _empty_settle(self) -> Settle:
        return Settle(
            worker=self.number, disposition=Disposition.ACK, generation=self.generation, offsets=()
        )

    def _join(self) -> Iterator[WorkUp]:
        self.is_on, self._has_left = True, False
        held = set(self._held)
        for frame in self._unconfirmed:
            if frame.generation == self.generation:
                held.update(frame.offsets)
        yield Join(
            worker=self.number,
            vcid=self.vcid,
            name=self.name,
            generation=self.generation,
            held=sorted(held),
            reports_running=True,
        )
        yield from self._unconfirmed
        if self._unconfirmed:
            self._asked = self._unconfirmed[-1].number

    def on_joined(self, frame: Joined) -> None:
        """Note that the leader has accepted it."""
        self.has_joined, self.attempt = True, 0
        if frame.created_tick:
            self.origin = PartitionId(self.origin.vcid, self.origin.number, frame.created_tick)
        self._enter(frame.generation)
        self._changed.set()

    def on_jobs(self, frame: Jobs, now_ms: float) -> None:
        """Pass new messages on to the receiver."""
        self._received += len(frame.offsets)
        if self._is_leaving:
            return
        self._enter(frame.generation)
        self.max_deliveries = frame.max_deliveries
        self._held.update(dict.fromkeys(frame.offsets, now_ms))
        self.receiver.arrived(_messages_of(frame, Arrival(self, frame.generation, now_ms)), frame)

    def on_noted(self) -> None:
        """Note that the leader has answered a ``Running``."""
        self._unanswered_reports -= 1
        self._changed.set()

    def on_settled(self, number: int) -> None:
        """Note that the frames up to this number are durable."""
        while self._unconfirmed and self._unconfirmed[0].number <= number:
            self._unconfirmed.popleft()
        self._confirmed = max(self._confirmed, number)
        self._changed.set()

    def on_detached(self) -> None:
        """Note that the leader no longer knows it. Its credit carries over to the next ``Join``."""
        self.is_on = False
        self._total, self._received, self._total_sent = self.credit, 0, 0
        self._reports, self._unanswered_reports, self.max_deliveries = [], 0, 0
        self.receiver.forget(self)
        self._changed.set()

    def end(self, error: WoodpeckerError | None) -> None:
        """End it for good."""
        self.is_over, self.is_on = True, False
        self._changed.set()
        if error is not None and self.error is None:
            self.error = error
            self.receiver.fail(error)

    def _enter(self, generation: int) -> None:
        """After a reset, forget the messages from before it."""
        if generation != self.generation:
            self.receiver.forget(self)
            self.generation, self.acks = generation, None
            self._held.clear()


def _messages_of(frame: Jobs, arrival: Arrival) -> list[SharedMessage]:
    columns, count = frame.messages, len(frame.offsets)
    new, messages, origin = SharedMessage.__new__, [], arrival.worker.origin
    for payload, key, type_, properties, tick, seq, index, offset, delivery_count in zip(
        columns.payloads,
        columns.keys or repeat(None, count),
        columns.types or repeat(None, count),
        columns.properties or repeat((), count),
        frame.ticks,
        frame.seqs,
        frame.indexes or repeat(0, count),
        frame.offsets,
        frame.delivery_counts,
        strict=True,
    ):
        # The constructor would validate again what the leader has already accepted.
        message = new(SharedMessage)
        message.payload = payload
        message.key = key or None
        message.type = type_ or None
        message.is_ephemeral = False
        message.tick = tick
        message.delivery_count = delivery_count
        message._properties = properties
        message._seq = seq
        message._index = index
        message._low = -1
        message._term = 0
        message._origin = origin
        message._offset = offset
        message._arrival = arrival
        messages.append(message)
    return messages
