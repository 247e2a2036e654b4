"""A sparse index of the block positions in each segment's data file.

Writers and readers in this process record positions as they pass them, so a search scans at most
one stride of headers. Only positions after blocks that were verified or written here are recorded.
"""

import threading
from bisect import bisect_left
from collections import OrderedDict

from woodpecker.log.rules.file_rules import Position

STRIDE_BYTES = 256 << 10
_KEPT_SEGMENTS = 128  # a full one is some 200 KiB


class Index:
    """The recorded positions of one segment, in file order."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._positions: list[Position] = []
        self._seqs: list[int] = []
        self._times: list[int] = []

    def note(self, position: Position, timestamp_us: int) -> None:
        """Record a block's position and base timestamp. This is cheap, as most calls do nothing."""
        if self._positions and position.offset < self._positions[-1].offset + STRIDE_BYTES:
            return
        with self._lock:
            if self._positions and position.offset <= self._positions[-1].offset:
                return
            self._positions.append(position)
            self._seqs.append(position.seq)
            self._times.append(timestamp_us)

    def before_seq(self, seq: int) -> Position | None:
        """Return the last position that precedes every block starting at ``seq``."""
        return self._at(bisect_left(self._seqs, seq))

    def before_time(self, timestamp_us: int) -> Position | None:
        """Return the last position whose block starts before ``timestamp_us``."""
        return self._at(bisect_left(self._times, timestamp_us))

    def _at(self, after: int) -> Position | None:
        return self._positions[after - 1] if after else None


class Indexes:
    """The indexes of the most recently used segments."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: OrderedDict[tuple[str, int, str], Index] = OrderedDict()

    def of(self, log_id: str, segment_id: int, token: str) -> Index:
        key = (log_id, segment_id, token)
        with self._lock:
            index = self._kept.setdefault(key, Index())
            self._kept.move_to_end(key)
            while len(self._kept) > _KEPT_SEGMENTS:
                self._kept.popitem(last=False)
        return index

    def forget(self, log_id: str, segment_id: int, token: str) -> None:
        with self._lock:
            self._kept.pop((log_id, segment_id, token), None)
