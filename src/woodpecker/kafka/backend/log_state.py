"""What the partitions of one log have in common. Implements ``kafka.ports.PartitionLog``."""

from __future__ import annotations

from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.starts import kept_from

LOOK_MS = 10_000.0  # how often retention by age may move the log start


class LogState:
    """Tracks what can change many partitions at once, during one term and on one event loop."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        # For each retention age: the period of the last search, and the first seq that is kept.
        self._kept: dict[int, tuple[float, int]] = {}
        self._changes = 0

    def revision(self) -> object:
        """See ``PartitionLog``."""
        leader = self._leader
        if leader.refusal is not None:
            return None
        leader.check_ownership_if_stale()
        period = self._period() if self._kept else 0
        return leader.earliest, sum(leader.reconfigured.values()), period, self._changes

    def note_change(self) -> None:
        """Change the revision, because the log start of any partition may have moved."""
        self._changes += 1

    async def kept_from(self, channel: Vchannel) -> int:
        """Return the first seq within a channel's retention age, as of at most ``LOOK_MS`` ago.

        Channels with the same age share the search, because it reads the log.
        """
        age_s, period = channel.retention_age_s or 0, self._period()
        known = self._kept.get(age_s)
        if known is not None:
            if known[0] == period:
                return known[1]
            # Others use the earlier result during the search, and also if the search fails.
            self._kept[age_s] = period, known[1]
        seq = await kept_from(self._leader, channel)
        self._kept[age_s] = period, seq
        if known is not None and seq != known[1]:
            self.note_change()
        return seq

    def _period(self) -> float:
        return self._leader.runtime.monotonic_ms() // LOOK_MS
