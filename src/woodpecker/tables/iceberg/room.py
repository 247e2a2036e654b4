"""Lets the sinks of one event loop share their memory, so that fifty need little more than one."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

SHARED_BYTES = 64 << 20
TURNS = 2
# After this time, a sink that waits for its catalog or its channel no longer holds up the others.
TURN_S = 15.0


class Room:
    """A sink needs a turn to read, convert or commit. Between its turns, it keeps only its share."""

    def __init__(self) -> None:
        self.sinks = 0
        self._turns = asyncio.Semaphore(TURNS)

    def share_bytes(self) -> int:
        """Return how much each buffer of a sink may hold. Any thread may ask."""
        return SHARED_BYTES // max(1, self.sinks)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until few enough other sinks are working."""

        def release() -> None:
            if not timer.cancelled():
                timer.cancel()
                self._turns.release()

        await self._turns.acquire()
        timer = asyncio.get_running_loop().call_later(TURN_S, release)
        try:
            yield
        finally:
            release()


_rooms: dict[asyncio.AbstractEventLoop, Room] = {}


@contextmanager
def shared_room() -> Iterator[Room]:
    """Count one more sink in the room of the running loop."""
    loop = asyncio.get_running_loop()
    room = _rooms.setdefault(loop, Room())
    room.sinks += 1
    try:
        yield room
    finally:
        room.sinks -= 1
        if not room.sinks:
            del _rooms[loop]
