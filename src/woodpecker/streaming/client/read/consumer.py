"""One consumer: where it is, and what has come for it and was not taken yet.

[C801] A consumer that asks for whole batches hands out no part before the last one has arrived. Its
position stays before the batch until then, so after a broken stream it reads the batch again.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import InvalidRequest, OutOfRange, WoodpeckerError
from woodpecker.streaming.client.connection.failures import ForeignPosition
from woodpecker.streaming.client.messages import Message, TickSignal, from_data
from woodpecker.streaming.client.read.bounds import start_at, stop_at
from woodpecker.streaming.client.read.joins import Joins
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.codec.kafka_compression import is_installed
from woodpecker.streaming.codec.kafka_records import RecordColumns, read_head
from woodpecker.streaming.core.channels.growth import Cuts
from woodpecker.streaming.core.values import (
    Boundary,
    EndForm,
    PartitionId,
    Position,
    Start,
    StartForm,
    Stop,
    Where,
    boundary_in,
)
from woodpecker.streaming.frames import ConsumerEnded, Credit, Data, Progress, Started, Subscribe
from woodpecker.streaming.unpacking import Unpacker, spread

FRAME_BYTES = 256  # what a frame costs that does not say
# These are far above the limits of a transaction. Only a compressed Kafka batch can exceed them.
JOINED_MAX_MESSAGES, JOINED_MAX_BYTES = 500_000, 256 << 20

_log = logging.getLogger("woodpecker.streaming")


class Delivery(NamedTuple):
    """What is handed over at once: messages, or a signal; then ``position`` is reached."""

    messages: list[Message]
    position: Boundary
    signal: TickSignal | None = None
    cost_bytes: int = 0
    visit: int = 0  # the subscribing that brought it
    frame: Data | None = None  # instead of messages, if frames were asked for
    records: RecordColumns | None = None  # the part of a packed frame that is handed over
    more: bool = False  # the batch continues in the next delivery
    lent_bytes: int = 0  # its first parts, whose credit was given back early


@dataclass(slots=True, kw_only=True)
class Asked:
    """What a consumer wants."""

    vcid: int
    start: Start
    stop: Stop
    where: Where
    ticks: bool
    channel: str = ""  # the partition's name, for warnings
    subscription: str = ""  # the name of the one that reads, for advice
    origin: PartitionId | None = None  # for the positions that are handed out
    frames: bool = False  # deliver stored messages as they came, without an object for each
    refuses_gap: bool = False  # fail if a start at a tick may have missed messages
    whole: bool = False  # join the parts of each batch; not with ``frames``
    steps: bool = False  # with ``whole``: let other tasks run between the parts of a Kafka batch
    is_strict: bool = False  # with ``whole``: rather fail than hand out a part
    needs_tombstones_from: Position | None = None  # as in ``Subscribe``
    inspects: bool = False  # as in ``Subscribe``
    outlasts_finish: bool = False  # as in ``Subscribe``
    joins: Joins | None = None  # with ``whole``: what the partitions of a reader share


class Consumer:
    """State of one consumer; the lane of its pchannel sends and receives for it.

    Attributes:
        next: all below it has come here; where to subscribe again. None: nothing is known yet.
        first: where the leader first said that it begins. ``has_begun`` is set then, or at its end.
        origin: that of its positions.
        cuts: where added partitions have cut its partition.
        tail: the newest position known of the channel's end.
        signalled: the tick of the newest signal that has arrived, or -1.
        is_on: subscribed on the present stream. has_started: and the owner has said where it begins.
        may_have_gap: messages from the tick at which it starts may have been removed.
        error: why it has ended. is_over: the end bound is reached, or there is an error.
        is_finished: the channel is finished, and its last message has come here.
        window_bytes: its whole credit. That is ``share_bytes``, or with a loan up to ``wanted_bytes``.
        blocked_part: the part of a large batch that the last ``take`` had no room for [C1220].
    """

    def __init__(self, number: int, asked: Asked, share_bytes: int, wanted_bytes: int = 0) -> None:
        self.number = number
        self.channel = asked.channel
        self.window_bytes = self.share_bytes = share_bytes
        self.wanted_bytes = wanted_bytes
        self.blocked_part: Delivery | None = None
        self.next: Boundary | None = None
        self.tail: Boundary | None = None
        self.signalled = -1
        self.first: Boundary | None = None
        self.has_begun = asyncio.Event()
        self.origin = asked.origin
        self.cuts: Cuts = ()
        self.is_on = self.has_started = False
        self.is_over = self.is_finished = self.may_have_gap = False
        self.error: WoodpeckerError | None = None
        self.attempt = 0  # refusals since it began last
        self.wakeup = Wakeup()  # of whoever iterates
        self.on_change: Callable[[], None] = self.wakeup.wake
        self._asked = asked
        self._stop = asked.stop
        is_time = asked.start.form in (StartForm.TICK, StartForm.TIME)
        self._from_tick = asked.start.value if is_time else 0  # 0: all have come so far
        self._queue: deque[Delivery] = deque()
        # A Kafka batch stays packed at the head of the queue until its last part is taken.
        self._unpacking: Iterator[tuple[int, Delivery | None]] | None = None
        self._work = WorkBudget()
        # The parts that were taken from the queue, of a batch whose last part is still to come.
        self._joined: list[Message] = []
        self._joined_bytes = 0
        self._is_in_joins = False  # it has asked for room for that batch
        self._part_end: Boundary | None = None  # after the newest part, while more are to arrive
        self._visit = 0
        self.held_bytes = 0  # came and is not done with
        self._due_bytes = 0  # done with, and not given back as credit
        self._used_bytes = 0  # done with, since it last used up a window
        self._told_bytes = share_bytes  # the window that the leader knows
        self._is_aside = self._has_told_pause = False

    # --- the stream ---

    def subscribe(self) -> Subscribe:
        """The frame that begins or goes on, on whatever stream."""
        self.is_on, self.has_started = True, False
        asked = self._asked
        self._visit += 1
        self._due_bytes, self._told_bytes, self._has_told_pause = 0, self.window_bytes, False
        return Subscribe(
            consumer=self.number,
            vcid=asked.vcid,
            start=asked.start if self.next is None else start_at(self.next.of(self.origin)),
            stop=self._stop,
            where=asked.where,
            credit_bytes=self.window_bytes,
            ticks=asked.ticks,
            unpacks=is_installed(),
            unpacks_lazily=asked.frames,
            marks_nulls=asked.frames,
            joins=True,
            needs_tombstones_from=asked.needs_tombstones_from,
            takes_stored=True,
            inspects=asked.inspects,
            outlasts_finish=asked.outlasts_finish,
        )

    def on_started(self, frame: Started) -> None:
        """Delivery begins."""
        if self.origin is not None and frame.created_tick:
            self.origin = replace(self.origin, created_tick=frame.created_tick)
        self.has_started, self.cuts = True, frame.cuts
        self.attempt = 0
        self.tail = frame.tail.before()
        if self._stop.form is EndForm.TAIL:  # the tail as it was the first time
            self._stop = stop_at(frame.tail)
        self.may_have_gap |= frame.may_have_gap
        if frame.may_have_gap and self._asked.refuses_gap:
            text = (
                f"channel {self._asked.channel!r}: messages from tick {self._asked.start.value} on "
                f"may have expired or been trimmed; continue at seq {frame.position.seq}, or give "
                "a date and time to read what is left"
            )
            self.end(OutOfRange(text, earliest=frame.position.seq))
            return
        if self.next is None:
            self.first = frame.position.before()
            self.has_begun.set()
            self._reach(self.first)

    def on_data(self, frame: Data) -> None:
        """Messages came."""
        if self.is_over:
            return
        if self._asked.frames or frame.packed:
            self._on_frame(frame)
            return
        messages = list(from_data(frame, self.origin))
        position = messages[-1].position.after() if messages and not frame.ephemeral else None
        more = frame.more and self._asked.whole and not (frame.unpacked and self._asked.steps)
        cost_bytes = frame.cost_bytes or FRAME_BYTES + sum(m.size_bytes for m in messages)
        if self._from_tick:
            messages = self._not_older(messages, may_repeat=more)
        position = position or self._part_end
        self._part_end = position if more else None
        if position is not None and not more:
            self._receive_to(position)
        self.held_bytes += cost_bytes
        reached = self._part_end or self.next or Boundary(0)
        self._queue.append(Delivery(messages, reached, None, cost_bytes, self._visit, more=more))
        self.on_change()

    def _on_frame(self, frame: Data) -> None:
        payloads = frame.messages.payloads
        is_stored = bool(payloads) and not frame.ephemeral
        if is_stored:
            index = frame.indexes[-1] if frame.indexes else 0
            after = read_head(payloads[0]).span if frame.packed else index + 1
            self._receive_to(_position_in(frame, after))
            if not self._asked.frames:
                is_stored = frame.ticks[0] >= self._from_tick
                self._from_tick = 0 if is_stored else self._from_tick
        cost_bytes = frame.cost_bytes or FRAME_BYTES + sum(map(len, payloads))
        self.held_bytes += cost_bytes
        reached, kept = self.next or Boundary(0), frame if is_stored else None
        self._queue.append(Delivery([], reached, None, cost_bytes, self._visit, kept))
        self.on_change()

    def _receive_to(self, position: Boundary) -> None:
        self.next = position
        if self.tail is None or self.tail < position:
            self.tail = position

    def _not_older(self, messages: list[Message], *, may_repeat: bool) -> list[Message]:
        """Without those before the time that was asked for, which may still have to come."""
        kept = [message for message in messages if message.tick >= self._from_tick]
        if not may_repeat and any(not message.is_ephemeral for message in kept):
            self._from_tick = 0  # ticks grow
        return kept

    def on_progress(self, frame: Progress) -> None:
        """Nothing for this consumer below a position, or nothing up to a time."""
        if self.is_over:
            return
        reached = frame.position.before()
        self.is_finished |= frame.is_finished
        if self.tail is None or self.tail < reached:
            self.tail = reached
        signal = None
        if self._asked.ticks:
            signal, self.signalled = TickSignal(frame.tick), frame.tick
            signal.position = max(reached, self.next or reached).of(self.origin)
        self._reach(reached, signal)

    def on_ended(self, frame: ConsumerEnded) -> None:
        """The leader has sent all that was asked for, or all that a finished channel has."""
        if frame.is_finished and not self.is_over:
            self.is_finished = True
            self._reach(frame.position.before())
        self.end(None)

    def _reach(self, position: Boundary, signal: TickSignal | None = None) -> None:
        if self.next is None or self.next < position:
            self.next = position
        if self._queue and not self._queue[-1].messages and not self._queue[-1].cost_bytes:
            before = self._queue.pop()
            signal = signal or before.signal
        self._queue.append(Delivery([], self.next, signal))
        self.on_change()

    def on_detached(self) -> None:
        """Note that the leader no longer knows it, and drop the parts of an unfinished batch."""
        self.is_on = False
        if self._part_end is None:
            return
        self._part_end = self.blocked_part = None
        while self._queue and self._queue[-1].more:
            self.held_bytes -= self._queue.pop().cost_bytes
        # Otherwise the joined parts belong to an earlier batch, whose end is in the queue.
        if not self._queue:
            self._joined, self._joined_bytes = [], 0
            self.release_joined()

    def end(self, error: WoodpeckerError | None) -> None:
        """Nothing more will come."""
        # A replica would take ``OutOfRange`` for a trim, and look for a snapshot.
        if self._asked.is_strict and isinstance(error, ForeignPosition):
            error = InvalidRequest(str(error))
        elif (name := self._asked.subscription) and type(error) is OutOfRange:
            advice = f"To do so, reset the subscription {name!r}"
            error = OutOfRange(f"{error}. {advice}", earliest=error.earliest, tail=error.tail)
        # The leader may report the end of a read that has already failed here.
        self.is_over, self.error = True, error or self.error
        self.has_begun.set()
        self.on_change()

    # --- whoever iterates ---

    def take(self) -> Delivery | None:
        """The next delivery, if one is ready. Otherwise ``on_change`` says when to ask again."""
        is_arriving = self._part_end is not None and all(part.more for part in self._queue)
        self.blocked_part, self._is_aside, kept_bytes = None, False, 0
        while (not is_arriving or self._has_room_to_join()) and (part := self._take_part()):
            if not (part.more or self._joined or kept_bytes or self._is_in_joins):
                return part
            self._joined += part.messages
            if part.more:
                self._joined_bytes += sum([message.size_bytes for message in part.messages])
                if (
                    len(self._joined) <= JOINED_MAX_MESSAGES
                    and self._joined_bytes <= JOINED_MAX_BYTES
                ):
                    if is_arriving:  # the rest cannot arrive without this credit
                        self.give_back(part)
                    else:
                        kept_bytes += part.cost_bytes
                    continue
                if not self._may_cut(part.position):
                    return None
            messages, self._joined, self._joined_bytes = self._joined, [], 0
            cost_bytes, lent_bytes = part.cost_bytes + kept_bytes, self._end_join()
            return part._replace(messages=messages, cost_bytes=cost_bytes, lent_bytes=lent_bytes)
        return None

    def _has_room_to_join(self) -> bool:
        if (joins := self._asked.joins) is None or not self._queue:
            return True
        self._is_in_joins = True
        # One that has failed must get to its error.
        if not (self.is_over or joins.lend(self, self._queue[0].cost_bytes)):
            self.blocked_part = self._queue[0]
        return self.blocked_part is None

    def _end_join(self) -> int:
        """Return what a batch that is now complete holds beyond the credit."""
        if (joins := self._asked.joins) is None or not self._is_in_joins:
            return 0
        self._is_in_joins = False
        joins.stop_waiting(self)
        if not (lent_bytes := joins.lent_to(self)):
            joins.release(self)
        return lent_bytes

    def ask_to_join(self) -> bool:
        """Ask for a turn if it has a ``blocked_part``, and return whether ``take`` can go on now."""
        joins, part = self._asked.joins, self.blocked_part
        return joins is not None and part is not None and joins.ask(self, part.cost_bytes)

    def step_aside(self) -> None:
        """Pass on its turn, because its reader does not read it for now."""
        self._is_aside = True
        if self._asked.joins is not None:
            self._asked.joins.step_aside(self)

    def release_joined(self) -> None:
        """Give up its turn, and the room that its last batch took beyond the credit."""
        if self._asked.joins is not None:
            self._asked.joins.release(self)

    @property
    def first_blocked(self) -> Message | None:
        """The first message of the batch that has the ``blocked_part``."""
        if self.blocked_part is None:
            return None
        return next(iter(self._joined or self.blocked_part.messages), None)

    def _may_cut(self, position: Boundary) -> bool:
        """Prepare to hand out a part of a batch that is too large to join, or else end."""
        text = (
            f"channel {self._asked.channel!r}: the batch at seq {position.seq} has more than "
            f"{JOINED_MAX_MESSAGES:,} messages or {JOINED_MAX_BYTES >> 20} MiB"
        )
        if self._asked.is_strict:
            self._queue.clear()
            self._joined, self._unpacking = [], None
            self.end(InvalidRequest(f"{text}, so it cannot be read whole: send smaller batches"))
            return False
        _log.warning("%s, so it is delivered in parts", text)
        self.next = max(position, self.next or position)
        return True

    @property
    def is_joining(self) -> bool:
        """Whether it has taken the first parts of a batch, whose credit may be due."""
        return self._part_end is not None

    def _take_part(self) -> Delivery | None:
        if not self._queue:
            return None
        first = self._queue[0]
        if first.frame is None or not first.frame.packed:
            return self._queue.popleft()
        self._unpacking = self._unpacking or _parts_of(first, self._asked, self.origin)
        while not self._work.is_spent:
            work, part = next(self._unpacking)
            self._work.charge(work)
            if part is not None:
                if part.cost_bytes:
                    self._queue.popleft()
                    self._unpacking = None
                return part
        self._work.when_refilled(self.on_change)
        return None

    @property
    def is_unpacking(self) -> bool:
        """Whether it is in the middle of a Kafka batch."""
        return self._unpacking is not None

    @property
    def is_exhausted(self) -> bool:
        """Whether nothing more will come, and all that came was taken."""
        return self.is_over and not self._queue

    @property
    def is_drained(self) -> bool:
        """Whether its channel is finished, and all of it was taken."""
        return self.is_finished and not self._queue

    def take_position(self) -> Boundary | None:
        """A position that is reached with no messages before it, if that is what comes next."""
        if self._queue:
            first = self._queue[0]
            if not first.messages and first.signal is None and not first.cost_bytes:
                return self._queue.popleft().position
        return None

    def give_back(self, delivery: Delivery) -> None:
        """It is done with."""
        self.held_bytes -= delivery.cost_bytes
        if delivery.visit == self._visit:  # else its credit went with its stream
            self._due_bytes += delivery.cost_bytes
        self._used_bytes += delivery.cost_bytes
        if delivery.lent_bytes:
            self.release_joined()

    def has_used_up_window(self) -> bool:
        """Whether it wants more than its share, and has used a whole window since it last said so."""
        if self._used_bytes < self.window_bytes or self.wanted_bytes <= self.share_bytes:
            return False
        self._used_bytes = 0
        return True

    @property
    def has_room(self) -> bool:
        """Whether to subscribe again: a new stream brings a whole window, beside what is still here."""
        return self.held_bytes <= self.window_bytes // 2

    def due_credit(self) -> Credit | None:
        """The frame to send now, if any: little by little would be a frame for each message.

        When nothing waits here all is given back: a message larger than what is left comes only then.
        """
        due, window_bytes = self._due_bytes, self.window_bytes
        is_resized = window_bytes != self._told_bytes
        is_paused = self.is_joining and (self._is_aside or self.blocked_part is not None)
        is_due = due and (not self._queue or is_paused or due >= window_bytes // 4)
        if not (is_due or is_resized or (is_paused and not self._has_told_pause)):
            return None
        self._due_bytes, self._told_bytes, self._has_told_pause = 0, window_bytes, is_paused
        return Credit(
            consumer=self.number, size_bytes=due, is_paused=is_paused,
            window_bytes=window_bytes if is_resized else 0,
        )  # fmt: skip


def _position_in(frame: Data, index: int) -> Boundary:
    return boundary_in(None, frame.seqs[-1], index, frame.ticks[-1], frame.low, frame.term)


def _parts_of(
    packed: Delivery, asked: Asked, origin: PartitionId | None
) -> Iterator[tuple[int, Delivery | None]]:
    """Yield the work of each step, and the part that it has unpacked. Only the last has a cost."""
    frame, as_frames = packed.frame, asked.frames
    assert frame is not None
    unpacker = Unpacker(frame.messages.payloads[0])
    for work in unpacker.opening:
        yield work, None
    numbers = unpacker.parts_from(0)
    for number in numbers:
        if as_frames and unpacker.is_readable:
            records = unpacker.records(number)
            work, position = records.work, _position_in(frame, records.indexes[-1] + 1)
            part = Delivery([], position, frame=frame, records=records)
        else:
            messages, indexes, work = unpacker.messages(number)
            plain, position = spread(frame, messages, indexes), _position_in(frame, indexes[-1] + 1)
            part = (
                Delivery([], position, frame=plain)
                if as_frames
                else Delivery([*from_data(plain, origin)], position)
            )
        if number == numbers[-1]:
            part = part._replace(
                position=packed.position, cost_bytes=packed.cost_bytes, visit=packed.visit
            )
        elif asked.whole and not asked.steps:
            part = part._replace(more=True)
        yield work, part
