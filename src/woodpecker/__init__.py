"""Woodpecker: a cloud-native write-ahead log on object storage. The manual: ``woodpecker docs``.

The public names, and nothing else. They are loaded when first used, so that importing a part of the
package (the pure core, the command line's help) does not load the whole.

PYTEST_DONT_REWRITE keeps pytest from warning if a program imports this package before it runs pytest.
"""

import logging
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from woodpecker import blocking, streaming
    from woodpecker.app.client import connect
    from woodpecker.errors import (
        Aborted,
        AlreadyExists,
        ChannelFinished,
        Closed,
        Conflict,
        Corrupt,
        Fenced,
        InvalidRequest,
        LogEnded,
        NotFound,
        NotWritten,
        OutcomeUnknown,
        OutOfRange,
        Overloaded,
        ProducerExpired,
        Unavailable,
        WoodpeckerError,
    )
    from woodpecker.log.client import Client
    from woodpecker.log.cursor import Cursor
    from woodpecker.log.entry import Entry
    from woodpecker.log.handle import Log
    from woodpecker.log.read.batch import Batch
    from woodpecker.log.replicas.replica import Replica
    from woodpecker.log.write.writer import LogWriter
    from woodpecker.streaming.client.messages import Message, Tick, TickSignal
    from woodpecker.streaming.core.values import Boundary, Position, Where
    from woodpecker.tables.schemas.registry import SchemaRegistry

__version__ = "0.8.0.dev0"

# silent unless the application listens: without this, Python itself prints warnings to stderr
logging.getLogger("woodpecker").addHandler(logging.NullHandler())

__all__ = [
    "Aborted",
    "AlreadyExists",
    "Batch",
    "Boundary",
    "ChannelFinished",
    "Client",
    "Closed",
    "Conflict",
    "Corrupt",
    "Cursor",
    "Entry",
    "Fenced",
    "InvalidRequest",
    "Log",
    "LogEnded",
    "LogWriter",
    "Message",
    "NotFound",
    "NotWritten",
    "OutOfRange",
    "OutcomeUnknown",
    "Overloaded",
    "Position",
    "ProducerExpired",
    "Replica",
    "SchemaRegistry",
    "Tick",
    "TickSignal",
    "Unavailable",
    "Where",
    "WoodpeckerError",
    "blocking",
    "connect",
    "streaming",
]

_HOMES = {
    "Batch": "woodpecker.log.read.batch",
    "Boundary": "woodpecker.streaming.core.values",
    "Client": "woodpecker.log.client",
    "Cursor": "woodpecker.log.cursor",
    "Entry": "woodpecker.log.entry",
    "Log": "woodpecker.log.handle",
    "LogWriter": "woodpecker.log.write.writer",
    "Message": "woodpecker.streaming.client.messages",
    "Position": "woodpecker.streaming.core.values",
    "Replica": "woodpecker.log.replicas.replica",
    "SchemaRegistry": "woodpecker.tables.schemas.registry",
    "Tick": "woodpecker.streaming.client.messages",
    "TickSignal": "woodpecker.streaming.client.messages",
    "Where": "woodpecker.streaming.core.values",
    "connect": "woodpecker.app.client",
}


def __getattr__(name: str) -> object:
    if name in ("blocking", "streaming"):
        return import_module(f"woodpecker.{name}")
    if name not in __all__:
        raise AttributeError(f"module 'woodpecker' has no attribute {name!r}")
    value = getattr(import_module(_HOMES.get(name, "woodpecker.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted(__all__)
