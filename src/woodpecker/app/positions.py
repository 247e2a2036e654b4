"""Parses positions in a channel or topic as people type them, in a command or in the console."""

import re
from datetime import datetime

from woodpecker.app.times import HINT, moment_of
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Tick
from woodpecker.streaming.core.values import Position

_POSITION = re.compile(r"(\d{1,19})(?:\.(\d{1,9}))?\Z", re.ASCII)
_TICK = re.compile(r"tick:(\d{1,19})\Z", re.ASCII)

ParsedPosition = int | datetime | Tick | Position


def start_of(text: str, flag: str = "--from") -> str | ParsedPosition:
    """Parse a start: ``earliest``, ``latest`` or a position.

    Raises: InvalidRequest, whose message names ``flag``.
    """
    return (
        text if text in {"earliest", "latest"} else _parse_position(text, flag, "earliest, latest")
    )


def end_of(text: str | None) -> str | ParsedPosition | None:
    """Parse the value of ``--to``, if given: ``tail`` or a position. Raises: InvalidRequest."""
    if text is None or text in ("tail", "latest"):
        return text and "tail"
    return _parse_position(text, "--to", "tail")


def _parse_position(text: str, flag: str, words: str) -> ParsedPosition:
    """Parse a seq, ``seq.index``, a time or ``tick:T``."""
    position = _POSITION.match(text)
    if position is not None:
        seq, index = position.groups()
        return int(seq) if index is None else Position(int(seq), int(index))
    tick = _TICK.match(text)
    if tick is not None:
        return Tick(tick[1])
    moment = moment_of(text)
    if moment is None:
        raise InvalidRequest(f"{flag} {text!r}: use {words}, a seq, seq.index, tick:T, or {HINT}")
    return moment


def partition_of(text: str) -> tuple[str, int | None]:
    """Split ``TOPIC:PARTITION``. Any other text means a topic with all its partitions."""
    name, _, number = text.rpartition(":")
    return (name, int(number)) if name and number.isascii() and number.isdigit() else (text, None)


def parse_kafka_position(text: str) -> tuple[int | None, int | None]:
    """Parse a position as (Kafka timestamp, None) or (None, offset). Raises: InvalidRequest."""
    from woodpecker.kafka.admin.group_admin import EARLIEST, LATEST

    if text in ("earliest", "latest"):
        return (EARLIEST if text == "earliest" else LATEST), None
    if text.isascii() and text.isdigit():
        return None, int(text)
    moment = moment_of(text)
    if moment is None:
        raise InvalidRequest(f"POSITION {text!r}: use earliest, latest, an offset, or {HINT}")
    time_ms = round(moment.timestamp() * 1000)
    # Kafka gives negative times other meanings, and nothing is older than 1970.
    return (time_ms if time_ms > 0 else EARLIEST), None
