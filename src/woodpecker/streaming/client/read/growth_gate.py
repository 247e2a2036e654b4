"""Lets a reader of a whole channel finish all partitions up to a cut before it goes beyond [C963]."""

import sys
from collections import Counter
from typing import Protocol

from woodpecker.streaming.client.read.consumer import Consumer, Delivery
from woodpecker.streaming.client.wakeup import Turns
from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.values import Boundary

ALL = sys.maxsize  # a number of partitions above that of every cut


class Source(Protocol):
    """The ``Deliveries`` of one partition."""

    @property
    def consumer(self) -> Consumer:
        """Its state."""

    def poll(self) -> Delivery | None:
        """Return the next delivery, if one has arrived."""

    def step_aside(self) -> None:
        """Say that it waits for other partitions."""

    def ask_progress(self) -> None:
        """Ask the leader to say at once how far it has looked."""


class GrowthGate:
    """Stands between a reader and its partitions, and holds back one delivery of each at most.

    A partition that is held back is not read, so its credit bounds what piles up for it.

    Args:
        turns: gets a turn for each partition that may go on.
        follows: whether the reader will add the partitions that it learns of later.
    """

    def __init__(self, turns: Turns, *, follows: bool) -> None:
        self._turns = turns
        self._follows = follows
        self._parts: dict[int, Source] = {}
        self._passed: dict[int, int] = {}  # the number of the last cut before each one's position
        self._tally = Counter[int]()  # of those numbers
        self._held: dict[int, Delivery] = {}
        self._blocked: dict[int, None] = {}  # those that wait with the first parts of a batch
        self._awaited = 0  # the highest number of a cut at which anything has had to wait
        self._asked_at: dict[int, Boundary | None] = {}  # where each last asked for progress

    def expect(self, number: int) -> None:
        """Count a partition that has yet to be read."""
        self._passed[number] = 0
        self._tally[0] += 1

    def holds(self, number: int) -> bool:
        """Whether a partition has a delivery that waits for the others."""
        return number in self._held

    def poll(self, number: int, part: Source) -> Delivery | None:
        """Do the same as ``part.poll``, but return None while the delivery must wait."""
        delivery = self._held.pop(number, None) or part.poll()
        if delivery is None and (first := part.consumer.blocked_part) is not None:
            if self._must_wait(part, self._reach(number, part, first.position)):
                self._blocked[number] = None
                return None
            delivery = part.poll() if part.consumer.ask_to_join() else None
        if delivery is None:
            self._on_empty(number, part)
            return None
        count = self._reach(number, part, delivery.position)
        if count and delivery.messages and self._must_wait(part, count):
            self._held[number] = delivery
            return None
        return delivery

    def take_position(self, number: int, part: Source) -> Boundary | None:
        """Do the same as ``Consumer.take_position``, which must not pass a delivery that waits."""
        position = None if number in self._held else part.consumer.take_position()
        if position is not None:
            self._reach(number, part, position)
        return position

    def _reach(self, number: int, part: Source, position: Boundary) -> int:
        self._parts[number] = part
        if not (cuts := part.consumer.cuts):
            return 0
        count = growth.count_at(cuts, position.seq)
        self._pass(number, count)
        return count

    def _pass(self, number: int, count: int) -> None:
        if count > (before := self._passed[number]):
            self._passed[number] = count
            self._tally[count] += 1
            self._tally[before] -= 1
            if not self._tally[before]:
                del self._tally[before]
                for held in (*self._held, *self._blocked):
                    self._turns.wake(held)
                self._blocked.clear()

    def _must_wait(self, part: Source, count: int) -> bool:
        """Whether what lies beyond a cut must wait. If so, hurry the partitions that it waits for."""
        known = len(self._passed) if self._follows else ALL
        if growth.may_hand_out(count, min(self._tally), known):
            return False
        part.step_aside()
        if count > self._awaited:
            self._awaited = count
            for number, other in self._parts.items():
                if self._passed[number] < count:
                    other.ask_progress()
        return True

    def _on_empty(self, number: int, part: Source) -> None:
        if part.consumer.is_exhausted:
            self._pass(number, ALL)
        elif self._passed[number] < self._awaited and (
            self._asked_at.get(number) != part.consumer.next
        ):
            # A cut is no message, so only a report of progress shows that a partition has passed it.
            self._asked_at[number] = part.consumer.next
            part.ask_progress()
