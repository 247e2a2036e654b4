"""Tracks the acknowledgements of one subscription, which may arrive out of order.

As in TCP, there is a cumulative acknowledgement, ``done``, and selective ones above it, ``ranges``.
This code runs in the client, which hands the messages out. ``cursors.py`` has the stored record.

[C20] A consumer resumes at ``done``, so ``done`` never passes an unacknowledged message. It is the
oldest such message, or else the position that deliveries and ``Progress`` frames have reached.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from woodpecker.streaming.core.values import Boundary, Position

Range = tuple[Position, Position]  # first, last message; inclusive
# Tuples stand for positions here, because they are several times cheaper to make and to compare.
Fields = tuple[int, int, int, int, int]  # all those of a message's position
Key = tuple[int, int]  # its seq and index, which sort directly before its fields

_WAITING, _ACKED = 0, 1
_RUN_START = bytes([_WAITING, _ACKED])


class Acks:
    """The acknowledgements of one consumer, from the time that it attaches to a subscription.

    Attributes:
        outstanding: messages handed out and not acknowledged.
        limit: all messages below it were delivered. It only rises, so any thread may read it.
    """

    def __init__(self, *, done: Position, ranges: tuple[Range, ...] = (), most: int = 1000) -> None:
        """Start from the stored ``done`` and ``ranges``, and keep at most ``most`` ranges."""
        self.outstanding = 0
        self._most = most
        self._stored_ranges = ranges  # acknowledged by earlier consumers
        self._reach(done.before())
        self._delivered: list[Fields] = []  # of the delivered messages, in order
        self._states = bytearray()  # of each of them, from ``_oldest`` on
        self._oldest = 0  # the index of the first one that waits, or else their number
        self._runs = 0  # the number of runs of acknowledged messages above that one

    def is_known(self, position: Position) -> bool:
        """Whether an earlier consumer has acknowledged the message.

        Pass such a message to ``delivered``, but do not hand it out.
        """
        at = bisect_right(self._stored_ranges, position, key=_first) - 1
        return at >= 0 and position <= self._stored_ranges[at][1]

    def delivered(self, messages: Sequence[Fields]) -> set[Fields]:
        """Record the stream's next messages. Return the known ones, which count as acknowledged."""
        if not messages:
            return set()
        self._drop_acked_prefix()
        ranges, start = self._stored_ranges, len(self._delivered)
        may_be_known = bool(ranges) and self._reached <= ranges[-1][1]
        self._delivered += messages
        self._states += bytes(len(messages))
        self.outstanding += len(messages)
        seq, index, *rest = messages[-1]
        self._reach(Boundary(seq, index + 1, *rest))
        if not may_be_known:
            return set()
        known = {fields for fields in messages if self.is_known(Position(*fields))}
        for at, fields in enumerate(messages, start):
            if fields in known:
                self._mark_acked(at)
        self._drop_acked_prefix()
        return known

    def awaits(self, position: Position) -> bool:
        """Return whether a message with this position and this tick is outstanding."""
        at = self._find_waiting((position.seq, position.index))
        return at is not None and self._delivered[at][2] == position.tick

    def ack(self, key: Key) -> None:
        """Acknowledge one message. A repeat is harmless, and one beyond ``limit`` has no effect."""
        messages, oldest = self._delivered, self._oldest
        # Most programs acknowledge in order.
        if not self._runs and oldest + 1 < len(messages) and messages[oldest][:2] == key:
            self._oldest = oldest + 1
            self.outstanding -= 1
        elif (at := self._find_waiting(key)) is not None:
            self._mark_acked(at)
            self._drop_acked_prefix()

    def ack_through(self, key: Key) -> None:
        """Acknowledge a message and all that were handed out before it."""
        states, oldest = self._states, self._oldest
        end = bisect_left(self._delivered, (key[0], key[1] + 1), oldest)
        self._oldest = self._next_waiting(end)
        self.outstanding -= states.count(_WAITING, oldest, end)
        self._runs -= states.count(_RUN_START, oldest, self._oldest)
        self._drop_acked_prefix()

    def progress(self, position: Boundary) -> None:
        """Record that the stream has no further message for this consumer below ``position``."""
        if (position.seq, position.index) > self.limit:
            self._reach(position)

    def _reach(self, position: Boundary) -> None:
        self._reached = position
        self.limit: Key = position.seq, position.index

    def _find_waiting(self, key: Key) -> int | None:
        messages = self._delivered
        at = bisect_left(messages, key, self._oldest)
        is_there = at < len(messages) and messages[at][:2] == key
        return at if is_there and self._states[at] == _WAITING else None

    def _mark_acked(self, at: int) -> None:
        states = self._states
        states[at] = _ACKED
        self.outstanding -= 1
        joins_next = at + 1 < len(states) and states[at + 1]
        if at != self._oldest:
            self._runs += 1 - states[at - 1] - joins_next
        elif joins_next:
            self._runs -= 1
            self._oldest = self._next_waiting(at)
        else:
            self._oldest = at + 1

    def _next_waiting(self, start: int) -> int:
        found = self._states.find(_WAITING, start)
        return len(self._states) if found < 0 else found

    def _drop_acked_prefix(self) -> None:
        # Waiting for half of them keeps the cost for each message constant.
        if self._oldest * 2 >= len(self._delivered):
            del self._delivered[: self._oldest], self._states[: self._oldest]
            self._oldest = 0

    @property
    def done(self) -> Boundary:
        """The position below which every message is acknowledged, including its ``low``."""
        return Boundary(*self._delivered[self._oldest]) if self.outstanding else self._reached

    @property
    def ranges(self) -> tuple[Range, ...]:
        """The acknowledged ranges above ``done``, including stored ones that lie ahead.

        If there are more than a record can store, these are the lowest. The messages of the other
        ranges are delivered again to the next consumer.
        """
        messages, states, end = self._delivered, self._states, self._oldest
        found: list[Range] = []
        while len(found) < self._most and (first := states.find(_ACKED, end)) >= 0:
            end = self._next_waiting(first)
            found.append((Position(*messages[first]), Position(*messages[end - 1])))
        return (*found, *self._ranges_ahead())[: self._most]

    def _ranges_ahead(self) -> list[Range]:
        reached: Position = self._reached
        at = bisect_right(self._stored_ranges, reached, key=_first)
        ahead = list(self._stored_ranges[max(0, at - 1) :])
        return [(max(first, reached), last) for first, last in ahead if last >= reached]

    @property
    def is_full(self) -> bool:
        """Whether the ranges are used up, so that delivery must wait for acknowledgements.

        This is False while no message is outstanding, because the wait could never end.
        """
        return self.outstanding > 0 and self._runs + len(self._ranges_ahead()) >= self._most


def _first(span: Range) -> Position:
    return span[0]
