"""Consumes one partition under a durable cursor, which only its newest holder moves.

``core/subscriptions/acks.py`` says how far it is. Acknowledgements go to the cursor's record together: after a second, a
thousand of them, or at the end.
"""

import asyncio
import logging
from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from woodpecker.base.runtime.handout import Handout
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import (
    Closed,
    Fenced,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.layout import origin_of
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.read.bounds import as_position, start_at
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.client.read.consumer import Asked, Delivery
from woodpecker.streaming.client.read.deliveries import Deliveries, check_origin
from woodpecker.streaming.client.read.growth_gate import GrowthGate
from woodpecker.streaming.client.read.joins import Joins
from woodpecker.streaming.client.wakeup import Turns, Wakeup
from woodpecker.streaming.core.channels.growth import Cuts, count_at
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.subscriptions.acks import Acks, Fields, Key
from woodpecker.streaming.core.values import (
    ANYTHING,
    NO_STOP,
    Boundary,
    PartitionId,
    Position,
    Start,
    StartForm,
    Where,
)
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import CommitCursor, CursorState, OpenCursor

EARLIEST = Start(form=StartForm.EARLIEST)
COMMIT_MS = 1_000.0
COMMIT_COUNT = 1_000
# With a shorter timeout, a commit that the leader delays might never be answered in time.
DELAYABLE_TIMEOUT_MS = 5_000
IDLE_COMMIT_MS = (
    30_000.0  # of a position that moved by itself: it only frees what is kept for the cursor
)

_fields_of: Callable[[Message], Fields] = attrgetter("_seq", "_index", "tick", "_low", "_term")
_log = logging.getLogger("woodpecker.streaming")


class Whole(NamedTuple):
    """What the partitions of one subscription share.

    Attributes:
        turns: gets a turn whenever ``poll`` may have something new to return or to raise.
        store_before: stores what all partitions have acknowledged before their cuts for a number.
        ended: the indexes of the partitions that have ended.
    """

    turns: Turns
    gate: GrowthGate
    joins: Joins
    store_before: Callable[[int], Awaitable[None]]
    ended: set[int]


class HandedOut(NamedTuple):
    """The stored messages of one partition in a handout, which the program may not have taken yet.

    Attributes:
        positions, indexes: the position of each message, and its index in the handout.
    """

    handout: Handout[Message]
    positions: list[Fields]
    indexes: list[int]

    def is_taken_through(self, key: Key) -> bool:
        """Whether the program has taken all of them up to and including this key."""
        count = bisect_left(self.positions, (key[0], key[1] + 1))
        return not count or self.indexes[count - 1] < self.handout.taken


class PartitionSubscription:
    """The part of a ``Subscription`` in one partition. That class documents the methods.

    Args:
        number: its index among the partitions of its subscription.
        whole: what those partitions share.
    """

    def __init__(
        self,
        env: Environment,
        lane: ConsumeLane,
        info: ChannelInfo,
        cursor: str,
        number: int,
        whole: Whole,
    ) -> None:
        self.name = cursor
        self._env = env
        self._lane = lane
        self._info = info
        self._number = number
        self._whole = whole
        self._wake = partial(whole.turns.wake, number)
        self._committing = asyncio.Lock()
        whole.gate.expect(number)
        self._state: CursorState | None = None
        self._acks: Acks | None = None
        self._deliveries: Deliveries | None = None
        self._committed: Position | None = None
        self._count = 0  # acknowledgements that are not in the record
        self._wakeup = Wakeup()  # of the committer
        self._is_full = False  # delivery waits for acknowledgements
        self._waiting: list[tuple[Boundary, asyncio.Future[None]]] = []
        self._asked_at: Position | None = None  # where it last asked the leader for its progress
        self._scope = Scope(env.runtime)
        self._committer: asyncio.Task[None] | None = None
        self._error: WoodpeckerError | None = None
        self._polled: deque[list[Fields]] = deque()  # of each delivery on its way into a handout
        self._handed_out = HandedOut(Handout(), [], [])
        self._own_origin: PartitionId | None = None  # only this subscription's messages have it

    def __str__(self) -> str:
        done = self._committed
        return "not open" if done is None else f"acknowledged below {done.seq}.{done.index}"

    # --- opening and closing ---

    async def look(self) -> CursorState:
        """Return the stored state without taking over. Raises: NotFound, Unavailable."""
        info = self._info
        request = OpenCursor(
            pchannel=info.pchannel, vcid=info.vcid, cursor=self.name, start=EARLIEST, attach=False
        )
        return await ask_owner(self._env, info.pchannel, request, f"subscription {self.name!r}")

    async def confirm(self) -> CursorState:
        """Return the stored state. Raises: as ``look``; Fenced: another consumer has taken over."""
        state = await self.look()
        if self._state is not None and state.generation != self._state.generation:
            text = f"subscription {self.name!r} was reset or taken over by {state.holder!r}"
            raise Fenced(f"{text}; subscribe again", outcome="not_written")
        return state

    async def open(self, start: Start, where: Where | None) -> None:
        """Create the subscription if it is new, and take it over. A second call has no effect."""
        if self._state is not None:
            return
        token = self._env.runtime.token()
        request = OpenCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=self.name,
            start=start,
            holder=self._env.name or token,
            nonce=token,
            where=where or ANYTHING,
        )
        state = await ask_owner(
            self._env, self._info.pchannel, request, f"subscription {self.name!r}", changes=True
        )
        if where is not None and where != state.where:
            raise InvalidRequest(
                f"subscription {self.name!r} has another filter, {state.where}: "
                "give the same one, none, or another name"
            )
        self._state = state
        self._committed = state.done
        self._acks = Acks(
            done=state.done, ranges=state.ranges, most=self._env.settings.cursor_ranges
        )
        asked = Asked(
            vcid=self._info.vcid,
            start=start_at(state.done),
            stop=NO_STOP,
            where=state.where,
            ticks=False,
            channel=self._info.name,
            origin=origin_of(self._info),
            whole=True,
            steps=True,
            subscription=self.name,
            joins=self._whole.joins,
            outlasts_finish=True,
        )
        self._deliveries = Deliveries(self._lane, asked, None)
        self._deliveries.consumer.on_change = self._changed
        self._committer = self._scope.loop(self._commit_always, "commit a cursor")

    async def close(self) -> None:
        """Store the acknowledgements and stop. A second call has no effect."""
        if self._state is None or self._deliveries is None:
            return
        committer, self._committer = self._committer, None
        if committer is None:
            return
        await self._scope.clear()
        try:
            if self._error is None:
                await self._commit()
        finally:
            self._over(Closed(f"subscription {self.name!r} is closed: open a new one"))
            self._deliveries.close()

    # --- delivery ---

    def poll(self) -> Delivery | None:
        """Return the next messages that have arrived, if any. Raises: what has ended it."""
        acks, deliveries = self._opened
        self.check()
        while not acks.is_full:
            if (delivery := self._whole.gate.poll(self._number, deliveries)) is None:
                return None
            if messages := self._take(acks, delivery.messages, delivery.position):
                return delivery._replace(messages=messages)
        deliveries.step_aside()
        if not self._is_full:
            self._is_full = True
            _log.warning(
                "subscription %r waits: %d messages are not acknowledged, with too many gaps "
                "between; acknowledge the oldest ones (from %s on)",
                self.name,
                acks.outstanding,
                acks.done,
            )
        return None

    @property
    def is_drained(self) -> bool:
        """Whether the channel is finished, and ``poll`` has returned its last message."""
        return self._opened[1].consumer.is_drained

    def note_handed_out(self, handout: Handout[Message], start: int) -> None:
        """Note at which index of a handout the next of the polled deliveries begins."""
        positions = self._polled.popleft()
        if self._handed_out.handout is not handout:
            self._handed_out = HandedOut(handout, [], [])
        # Other threads may be looking, and expect an index for each position.
        self._handed_out.indexes.extend(range(start, start + len(positions)))
        self._handed_out.positions.extend(positions)

    def _was_taken(self, key: Key, acks: Acks) -> bool:
        return key < acks.limit and self._handed_out.is_taken_through(key)

    def _take(self, acks: Acks, messages: list[Message], at: Boundary) -> list[Message]:
        """All of a delivery count as handed out at once, so no Progress behind them passes one."""
        stored = [_fields_of(message) for message in messages if not message.is_ephemeral]
        if known := acks.delivered(stored):
            messages = [message for message in messages if _fields_of(message) not in known]
            stored = [fields for fields in stored if fields not in known]
        acks.progress(at)
        self._moved(acks)
        if messages:
            self._polled.append(stored)
            self._own_origin = self._opened[1].consumer.origin
        return messages

    def _changed(self) -> None:
        """Something came for the consumer: a position without messages counts even if nobody iterates."""
        acks, deliveries = self._opened
        position = self._whole.gate.take_position(self._number, deliveries)
        if position is not None:
            acks.progress(position)
            self._moved(acks)
        self._wake()

    # --- acknowledging ---

    def plain_key(self, message: Message | Position | str) -> Key | None:
        """Return the key of a message that can certainly be acknowledged. Any thread may call it."""
        if isinstance(message, Message):
            key = message._seq, message._index  # noqa: SLF001  a position costs more than the rest
        elif isinstance(message, Position) and not isinstance(message, Boundary):
            key = message.seq, message.index
        else:
            return None
        acks, origin = self._acks, getattr(message, "_origin", None)
        if acks is None or self._error is not None or key[0] < 0:
            return None
        # The program can have such a message only by taking it. Positions can be calculated.
        if origin is self._own_origin and origin is not None and type(message) is Message:
            return key
        is_here = origin is None or origin.vcid == self._info.vcid
        return key if is_here and self._was_taken(key, acks) else None

    def acknowledge(self, message: Message | Position | str, *, is_through: bool) -> None:
        """Acknowledge one message, or with ``is_through`` all up to it."""
        if key := self.plain_key(message) or self._checked_key(message, is_through=is_through):
            self.record(key, is_through=is_through)

    def _checked_key(self, message: object, *, is_through: bool) -> Key | None:
        """Raise why a message cannot be acknowledged. Return None if it needs no acknowledgement."""
        acks, _ = self._opened
        self.check()
        if isinstance(message, str):
            message = as_position(message)
        if not isinstance(message, Message | Position):
            raise InvalidRequest(
                f"subscription {self.name!r} cannot acknowledge a value of type "
                f"{type(message).__name__}: give one message or its position in each call"
            )
        if isinstance(message, Message) and message.is_ephemeral:
            return None
        position = message if isinstance(message, Position) else message.position
        if (origin := position.origin) is not None and origin.vcid not in (0, self._info.vcid):
            # A restored channel has its original's messages, with the same seqs and ticks.
            may_be_original = (
                is_restored(self._info.pchannel) and origin.number == origin_of(self._info).number
            )
            if not (may_be_original and (position < acks.done or acks.awaits(position))):
                raise InvalidRequest(origin.differs_from(self._info.name))
        key = position.seq, position.index
        if isinstance(position, Boundary):
            if not is_through:
                raise InvalidRequest(
                    f"{position} lies between messages: give ack a message or its position, or "
                    "use ack_through to acknowledge all messages before it"
                )
            key = position.seq, position.index - 1
        if self._was_taken(key, acks):
            return key
        if not is_through and key < acks.limit and acks.is_known(position):
            return None
        raise InvalidRequest(
            f"{position} was not delivered by subscription {self.name!r} since it was opened: "
            "acknowledge only messages that you have taken from it"
        )

    def record(self, key: Key, *, is_through: bool = False) -> None:
        """Count an acknowledgement that has been checked."""
        acks = self._acks
        assert acks is not None
        if is_through:
            acks.ack_through(key)
        else:
            acks.ack(key)
        self._count += 1
        if self._count in (1, COMMIT_COUNT):
            self._wakeup.wake()
        if self._is_full or self._waiting:
            self._moved(acks)

    def _moved(self, acks: Acks) -> None:
        if self._is_full and not acks.is_full:
            self._is_full = False
            self._wake()
        if not self._waiting:
            return
        done = acks.done
        for end, future in self._waiting:
            if end <= done and not future.done():
                future.set_result(None)
        if not acks.outstanding and done != self._asked_at:
            # Only the leader knows that nothing lies between the last message and the awaited position.
            self._asked_at = done
            self._opened[1].ask_progress()

    # --- looking ---

    @property
    def position(self) -> Boundary:
        """The position below which everything is acknowledged."""
        acks, deliveries = self._opened
        return acks.done.of(deliveries.consumer.origin)

    @property
    def lag(self) -> int:
        """The number of log entries behind ``position``."""
        acks, deliveries = self._opened
        tail, done = deliveries.consumer.tail, acks.done
        is_behind_one = done.index > 0 and not acks.outstanding  # that one is done with, too
        return 0 if tail is None else max(0, tail.seq - done.seq - is_behind_one)

    def hurry(self, point: Boundary) -> None:
        """Ask the leader to report its progress, unless all before a read point is acknowledged."""
        acks, deliveries = self._opened
        if acks.done < point:
            deliveries.ask_progress()

    async def wait_until(self, end: Boundary) -> None:
        """Wait until everything below ``end`` is acknowledged."""
        acks, deliveries = self._opened
        own = deliveries.consumer.origin or origin_of(self._info)
        await check_origin(self._lane, own, self._info.name, end)
        self.check()
        if end <= acks.done:
            return
        deliveries.ask_progress()
        entry = (end, asyncio.get_running_loop().create_future())
        self._waiting.append(entry)
        try:
            await entry[1]
        finally:
            self._waiting.remove(entry)

    # --- the record ---

    async def _commit_always(self) -> None:
        now_ms = self._env.runtime.monotonic_ms
        due_ms = now_ms() + COMMIT_MS
        has_time = self._env.timeout_ms >= DELAYABLE_TIMEOUT_MS
        while True:
            if not self._count:
                await self._wakeup.wait(IDLE_COMMIT_MS)
                due_ms = now_ms() + COMMIT_MS
            if 0 < self._count < COMMIT_COUNT and (left_ms := due_ms - now_ms()) > 0:
                await self._wakeup.wait(left_ms)
            # What is acknowledged during this commit must not wait a whole interval after it.
            due_ms = now_ms() + COMMIT_MS
            try:
                await self._commit(can_wait=has_time and self._count < COMMIT_COUNT)
            except Fenced as error:
                self._over(error)
                return
            except (Unavailable, OutcomeUnknown) as error:
                _log.warning(
                    "the position of subscription %r could not be stored: %s; trying again",
                    self.name,
                    error,
                )
                self._count = max(1, self._count)
            except WoodpeckerError as error:
                self._over(error)
                return

    async def _commit(self, *, can_wait: bool = False) -> None:
        acks, _ = self._opened
        if not self._count and acks.done == self._committed:
            return
        counted, done, ranges = self._count, acks.done, acks.ranges
        if count := count_at(self.cuts, (ranges[-1][1] if ranges else done).seq):
            await self._whole.store_before(count)
        async with self._committing:
            await self._store(done, ranges, can_wait=can_wait)
        self._count -= counted

    @property
    def cuts(self) -> Cuts:
        """Where added partitions have cut this one, as far as its leader has told."""
        return () if self._deliveries is None else self._deliveries.consumer.cuts

    async def store_before(self, count: int) -> bool:
        """Store what is acknowledged before the cut for a number. Return whether that was all."""
        cut = next((earlier for earlier in self.cuts if earlier.count >= count), None)
        if cut is None or self._acks is None:
            return False
        async with self._committing:
            before, done = self._committed, self._acks.done
            assert before is not None
            # An earlier ``low`` is safe, whereas that of ``done`` may lie beyond the cut.
            end = replace(before, seq=cut.seq, index=0, term=done.term)
            if before < min(done, end):
                ranges = tuple(span for span in self._acks.ranges if span[1] < end)
                await self._store(min(done, end), ranges, can_wait=False)
        return done >= end

    async def _store(
        self, done: Position, ranges: tuple[tuple[Position, Position], ...], *, can_wait: bool
    ) -> None:
        assert self._state is not None
        assert self._committed is not None
        request = CommitCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=self.name,
            generation=self._state.generation,
            done=max(done, self._committed),
            ranges=ranges,
            can_wait=can_wait,
        )
        what = f"subscription {self.name!r}"
        await ask_owner(self._env, self._info.pchannel, request, what, changes=True)
        self._committed = request.done

    def _over(self, error: WoodpeckerError) -> None:
        """Nothing more is delivered or stored."""
        if self._error is None:
            self._error = error
            self._whole.ended.add(self._number)
        if self._deliveries is not None:
            self._deliveries.consumer.end(error)
        for _, future in self._waiting:
            if not future.done():
                future.set_exception(error)

    def check(self) -> None:
        """Raise the error that has ended it, if any."""
        if self._error is not None:
            raise self._error

    @property
    def _opened(self) -> tuple[Acks, Deliveries]:
        if self._acks is None or self._deliveries is None:
            raise Closed(f"subscription {self.name!r} is not open: {HOW_TO_OPEN}")
        return self._acks, self._deliveries
