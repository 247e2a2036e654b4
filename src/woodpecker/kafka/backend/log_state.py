"""What the partitions of one log have in common. Implements ``kafka.ports.PartitionLog``."""

from __future__ import annotations

from woodpecker.streaming.node.leader import PchannelLeader


class LogState:
    """Tracks what can change many partitions at once, during one term and on one event loop."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._changes = 0

    def revision(self) -> object:
        """See ``PartitionLog``."""
        leader = self._leader
        return leader.refusal or (leader.earliest, leader.topic_settings.revision, self._changes)

    def check_ownership(self) -> None:
        """See ``PartitionLog``."""
        if self._leader.refusal is None:
            self._leader.check_ownership_if_stale()

    def note_change(self) -> None:
        """Change the revision, because the log start of any partition may have moved."""
        self._changes += 1
