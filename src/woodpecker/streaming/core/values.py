"""The values that users and the service share: positions, starts, ends and filters."""

from dataclasses import astuple, field, fields
from enum import StrEnum
from itertools import repeat, starmap
from reprlib import repr as brief
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest

Properties = tuple[tuple[bytes, bytes], ...]

TYPE_MAX_CHARS = 256  # of a message
# The name of the property that marks a message as a tombstone, which Kafka calls a null value.
TOMBSTONE = b"kafka.tombstone"


def is_tombstone(payload: bytes | memoryview, properties: Properties) -> bool:
    """Whether a message deletes its key. One that has a payload never does."""
    return not payload and any(name == TOMBSTONE for name, _ in properties)


@dataclass(frozen=True, slots=True)
class PartitionId:
    """Tells a partition from all others, also from those that had its name before.

    Attributes:
        vcid: 0 if it is unknown.
        number: its number in its channel.
        created_tick: tells it from a partition of another store with the same vcid. It is 0 if it
            is unknown.
    """

    vcid: int
    number: int = 0
    created_tick: int = 0

    def differs_from(self, name: str) -> str:
        """Explain that a position with this origin is not one of the partition with that name."""
        return (
            f"that position does not belong to {name!r}, but to another partition (number "
            f"{self.number} of its channel), perhaps of another channel or of a deleted one with "
            "the same name: give a position of this partition, or discard what you have read and "
            "start at 'earliest'"
        )


@dataclass(frozen=True, slots=True)
class GrowthCut:
    """The position in a partition from which keys are divided among ``count`` partitions.

    It takes the seq ``seq`` and no offset, so the next message has the offset ``offset``.
    """

    count: int
    seq: int
    offset: int


# The string of a boundary has this minus its tick, which is below -1. Released programs refuse
# a string with a further number, but resume at this one.
_BOUNDARY_TICKS = -3


class _WithOrigin:
    # The origin is no field of ``Position``, because released programs unpack and store the fields.
    __slots__ = ("_origin",)


