"""Makes the readers of one node take turns under the quotas on reading.

``core/access/quotas.py`` has the arithmetic. Use everything here on one event loop.

A reader asks for room before it reads, and is charged afterwards. A batch of any size may
begin while there is room, and its excess delays the next turn.

Readers that find no room wait in one line for each quota. Nobody passes the line, except with
what is left of an earlier turn. The turns go to programs in rotation, however many readers each has.
If one program has read beyond its turn, those of the others are as long for a while. A program that
keeps up therefore rarely waits for one that replays.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.access.quotas import (
    NOTHING,
    TURN_MS,
    Bucket,
    QuotaUsage,
    read_room,
    read_share,
    read_use,
    read_wait_ms,
)

UNLIMITED = 1 << 62
# A long wait is cut into steps, because the quota or this node's share of it may change.
STEP_MS = 250
EXCESS_MS = 1_000  # after a long turn is paid, the others' turns stay as long for this time


class ReadRate:
    """This node's share of one quota's rate, and the line of readers that wait for it.

    Attributes:
        names: the pattern of the quota.
        bytes_s: this node's share, or 0 once the limit is removed.
        read_bytes, waited_ms: what was read, and for how long there was a line, since ``report``.
    """

    def __init__(self, names: str, runtime: Runtime) -> None:
        self.names = names
        self.bytes_s = self.read_bytes = 0
        self.waited_ms = 0.0
        self._runtime = runtime
        self._bucket = Bucket()
        self._line: dict[Hashable, dict[Reader, None]] = {}  # by program
        self._scope = Scope(runtime)
        self._serving: asyncio.Task[None] | None = None
        self._is_turn_used = False
        # The largest recent excess of a turn, its program, and until when it counts.
        self._excess_bytes, self._excess_until_ms = 0, 0.0
        self._excess_of: Hashable = None

    def limit(self, bytes_s: int, others: QuotaUsage = NOTHING) -> None:
        """Apply the quota's rate for the whole cluster, of which the other nodes use a part."""
        self.charge(0)
        self.bytes_s = read_share(bytes_s, others) if bytes_s else 0

    @property
    def wait_ms(self) -> int:
        """The time until the next turn."""
        now_ms = self._runtime.monotonic_ms()
        return read_wait_ms(self._bucket, self.bytes_s, now_ms) if self.bytes_s else 0

    def charge(self, size_bytes: int) -> None:
        """Count bytes that were read. A negative size returns what was reserved."""
        now_ms = self._runtime.monotonic_ms()
        self._bucket = self._bucket.with_written(size_bytes, self.bytes_s, now_ms)
        self.read_bytes += size_bytes
        self._is_turn_used |= size_bytes > 0

    def note_excess(self, reader: Reader, size_bytes: int) -> None:
        """Remember that a reader was sent this much more than it had room for."""
        if self.bytes_s and size_bytes >= self._excess_for(reader):
            self._excess_bytes, self._excess_of = size_bytes, reader.program
            self._excess_until_ms = self._runtime.monotonic_ms() + self.wait_ms + EXCESS_MS

    def _excess_for(self, reader: Reader) -> int:
        is_recent = self._runtime.monotonic_ms() < self._excess_until_ms
        return self._excess_bytes if is_recent and self._excess_of != reader.program else 0

    def report(self, seconds: float) -> QuotaUsage:
        """Return the usage of the past seconds for the other nodes, and begin to count again."""
        use = read_use(
            self.names, self.read_bytes / seconds, self.bytes_s, is_in_debt=self.wait_ms > 0
        )
        self.read_bytes, self.waited_ms = 0, 0.0
        return use

    def room_for(self, reader: Reader) -> int:
        """Return how much a reader without a turn may read. With 0, it has joined the line."""
        if not self._line and (room := self._room()):
            return room
        self._line.setdefault(reader.program, {})[reader] = None
        if self._serving is None:
            self._serving = self._scope.loop(self._serve, f"readers of {self.names}")
        return 0

    def leave(self, reader: Reader) -> None:
        """Take a reader out of the line."""
        readers = self._line.get(reader.program, {})
        readers.pop(reader, None)
        if not readers:
            self._line.pop(reader.program, None)
        if not self._line and self._serving is not None:
            self._serving.cancel()
            self._serving = None

    def _room(self) -> int:
        now_ms = self._runtime.monotonic_ms()
        return read_room(self._bucket, self.bytes_s, now_ms) if self.bytes_s else UNLIMITED

    async def _serve(self) -> None:
        while self._line:
            if room := self._room():
                reader = self._take_next()
                self._is_turn_used = False
                reader.begin_turn(self, room + self._excess_for(reader))
                await self._runtime.sleep_ms(0)
                # A reader that waits for the store is charged later. If the next turn began at once,
                # all of the line would read at the same moment.
                if self._line and self.bytes_s and not self._is_turn_used:
                    await self._pause(TURN_MS)
            else:
                await self._pause(min(self.wait_ms, STEP_MS))
        self._serving = None

    def _take_next(self) -> Reader:
        """Take the first reader of the first program, whose other readers go to the end."""
        readers = self._line.pop(next(iter(self._line)))
        reader = next(iter(readers))
        del readers[reader]
        if readers:
            self._line[reader.program] = readers
        return reader

    async def _pause(self, pause_ms: float) -> None:
        self.waited_ms += pause_ms
        await self._runtime.sleep_ms(pause_ms)


Rates = Sequence[ReadRate]
"""The quotas on reading that apply to one channel. For most channels it is empty."""


class Reader:
    """A native consumer, a work queue or a Kafka connection, as the quotas on reading see it.

    Call ``leave`` when it ends.

    Args:
        on_turn: called when it should ask for room again. It must only schedule that.
        program: is equal for the readers that share their turns. By default it shares with none.
    """

    __slots__ = ("_left", "_lines", "_on_turn", "_room", "program")

    def __init__(self, on_turn: Callable[[], None], program: Hashable = None) -> None:
        self.program = object() if program is None else program
        self._on_turn = on_turn
        self._left: dict[ReadRate, int] = {}  # of its turns
        self._lines: dict[ReadRate, None] = {}
        self._room = UNLIMITED  # what is left of the last room that it was given

    def room(self, rates: Rates) -> int:
        """Return how many bytes it should read now. After a 0, ``on_turn`` will be called."""
        room = UNLIMITED
        for rate in rates:
            left = self._left.get(rate, 0)
            room = min(room, left if left > 0 else rate.room_for(self))
            if not room:
                self._lines[rate] = None
                return 0
        self._room = room
        return room

    def charge(self, rates: Rates, size_bytes: int) -> None:
        """Count bytes that it has read. A negative size returns what it has reserved."""
        self._room -= size_bytes
        for rate in rates:
            rate.charge(size_bytes)
            if self._room < 0:
                rate.note_excess(self, -self._room)
            if rate in self._left:
                self._left[rate] -= size_bytes

    def begin_turn(self, rate: ReadRate, size_bytes: int) -> None:
        """Receive a turn. Only ``ReadRate`` calls this."""
        self._lines.pop(rate, None)
        self._left = {
            other: left for other, left in self._left.items() if left > 0 and other.bytes_s
        }
        self._left[rate] = size_bytes
        self._on_turn()

    def close(self) -> None:
        """Leave for good, and forget ``on_turn``, whose owner refers to this reader."""
        self.leave()
        self._on_turn = lambda: None

    def leave(self, rates: Rates | None = None) -> None:
        """Stop waiting for these quotas, or for all."""
        for rate in list(self._lines) if rates is None else rates:
            if rate in self._lines:
                del self._lines[rate]
                rate.leave(self)
