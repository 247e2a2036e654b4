"""Where to start and end, as users say it."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from reprlib import repr as brief
from typing import cast

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.reading import absolute
from woodpecker.streaming.client.messages import Tick
from woodpecker.streaming.core import position_text
from woodpecker.streaming.core.values import (
    NO_STOP,
    Boundary,
    EndForm,
    Position,
    Start,
    StartForm,
    Stop,
)

StartInput = str | int | datetime | timedelta | Tick | Position
StopInput = str | int | datetime | timedelta | Tick | Position | None
# For a reader of several partitions: one start for all, or one for each.
StartsInput = StartInput | Sequence[StartInput] | Mapping[int, StartInput]

MAX_POSITION = (1 << 63) - 1  # what frames carry
SKEW_US = 60_000_000  # between clocks
_TIMES = (StartForm.TICK, StartForm.TIME)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def as_position(position: Position | str) -> Position:
    """Return a position, or the one whose text this is. Raises: InvalidRequest."""
    if isinstance(position, Position):
        return position
    found = Position.from_string(position)
    # Anybody can compute the checksum, so the text may hold numbers that no frame can carry.
    numbers = found.seq, found.index, found.term, found.tick + 1, found.low + 1
    if not all(0 <= number < MAX_POSITION for number in numbers):
        raise InvalidRequest(
            f"{brief(position)} is no position of a channel: give one of to_string()"
        )
    return found


def start_at(position: Position) -> Start:
    """Begin with the first message at or above a position."""
    return Start(
        form=StartForm.POSITION,
        value=position.seq,
        index=position.index,
        term=position.term,
        low=position.low,
        origin=position.origin,
    )


def stop_at(position: Position) -> Stop:
    """End before the first message at or above a position."""
    return Stop(
        form=EndForm.POSITION,
        value=position.seq,
        index=position.index,
        term=position.term,
        origin=position.origin,
    )


def parse_start(start: StartInput) -> Start:
    """A position to start.

    Args:
        start: "earliest" | "latest" | position (of a message: with that message; ``position.after()``: behind
            it) | seq | datetime with a time zone or Tick: the first message at or after that time.
    Raises: InvalidRequest.
    """
    match start:
        case "earliest":
            return Start(form=StartForm.EARLIEST)
        case "latest":
            return Start(form=StartForm.LATEST)
        case str() if position_text.is_meant(start):
            return start_at(as_position(start))
        case Position():
            _check(start)
            return start_at(start)
        case Tick():
            return Start(form=StartForm.TICK, value=_in_bounds(start))
        case datetime():
            return Start(form=StartForm.TIME, value=_microseconds(start))
        case int() if not isinstance(start, bool):
            return Start(form=StartForm.SEQ, value=_in_bounds(start))
    raise InvalidRequest(
        f"start {brief(start)}: give 'earliest', 'latest', a position or its to_string(), a seq, "
        "a datetime, a duration such as '1h', or a Tick"
    )


def parse_starts(start: StartsInput, now_us: int) -> Start | dict[int, Start]:
    """Return the start of all partitions, or else one for each index. Raises: InvalidRequest."""
    if isinstance(start, list | tuple):
        start = dict(enumerate(start))
        # Otherwise the five fields of a position would pass as the seqs of five partitions.
        if any(type(where) is int for where in start.values()):
            raise InvalidRequest(
                "a list as start cannot hold seqs: give a Position for each partition"
            )
    if not isinstance(start, Mapping):
        return parse_start(absolute(cast("StartInput", start), now_us))
    for index in start:
        if type(index) is not int or index < 0:
            raise InvalidRequest(f"start has the key {index!r}: give the numbers of partitions")
    return {index: parse_start(absolute(where, now_us)) for index, where in start.items()}


def position_of(start: Start) -> Boundary | None:
    """Return the boundary from which a start was made, if there was one."""
    if start.form is not StartForm.POSITION:
        return None
    return Boundary(start.value, start.index, low=start.low, term=start.term).of(start.origin)


def parse_lasting_start(start: StartInput, now_us: int) -> Start:
    """A position where a subscription begins: it keeps a position, and no time that is still to come.

    Raises: InvalidRequest.
    """
    parsed = parse_start(absolute(start, now_us))
    if parsed.form in _TIMES and parsed.value > now_us + SKEW_US:
        shown = start.isoformat() if isinstance(start, datetime) else repr(start)
        raise InvalidRequest(
            f"start {shown} is in the future, where no message has a position yet: use 'latest' "
            "or an earlier time"
        )
    return parsed


def parse_stop(end: StopInput) -> Stop:
    """A position to end, exclusive. None: never; "tail": what is there when reading begins.

    Raises: InvalidRequest.
    """
    match end:
        case None:
            return NO_STOP
        case "tail":
            return Stop(form=EndForm.TAIL)
        case str() if position_text.is_meant(end):
            return stop_at(as_position(end))
        case Position():
            _check(end)
            return stop_at(end)
        case Tick():
            return Stop(form=EndForm.TICK, value=_in_bounds(end))
        case datetime():
            return Stop(form=EndForm.TICK, value=_microseconds(end))
        case int() if not isinstance(end, bool):
            return Stop(form=EndForm.POSITION, value=_in_bounds(end))
    raise InvalidRequest(
        f"end {brief(end)}: give 'tail', a position or its to_string(), a seq, a datetime, "
        "a duration such as '1h', or a Tick"
    )


def _check(position: Position) -> None:
    _in_bounds(position.seq)
    _in_bounds(position.index)
    if not all(-MAX_POSITION <= value <= MAX_POSITION for value in (position.low, position.term)):
        raise InvalidRequest(f"{position!r} is damaged: its low and its term must fit into 63 bits")


def _in_bounds(value: int) -> int:
    if not 0 <= value <= MAX_POSITION:
        raise InvalidRequest(
            f"a start or end position must be between 0 and {MAX_POSITION}, not {value}"
        )
    return int(value)


def _microseconds(moment: datetime) -> int:
    if moment.tzinfo is None:
        raise InvalidRequest(f"the datetime {moment} has no time zone: give it one")
    # No message is older than 1970, and its first midnight lies before that east of Greenwich.
    return _in_bounds(max((moment - _EPOCH) // timedelta(microseconds=1), 0))
