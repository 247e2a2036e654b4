"""The messages between a test and the host of its brokers. Each call has a connection of its own.

The caller sends the host's token, a length and a ``Call``. The host sends a ``Reply`` and closes the
connection.
"""

import struct
from typing import Any

from msgspec import Struct

HOST = "127.0.0.1"
LENGTH = struct.Struct(">I")
# The host prints this word, its port and its token once it listens.
READY = b"woodpecker-host"


class Call(Struct, frozen=True):
    """Asks for a method of the broker with this number."""

    broker: int
    method: str
    arguments: list[Any]


class Reply(Struct, frozen=True):
    """Carries a method's result, or else the class name and message of its error.

    Attributes:
        logs: What the host has logged since its last reply, as (logger, level, message).
    """

    result: Any = None
    error: tuple[str, str] | None = None
    logs: tuple[tuple[str, int, str], ...] = ()
