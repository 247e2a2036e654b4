"""Tracks a node's segment copies by log, and which journal files hold their blocks.

This is only bookkeeping. ``log/rules/segment_copy.py`` decides what a copy accepts.
"""

import math
from collections.abc import Iterator

from woodpecker.log.formats.header import BlockHeader
from woodpecker.log.formats.journal import RECORD_BYTES, aligned
from woodpecker.log.journal.block_index import BlockIndex, RecordAddress
from woodpecker.log.rules.segment_copy import CopyState, new_floor


class Copy:
    """One copy: its state, its blocks, and its bytes in each journal file."""

    __slots__ = (
        "filled_ms",
        "heard_ms",
        "index",
        "is_dropped",
        "log",
        "segment_id",
        "size_bytes",
        "spans",
        "state",
    )  # fmt: skip

    def __init__(self, log: HeldLog, segment_id: int, state: CopyState, now_ms: float) -> None:
        self.log = log
        self.segment_id = segment_id
        self.state = state
        self.index = BlockIndex()
        self.size_bytes = 0  # of its blocks as stored
        self.spans: dict[int, int] = {}  # journal file -> bytes of its records there
        self.heard_ms = now_ms  # when its writer was last heard of
        self.filled_ms = -math.inf  # when it stopped being blank, if this process saw that
        self.is_dropped = False

    @property
    def is_blank(self) -> bool:
        """Whether it has only the block without entries that an idle writer leaves [L43]."""
        tip, index = self.state.queued, self.index
        if tip is None or len(index) != 1:
            return False
        return tip.end_seq == index.base_seq(0) and not list(index.facts(0, 0))

    @property
    def name(self) -> str:
        """A description of the copy for messages."""
        return f"segment {self.segment_id} of log {self.log.name or self.log.log_id}"


class HeldLog:
    """A node's state for one log. ``name`` is "" until a request has supplied it."""

    __slots__ = ("copies", "floor", "log_id", "name")

    def __init__(self, log_id: str) -> None:
        self.log_id = log_id
        self.name = ""
        self.floor = 0
        self.copies: dict[int, Copy] = {}


class FileUse:
    """What one journal file is still needed for."""

    __slots__ = ("copies", "live_bytes")

    def __init__(self) -> None:
        self.live_bytes = 0
        self.copies: dict[Copy, None] = {}  # not a set, whose order would depend on addresses


class Copies:
    """All logs of the node. ``unsealed_*``: totals over copies that have blocks."""

    def __init__(self) -> None:
        self.logs: dict[str, HeldLog] = {}
        self.uses: dict[int, FileUse] = {}
        self.unsealed_segments = 0
        self.unsealed_bytes = 0
        self.count = 0
        self.written: dict[HeldLog, None] = {}  # the logs with new blocks, until they are taken

    def log(self, log_id: str) -> HeldLog:
        """Return the state of a log, creating it if necessary."""
        log = self.logs.get(log_id)
        if log is None:
            log = self.logs[log_id] = HeldLog(log_id)
        return log

    def get(self, log_id: str, segment_id: int) -> Copy | None:
        """The copy, if it is here."""
        log = self.logs.get(log_id)
        return None if log is None else log.copies.get(segment_id)

    def floor(self, log_id: str) -> int:
        """Return the log's floor, below which every request gets GONE."""
        log = self.logs.get(log_id)
        return 0 if log is None else log.floor

    def add(self, log_id: str, segment_id: int, state: CopyState, now_ms: float) -> Copy:
        """Add a new copy."""
        log = self.log(log_id)
        assert segment_id not in log.copies and segment_id >= log.floor
        copy = log.copies[segment_id] = Copy(log, segment_id, state, now_ms)
        self.count += 1
        return copy

    def all(self) -> Iterator[Copy]:
        """Every copy; nothing may be added or dropped meanwhile."""
        return (copy for log in self.logs.values() for copy in log.copies.values())

    def stored(self, copy: Copy, header: BlockHeader, address: RecordAddress) -> None:
        """Record that a copy's next block is in the journal."""
        size = header.size_bytes
        if not copy.size_bytes:
            self.unsealed_segments += 1
        copy.index.append(header, address)
        copy.size_bytes += size
        self.unsealed_bytes += size
        self.written[copy.log] = None
        self._use(copy, address[0], record_bytes(size))

    def adopt(self, copy: Copy, index: BlockIndex) -> None:
        """Give an empty copy the blocks that were found for it in the journal."""
        assert not copy.size_bytes
        copy.index = index
        for number in range(len(index)):
            size = index.size(number)
            copy.size_bytes += size
            self._use(copy, index.file(number), record_bytes(size))
        if copy.size_bytes:
            self.unsealed_segments += 1
            self.unsealed_bytes += copy.size_bytes

    def moved(self, copy: Copy, number: int, address: RecordAddress) -> None:
        """Record that a block was rewritten at a new location."""
        size = record_bytes(copy.index.size(number))
        old = copy.index.file(number)
        copy.index.move(number, address)
        self._use(copy, address[0], size)
        self._unuse(copy, old, size)

    def raise_floor(self, log: HeldLog, floor: int) -> list[Copy]:
        """Forget the copies below the floor; returns them."""
        log.floor = new_floor(log.floor, floor)
        dropped = [copy for number, copy in log.copies.items() if number < log.floor]
        for copy in dropped:
            self._drop(copy)
        if not log.copies:
            log.name = ""  # the floor is all that is kept of it
        return dropped

    def use(self, file: int) -> FileUse:
        """What a journal file is needed for."""
        use = self.uses.get(file)
        if use is None:
            use = self.uses[file] = FileUse()
        return use

    def _drop(self, copy: Copy) -> None:
        copy.is_dropped = True
        del copy.log.copies[copy.segment_id]
        self.count -= 1
        if copy.size_bytes:
            self.unsealed_segments -= 1
            self.unsealed_bytes -= copy.size_bytes
        for file, size in list(copy.spans.items()):
            self._unuse(copy, file, size)

    def _use(self, copy: Copy, file: int, size: int) -> None:
        use = self.uses.get(file) or self.use(file)
        use.live_bytes += size
        before = copy.spans.get(file)
        if before is None:
            use.copies[copy] = None
            copy.spans[file] = size
        else:
            copy.spans[file] = before + size

    def _unuse(self, copy: Copy, file: int, size: int) -> None:
        use = self.uses[file]
        use.live_bytes -= size
        copy.spans[file] -= size
        if not copy.spans[file]:
            del copy.spans[file]
            del use.copies[copy]


def record_bytes(block_bytes: int) -> int:
    """Return the size of a block's record in the journal."""
    return aligned(RECORD_BYTES + block_bytes)
