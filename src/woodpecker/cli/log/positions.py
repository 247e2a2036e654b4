"""Parses the log positions given to ``--from`` and ``--to``."""

import re
from datetime import datetime

from woodpecker.app.times import HINT, moment_of
from woodpecker.errors import InvalidRequest
from woodpecker.log.client import Client
from woodpecker.log.cursor import find_cursor
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.read.reader_start import resolve_start
from woodpecker.log.rules.reading import parse_start

SKEW_S = 60  # between clocks
_NUMBER = re.compile(r"-?\d{1,19}\Z", re.ASCII)


async def start_of(
    env: Environment, log: Log, text: str, flag: str = "--from"
) -> int | str | datetime:
    """What ``--from`` means: a seq, earliest, latest, -n, a time, cursor:NAME.

    Raises: InvalidRequest; NotFound: no such cursor.
    """
    if text.startswith("cursor:"):
        name = text.removeprefix("cursor:")
        return (await find_cursor(env, log.name, log.log_id, name)).position
    if text in ("earliest", "latest"):
        return text
    return _seq_or_time(text, flag, "a seq, earliest, latest, -n, cursor:NAME")


def end_of(text: str | None) -> int | str | datetime | None:
    """What ``--to`` means: a seq, a time, tail (or latest). Raises: InvalidRequest."""
    if text is None or text in ("tail", "latest"):
        return text and "tail"
    end = _seq_or_time(text, "--to", "a seq, tail")
    if isinstance(end, int) and end < 0:
        raise InvalidRequest(f"--to {text}: only --from counts from the end; use a seq, or --limit")
    return end


async def seq_of(client: Client, log: Log, text: str, flag: str) -> int:
    """The seq that a place stands for now. Raises: as ``start_of``; OutOfRange."""
    env = client.environment
    start = parse_start(await start_of(env, log, text, flag))
    return await resolve_start(env, log.name, log.log_id, start)


def check_past(text: str, flag: str, now_us: int) -> None:
    """A seq is kept, and no time that is still to come. Raises: InvalidRequest."""
    moment = None if _NUMBER.match(text) else moment_of(text)
    if moment is not None and moment.timestamp() > now_us / 1e6 + SKEW_S:
        raise InvalidRequest(
            f"{flag} {text!r} lies in the future, so no entry has that time yet: use latest "
            "or an earlier time"
        )


def _seq_or_time(text: str, flag: str, others: str) -> int | datetime:
    if _NUMBER.match(text):
        return int(text)
    moment = moment_of(text)
    if moment is None:
        raise InvalidRequest(f"{flag} {text!r}: use {others}, or {HINT}")
    return moment
