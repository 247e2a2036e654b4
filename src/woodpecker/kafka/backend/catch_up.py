"""Keeps the lagging partitions of one consumer at about the same position in their log.

Partitions share a log, and the runs that are read from it are cached only briefly. If each partition
advanced at its own pace, they would drift apart and each would read the log for itself. So a
partition that is a little ahead of another gets no records until that one has come close.

Partitions that are read from the archive share nothing. A Fetch waits only briefly for them, and then
just starts the reads of the others, so that those run side by side.
"""

from bisect import bisect_left, insort
from collections.abc import Callable

# Distances in runs of the log. Closer partitions are read together, and more distant ones
# independently, so that a partition with a long backlog does not delay the others.
TOGETHER_RUNS, INDEPENDENT_RUNS = 4, 64
# After this many requests a partition stops waiting, because the client may be stuck on the other.
MOST_WAITS = 256
SLICE_WAIT_MS = 20.0  # after this long, a Fetch begins no further wait for a slice


class CatchUpPace:
    """Remembers where the lagging partitions were in one connection's last two Fetch requests.

    Attributes:
        admit: Returns whether the present Fetch has memory for a large block or message.
    """

    def __init__(self) -> None:
        self.admit: Callable[[int], bool] | None = None
        # For each log, the sorted pairs of seq and vcid.
        self._seqs: dict[str, list[tuple[int, int]]] = {}
        self._earlier_seqs: dict[str, list[tuple[int, int]]] = {}
        # For each vcid, the number of consecutive requests in which it was ahead.
        self._waits: dict[int, int] = {}
        self._earlier_waits: dict[int, int] = {}
        self._first_slice_ms: float | None = None

    @property
    def is_behind(self) -> bool:
        """Whether the latest Fetch had to read from the log or the archive."""
        return bool(self._seqs) or self._first_slice_ms is not None

    def begin_fetch(self) -> None:
        """Forget the partitions that the previous request did not read from the log."""
        if self._seqs or self._earlier_seqs:
            self._earlier_seqs, self._seqs = self._seqs, {}
            self._earlier_waits, self._waits = self._waits, {}
        self._first_slice_ms = None

    def may_wait_for_slice(self, now_ms: float) -> bool:
        """Return whether a partition may wait for the archive. The first one of a Fetch always may."""
        if self._first_slice_ms is None:
            self._first_slice_ms = now_ms
        return now_ms - self._first_slice_ms < SLICE_WAIT_MS

    def may_read(self, log: str, vcid: int, seq: int, run_seqs: int) -> bool:
        """Return whether a partition may read the log at ``seq`` now. A run has ``run_seqs`` seqs."""
        seqs = self._seqs.setdefault(log, [])
        insort(seqs, (seq, vcid))
        first, end = seq - INDEPENDENT_RUNS * run_seqs, seq - TOGETHER_RUNS * run_seqs
        for known in (seqs, self._earlier_seqs.get(log, [])):
            at = bisect_left(known, (first, 0))
            # One of the two may be the earlier position of this partition itself.
            if any(other_seq < end and other != vcid for other_seq, other in known[at : at + 2]):
                waits = self._waits[vcid] = self._earlier_waits.get(vcid, 0) + 1
                return waits > MOST_WAITS
        return True
