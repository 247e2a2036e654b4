"""The outcome of a produced batch. Implements ``kafka.ports.Outcome``."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from typing import Any

from msgspec import Struct

from woodpecker.kafka.ports import Connection


class BatchOutcome(Struct, eq=False):
    """Unlike a future, it has no callbacks of its own, so a turn costs one for each connection."""

    connection: Connection
    is_done: bool = False
    offset: int = -1
    error: Exception | None = None
    append_time_ms: int = -1

    def __await__(self) -> Generator[Any, None, int]:
        changed = asyncio.Event()
        self.connection.watchers.append(changed.set)
        try:
            while not self.is_done:
                changed.clear()
                yield from changed.wait().__await__()
        finally:
            self.connection.watchers.remove(changed.set)
        if self.error is not None:
            raise self.error
        return self.offset