@dataclass(frozen=True, slots=True, order=True)
class Position(_WithOrigin):
    """Where a message is in its partition. Positions are ordered by ``seq`` and ``index``.

    A position that only says how far something has come is a ``Boundary``.

    To resume a read later, store ``to_string()`` or a pickle. Both keep the partition that the
    position came from, so any other partition refuses it, even that of a channel that was created
    again with the same name. A position that you build from the five fields lacks this protection.
    The last three fields and the partition do not take part in comparisons.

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

    def after(self) -> Boundary:
        """Return the boundary directly after this message, at which to resume reading."""
        return boundary_in(self.origin, self.seq, self.index + 1, self.tick, self.low, self.term)

    def before(self) -> Boundary:
        """Return the boundary directly before this message."""
        return self.boundary_of(self.origin)

    @property
    def partition(self) -> int | None:
        """The number of the partition that the position came from, or None if that is unknown."""
        return None if (origin := self.origin) is None else origin.number

    @property
    def origin(self) -> PartitionId | None:
        """Internal: the partition that the position came from, if that is known."""
        return getattr(self, "_origin", None)

    def of(self, origin: PartitionId | None) -> Position:
        """Internal: return the same position with this origin."""
        return position_in(origin, self.seq, self.index, self.tick, self.low, self.term)

    def boundary_of(self, origin: PartitionId | None) -> Boundary:
        """Internal: do the same as ``before``, and give the result this origin."""
        return boundary_in(origin, self.seq, self.index, self.tick, self.low, self.term)

    def to_string(self) -> str:
        """Return a short, URL-safe string from which ``from_string`` restores the position."""
        from woodpecker.streaming.core.position_text import text_of  # noqa: PLC0415  commands start faster

        origin = () if self.origin is None else astuple(self.origin)
        tick = _BOUNDARY_TICKS - self.tick if isinstance(self, Boundary) else self.tick
        return text_of([*map(int, (self.seq, self.index, tick, self.low, self.term)), *origin])

    @staticmethod
    def from_string(text: str) -> Position:
        """Return the position whose ``to_string`` gave this text. Space around it is ignored.

        Raises:
            InvalidRequest: The text is damaged, or is not that of a position.
        """
        from woodpecker.streaming.core.position_text import numbers_in  # noqa: PLC0415  likewise

        match numbers_in(text):
            case [seq, index, tick, low, term, *rest] if len(rest) in (0, 3) and all(
                0 <= number < 1 << 63 for number in rest
            ):
                origin = PartitionId(*rest) if rest else None
                if tick < -1:
                    return boundary_in(origin, seq, index, _BOUNDARY_TICKS - tick, low, term)
                return position_in(origin, seq, index, tick, low, term)
        raise InvalidRequest(
            f"{brief(text)} is not a position, or is damaged: give all of what to_string() returned"
        )

    def __getstate__(self) -> list[Any]:
        # Older versions load the fields, of which a subclass may have more, and ignore what follows.
        values = [getattr(self, spec.name) for spec in fields(self)]
        return values if self.origin is None else [*values, astuple(self.origin)]

    def __setstate__(self, state: list[Any]) -> None:
        own = fields(self)
        for spec, value in zip(own, state, strict=False):
            object.__setattr__(self, spec.name, value)
        for origin in state[len(own) :][:1]:
            object.__setattr__(self, "_origin", PartitionId(*origin))
        if state[len(own) + 1 :][:1] == [True] and type(self) is Position:
            object.__setattr__(self, "__class__", Boundary)


class Boundary(Position):
    """A position between two messages, which says how far something has read or written.

    Read points, the positions of readers, subscriptions and replicas, and the results of
    ``Position.after`` and ``Position.before`` are boundaries. Everything below a boundary is
    covered, but a message with the same ``seq`` and ``index`` is not. The two still compare as
    equal. ``to_string()`` and pickles keep the class. A boundary's ``tick`` says how far time had
    come in the log, and may be much later than the last message before it.
    """

    __slots__ = ()

    def after(self) -> Boundary:
        """Return this boundary, because it has no message to pass."""
        return self

    def before(self) -> Boundary:
        """Return this boundary."""
        return self

    def of(self, origin: PartitionId | None) -> Boundary:
        """Internal: return the same boundary with this origin."""
        return boundary_in(origin, self.seq, self.index, self.tick, self.low, self.term)

    # The methods of a dataclass compare only instances of the very same class.

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Position):
            return NotImplemented
        return self.seq == other.seq and self.index == other.index

    def __hash__(self) -> int:
        return hash((self.seq, self.index))

    def __lt__(self, other: Position) -> bool:
        if not isinstance(other, Position):
            return NotImplemented
        return (self.seq, self.index) < (other.seq, other.index)

    def __le__(self, other: Position) -> bool:
        if not isinstance(other, Position):
            return NotImplemented
        return (self.seq, self.index) <= (other.seq, other.index)

    def __gt__(self, other: Position) -> bool:
        if not isinstance(other, Position):
            return NotImplemented
        return (self.seq, self.index) > (other.seq, other.index)

    def __ge__(self, other: Position) -> bool:
        if not isinstance(other, Position):
            return NotImplemented
        return (self.seq, self.index) >= (other.seq, other.index)

    def __reduce__(self) -> tuple[Any, ...]:
        if self.origin is None:
            return Boundary, astuple(self)
        # The stored form is a position with a mark, which the previous release can load too.
        return Position, (self.seq,), [*self.__getstate__(), True]


class _Unfrozen(_WithOrigin):
    """Has the slots of ``Position``, but allows the assignments that the interpreter speeds up."""

    __slots__ = Position.__slots__


def position_in(
    origin: PartitionId | None, seq: int, index: int, tick: int, low: int, term: int
) -> Position:
    """Return a position that knows its partition."""
    made: Any = _Unfrozen()
    made.seq, made.index, made.tick = seq, index, tick
    made.low, made.term, made._origin = low, term, origin  # noqa: SLF001  a class of this module
    made.__class__ = Position
    return made  # type: ignore[no-any-return]  # it has just become one


def boundary_in(
    origin: PartitionId | None, seq: int, index: int, tick: int, low: int, term: int
) -> Boundary:
    """Return a boundary that knows its partition."""
    made: Any = _Unfrozen()
    made.seq, made.index, made.tick = seq, index, tick
    made.low, made.term, made._origin = low, term, origin  # noqa: SLF001  a class of this module
    made.__class__ = Boundary
    return made  # type: ignore[no-any-return]  # it has just become one


def positions(
    seq: int, tick: int, low: int, term: int, count: int, *, origin: PartitionId | None = None
) -> list[Position]:
    """Return the positions of ``count`` consecutive messages.

    The constructor of a frozen class sets each field with a call, which is slow for a whole batch.
    """
    made: list[Any] = list(starmap(_Unfrozen, repeat((), count)))
    for position in made:
        position.seq, position.index, position.tick = seq, 0, tick
        position.low, position.term, position._origin = low, term, origin  # noqa: SLF001  a class of this module
        position.__class__ = Position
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
    """How a consumer's start is given, which decides the unit of ``Start.value``."""

    EARLIEST = "earliest"
    LATEST = "latest"
    SEQ = "seq"  # value: seq, inclusive
    AFTER = "after"  # value, index: first message above that position
    POSITION = "position"  # value, index: first message at or above it
    TICK = "tick"  # value: first message with a tick at or above it
    TIME = "time"  # value: microseconds since 1970; as TICK, ticks are such times


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """Where a consumer begins.

    Attributes:
        term: that of the leader that reported the position, or 0 if it is unknown.
        low: as in ``Position``.
        ranges: the first and last effective seq of each acknowledged range above the position.
        origin: the partition that the position came from, if that is known [C802].
    """

    form: StartForm
    value: int = 0
    index: int = 0
    term: int = 0
    low: int = -1
    ranges: tuple[tuple[int, int], ...] = ()
    origin: PartitionId | None = None


class EndForm(StrEnum):
    """How a consumer's end is given. The end itself is not delivered."""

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
    origin: PartitionId | None = None  # likewise


NO_STOP = Stop()
