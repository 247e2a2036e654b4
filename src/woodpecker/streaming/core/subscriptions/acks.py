"""Tracks the acknowledgements of one subscription, which may arrive out of order.

As in TCP, there is a cumulative acknowledgement, ``done``, and selective ones above it, ``ranges``.
This code runs in the client, which hands the messages out. ``cursors.py`` has the stored record.

[C20] A consumer resumes at ``done``, so ``done`` never passes an unacknowledged message. It is the
oldest such message, or else the position that deliveries and ``Progress`` frames have reached.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import Position

Range = tuple[Position, Position]  # first, last message; inclusive


@dataclass(slots=True)
class _Message:
    number: int  # counts the deliveries
    position: Position
    is_acked: bool


class Acks:
    """The acknowledgements of one consumer, from the time that it attaches to a subscription.

    Attributes:
        outstanding: messages handed out and not acknowledged.
    """

    def __init__(self, *, done: Position, ranges: tuple[Range, ...] = (), most: int = 1000) -> None:
        """Start from the stored ``done`` and ``ranges``, and keep at most ``most`` ranges."""
        self.outstanding = 0
        self._most = most
        self._stored_ranges = ranges  # acknowledged by earlier consumers
        self._reached = done  # all below it was delivered
        # By number, from the oldest unacknowledged one on.
        self._messages: OrderedDict[int, _Message] = OrderedDict()
        self._waiting: OrderedDict[Position, _Message] = OrderedDict()  # not acknowledged
        self._number = 0  # of the next delivery
        self._runs = 0  # the number of runs of acknowledged messages in ``_messages``

    def is_known(self, position: Position) -> bool:
        """Whether an earlier consumer has acknowledged the message.

        Pass such a message to ``delivered``, but do not hand it out.
        """
        at = bisect_right(self._stored_ranges, position, key=_first) - 1
        return at >= 0 and position <= self._stored_ranges[at][1]

    def delivered(self, position: Position) -> None:
        """Record the stream's next message. If it ``is_known``, it counts as acknowledged."""
        message = _Message(self._number, position, is_acked=False)
        self._messages[self._number] = message
        self._number += 1
        self._waiting[position] = message
        self.outstanding += 1
        self._reached = replace(position, index=position.index + 1)
        if self.is_known(position):
            self._mark_acked(message)
            self._drop_acked_prefix()

    def awaits(self, position: Position) -> bool:
        """Return whether a message with this position and this tick is outstanding."""
        message = self._waiting.get(position)
        return message is not None and message.position.tick == position.tick

    def ack(self, position: Position) -> None:
        """Acknowledge one message. A repeat is harmless.

        Raises: KeyError: this consumer has not reached the message.
        """
        if position >= self._reached:
            raise KeyError(position)
        message = self._waiting.get(position)
        if message is not None:
            self._mark_acked(message)
            self._drop_acked_prefix()

    def ack_through(self, position: Position) -> None:
        """Acknowledge a message and all that were handed out before it.

        Raises: KeyError: this consumer has not reached the message.
        """
        if position >= self._reached:
            raise KeyError(position)
        for message in list(self._waiting.values()):
            if message.position > position:
                break
            self._mark_acked(message)
        self._drop_acked_prefix()

    def progress(self, position: Position) -> None:
        """Record that the stream has no further message for this consumer below ``position``."""
        self._reached = max(self._reached, position)

    def _mark_acked(self, message: _Message) -> None:
        del self._waiting[message.position]
        message.is_acked = True
        self.outstanding -= 1
        self._runs += 1 - self._is_acked(message.number - 1) - self._is_acked(message.number + 1)

    def _is_acked(self, number: int) -> bool:
        message = self._messages.get(number)
        return message is not None and message.is_acked

    def _drop_acked_prefix(self) -> None:
        """Drop the acknowledged messages below the oldest outstanding one."""
        oldest = next(iter(self._waiting.values()), None)
        until = self._number if oldest is None else oldest.number
        gone = [number for number in self._acked_prefix() if number < until]
        self._runs -= bool(gone)
        for number in gone:
            del self._messages[number]

    def _acked_prefix(self) -> list[int]:
        """Numbers of the acknowledged messages before the oldest outstanding one."""
        found = []
        for number, message in self._messages.items():
            if not message.is_acked:
                break
            found.append(number)
        return found

    @property
    def done(self) -> Position:
        """The position below which every message is acknowledged, including its ``low``."""
        oldest = next(iter(self._waiting.values()), None)
        return self._reached if oldest is None else oldest.position

    @property
    def ranges(self) -> tuple[Range, ...]:
        """The acknowledged ranges above ``done``, including stored ones that lie ahead.

        If there are more than a record can store, these are the lowest. The messages of the other
        ranges are delivered again to the next consumer.
        """
        found: list[Range] = []
        for message in self._messages.values():
            if message.is_acked:
                is_next = self._is_acked(message.number - 1)
                first = found.pop()[0] if is_next else message.position
                found.append((first, message.position))
        return (*found, *self._ranges_ahead())[: self._most]

    def _ranges_ahead(self) -> list[Range]:
        at = bisect_right(self._stored_ranges, self._reached, key=_first)
        ahead = list(self._stored_ranges[max(0, at - 1) :])
        return [(max(first, self._reached), last) for first, last in ahead if last >= self._reached]

    @property
    def is_full(self) -> bool:
        """Whether the ranges are used up, so that delivery must wait for acknowledgements.

        This is False while no message is outstanding, because the wait could never end.
        """
        return self.outstanding > 0 and self._runs + len(self._ranges_ahead()) >= self._most


def _first(span: Range) -> Position:
    return span[0]
