"""Implements ``--template '%o %k %v'``, which formats each entry or message as one line."""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime

from woodpecker.errors import InvalidRequest
from woodpecker.log.entry import NO_TIME

_PART = re.compile(r"%(.?)|\\([nt\\])", re.DOTALL)
_ESCAPES = {"n": b"\n", "t": b"\t", "\\": b"\\"}


def templated[T](text: str, fields: Mapping[str, Callable[[T], bytes]]) -> Callable[[T], bytes]:
    """What writes one by the template.

    Args:
        fields: by the letter behind ``%``.
    Raises: InvalidRequest: another letter.
    """
    parts: list[bytes | Callable[[T], bytes]] = []
    end = 0
    for found in _PART.finditer(text):
        parts.append(text[end : found.start()].encode(errors="surrogateescape"))
        end = found.end()
        letter, escape = found.groups()
        if escape is not None:
            parts.append(_ESCAPES[escape])
        elif letter == "%":
            parts.append(b"%")
        elif letter in fields:
            parts.append(fields[letter])
        else:
            known = ", ".join(f"%{field}" for field in fields)
            raise InvalidRequest(
                f"--template: %{letter} is not a placeholder of this command; use {known}, %%"
            )
    parts.append(text[end:].encode(errors="surrogateescape") + b"\n")
    return lambda subject: b"".join(
        part if isinstance(part, bytes) else part(subject) for part in parts
    )


def time_bytes(time_us: int) -> bytes:
    """A time as ``--from`` takes it; nothing for none."""
    if time_us == NO_TIME:
        return b""
    try:
        moment = datetime.fromtimestamp(time_us / 1e6, UTC)
    except ValueError, OverflowError:  # behind the year 9999
        return b"%d us" % time_us
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z").encode()
