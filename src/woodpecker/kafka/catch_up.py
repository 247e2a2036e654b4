"""Keeps the lagging partitions of one consumer at about the same place in their log.

Partitions share a log, and the runs that are read from it are cached only briefly. If each partition
advanced at its own pace, they would drift apart and each would read the log for itself. So a
partition that is a little ahead of another gets no records until that one has come close.
"""

from __future__ import annotations

from bisect import bisect_left, insort

# Distances in runs of the log. Closer partitions are read together, and more distant ones
# independently, so that a partition with a long backlog does not delay the others.
TOGETHER_RUNS, INDEPENDENT_RUNS = 4, 64
# After this many requests a partition stops waiting, because the client may be stuck on the other.
MOST_WAITS = 256


class CatchUpPace:
    """Remembers where the lagging partitions were in one connection's last two Fetch requests."""

    def __init__(self) -> None:
        # For each log, the sorted pairs of seq and vcid.
        self._places: dict[str, list[tuple[int, int]]] = {}
        self._earlier_places: dict[str, list[tuple[int, int]]] = {}
        # For each vcid, the number of consecutive requests in which it was ahead.
        self._waits: dict[int, int] = {}
        self._earlier_waits: dict[int, int] = {}

    def begin_fetch(self) -> None:
        """Forget the partitions that the previous request did not read from the log."""
        self._earlier_places, self._places = self._places, {}
        self._earlier_waits, self._waits = self._waits, {}

    def may_read(self, log: str, vcid: int, seq: int, run_seqs: int) -> bool:
        """Return whether a partition may read the log at ``seq`` now. A run has ``run_seqs`` seqs."""
        places = self._places.setdefault(log, [])
        insort(places, (seq, vcid))
        first, end = seq - INDEPENDENT_RUNS * run_seqs, seq - TOGETHER_RUNS * run_seqs
        for known in (places, self._earlier_places.get(log, [])):
            at = bisect_left(known, (first, 0))
            # One of the two may be the earlier place of this partition itself.
            if any(place < end and other != vcid for place, other in known[at : at + 2]):
                waits = self._waits[vcid] = self._earlier_waits.get(vcid, 0) + 1
                return waits > MOST_WAITS
        return True
