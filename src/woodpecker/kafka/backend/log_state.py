"""What the partitions of one log have in common. Implements ``kafka.ports.PartitionLog``."""

from __future__ import annotations

from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.starts import aged_tick, seq_at

LOOK_MS = 10_000.0  # how often retention by age may move the log start


class LogState:
    """Tracks what can change many partitions at once, during one term and on one event loop."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        # For each retention age: the period of the last search, and the first seq that is kept.
        self._kept: dict[int, tuple[float, int]] = {}
        self._ticks: dict[int, tuple[float, int]] = {}  # the same with the first tick that is kept
        self._changes = 0

    def revision(self) -> object:
        """See ``PartitionLog``."""
        leader = self._leader
        if leader.refusal is not None:
            return None
        leader.check_ownership_if_stale()
        period = self._period() if self._ticks else 0
        return leader.earliest, sum(leader.reconfigured.values()), period, self._changes

    def note_change(self) -> None:
        """Change the revision, because the log start of any partition may have moved."""
        self._changes += 1

    def aged_tick(self, channel: Vchannel) -> int:
        """Return the first tick within a channel's retention age, as of at most ``LOOK_MS`` ago."""
        age_s, period = channel.retention_age_s or 0, self._period()
        known = self._ticks.get(age_s)
        if known is None or known[0] != period:
            known = self._ticks[age_s] = period, aged_tick(self._leader, channel)
        return known[1]

    async def kept_from(self, channel: Vchannel) -> int:
        """Return the seq of ``aged_tick`` in the log, or the log's start if that is later.

        Channels with the same age share the search, because it reads the log.
        """
        age_s, period = channel.retention_age_s or 0, self._period()
        known = self._kept.get(age_s)
        if known is not None:
            if known[0] == period:
                return known[1]
            # Others use the earlier result during the search, and also if the search fails.
            self._kept[age_s] = period, known[1]
        seq = await seq_at(self._leader, self.aged_tick(channel))
        self._kept[age_s] = period, seq
        if known is not None and seq != known[1]:
            self.note_change()
        return seq

    def _period(self) -> float:
        return self._leader.runtime.monotonic_ms() // LOOK_MS
