"""Reads and checks objects part by part, so that copying one needs little memory."""

from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Mapping
from functools import partial
from typing import Any

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.storage.base import Buffer

LARGE_BYTES = 64 << 20
PART_BYTES, PARTS_AT_ONCE = 4 << 20, 8

ReadRange = Callable[[int, int], Coroutine[Any, Any, Buffer]]
"""Takes a start and a length, and returns those bytes."""

Check = Generator[int, Buffer]
"""Yields how many bytes it needs next, gets fewer at the object's end, and may raise Corrupt."""

Checks = Mapping[int, Callable[[], Check]]
"""The checks of an object, by the position at which each begins. They do not overlap."""


def is_large(size_bytes: int) -> bool:
    """Return whether an object is too large to be held in memory."""
    return size_bytes > LARGE_BYTES


def in_parts(runtime: Runtime, read: ReadRange, size_bytes: int) -> AsyncIterator[Buffer]:
    """Yield an object's bytes in order, and read ahead. The caller closes the iterator."""
    ranges = ((at, min(PART_BYTES, size_bytes - at)) for at in range(0, size_bytes, PART_BYTES))
    loads = (PrefetchLoad(size_bytes=span[1], start=partial(read, *span)) for span in ranges)
    return in_order(runtime, loads, max_loads=PARTS_AT_ONCE, max_bytes=PARTS_AT_ONCE * PART_BYTES)


async def digest_of_parts(parts: AsyncIterator[Buffer]) -> str:
    """Return the digest of all parts together, and close the iterator."""
    checksum = Checksum()
    async with closing(parts):
        async for part in parts:
            checksum.update(part)
    return checksum.hex


class Checker:
    """Runs the checks of one object while its bytes pass by.

    Attributes:
        passed: the positions of the checks that have succeeded.
        damage: the errors of the others.
    """

    def __init__(self, checks: Checks, size_bytes: int) -> None:
        self.passed: list[int] = []
        self.damage: list[Corrupt] = []
        self._checks = checks
        self._size_bytes = size_bytes
        self._waiting = sorted(checks, reverse=True)
        self._running: Check | None = None
        self._seen_bytes = 0
        self._start = self._end = 0  # of the bytes that the running check needs next
        self._pieces: list[Buffer] = []

    def take(self, part: Buffer) -> None:
        """Take the next bytes of the object."""
        view, begin = memoryview(part), self._seen_bytes
        self._seen_bytes += len(view)
        while self._waiting:
            if self._running is None:
                self._start = self._waiting[-1]
                self._running = self._checks[self._start]()
                self._end = self._start + next(self._running)
            if piece := view[max(0, self._start - begin) : max(0, self._end - begin)]:
                self._pieces.append(piece)
            if self._seen_bytes < min(self._end, self._size_bytes):
                return
            self._resume(self._running)

    def _resume(self, check: Check) -> None:
        pieces, self._pieces, self._start = self._pieces, [], self._end
        try:
            self._end += check.send(pieces[0] if len(pieces) == 1 else b"".join(pieces))
        except StopIteration:
            self.passed.append(self._waiting.pop())
            self._running = None
        except Corrupt as error:
            # The original's traceback would keep the data in memory.
            self.damage.append(Corrupt(str(error), where=error.where))
            self._waiting.pop()
            self._running = None
