"""The values that users and the service share: positions, starts, ends and filters."""

from __future__ import annotations

from dataclasses import field, replace
from enum import StrEnum
from itertools import repeat, starmap
from typing import Any

from woodpecker.lazy_dataclasses import dataclass

Properties = tuple[tuple[bytes, bytes], ...]

TYPE_MAX_CHARS = 256  # of a message
# The name of the property that marks a message as a tombstone, which Kafka calls a null value.
TOMBSTONE = b"kafka.tombstone"


def is_tombstone(payload: bytes | memoryview, properties: Properties) -> bool:
    """Whether a message deletes its key. One that has a payload never does."""
    return not payload and any(name == TOMBSTONE for name, _ in properties)


@dataclass(frozen=True, slots=True, order=True)
class Position:
    """The place of a message in its partition. Positions are ordered by ``seq`` and ``index``.

    To resume a read later, store all five fields. The last three do not take part in comparisons.

    Attributes:
        seq: The message's seq in the underlying log. All messages of a transaction have the seq of
            its commit.
        index: The message's number within a transaction or a Kafka batch, from 0. Otherwise 0.
        tick: The time of the message in microseconds since 1970, or -1 if it is unknown. Ticks
            never decrease within a partition.
        low: The seq at which the server must start reading to find the whole message, or -1 if it
            is unknown. A transaction, or a large message sent in pieces, begins before ``seq``.
        term: The term of the leader that reported the position, or 0 if it is unknown. Each new
            leader of the underlying log gets a higher term.
    """

    seq: int
    index: int = 0
    tick: int = field(default=-1, compare=False)
    low: int = field(default=-1, compare=False)
    term: int = field(default=0, compare=False)

    def after(self) -> Position:
        """Return the position directly after this one, at which to resume reading."""
        return replace(self, index=self.index + 1)


class _Unfrozen:
    """Has the slots of ``Position``, but allows the assignments that the interpreter speeds up."""

    __slots__ = Position.__slots__


def positions(seq: int, tick: int, low: int, term: int, count: int) -> list[Position]:
    """Return the positions of ``count`` consecutive messages.

    The constructor of a frozen class sets each field with a call, which is slow for a whole batch.
    """
    made: list[Any] = list(starmap(_Unfrozen, repeat((), count)))
    for one in made:
        one.seq, one.index, one.tick = seq, 0, tick
        one.low, one.term = low, term
        one.__class__ = Position
        seq += 1
        tick += 1
    return made


@dataclass(frozen=True, slots=True, kw_only=True)
class Where:
    """A filter for messages, such as ``Where(type="event", key=b"7")``.

    A message must match every field that is given. The messages of a transaction are filtered one
    by one, after it has committed.

    Attributes:
        type: The type that a message must have.
        key: The key that a message must have.
        properties: Pairs of names and values that a message must have.
    """

    type: str | None = None
    key: bytes | None = None
    properties: Properties = ()


ANYTHING = Where()


class StartForm(StrEnum):
    """How a place to start is given; ``value`` of ``Start`` is in the form's unit."""

    EARLIEST = "earliest"
    LATEST = "latest"
    SEQ = "seq"  # value: seq, inclusive
    AFTER = "after"  # value, index: first message above that position
    POSITION = "position"  # value, index: first message at or above it
    TICK = "tick"  # value: first message with a tick at or above it
    TIME = "time"  # value: microseconds since 1970; as TICK, ticks are such times


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """Where a consumer begins. ``term``: of the owner that told the position; 0: unknown.

    ``low``: a seq at or below which reading must begin to see all of it (section on resuming); -1: unknown.
    ``ranges``: (first, last) effective seqs above the position that are already acknowledged.
    """

    form: StartForm
    value: int = 0
    index: int = 0
    term: int = 0
    low: int = -1
    ranges: tuple[tuple[int, int], ...] = ()


class EndForm(StrEnum):
    """How the end of a consumer is given; exclusive."""

    NEVER = "never"
    POSITION = "position"
    TICK = "tick"
    TAIL = "tail"  # the tail when the consumer started


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """Where a consumer ends."""

    form: EndForm = EndForm.NEVER
    value: int = 0
    index: int = 0
    term: int = 0  # of the position, or 0 if it is unknown


NO_STOP = Stop()
