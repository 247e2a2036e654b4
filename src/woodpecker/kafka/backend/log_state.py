"""What the partitions of one log have in common."""

from woodpecker.streaming.node.leader import PchannelLeader


class LogState:
    """Tracks what can change many partitions at once, during one term and on one event loop."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._changes = 0

    def revision(self) -> object:
        """Return a value that changes when partitions may have changed without calling watchers.

        That happens when the log is trimmed, records expire or the leader stops.
        """
        leader = self._leader
        return leader.refusal or (leader.earliest, leader.topic_settings.revision, self._changes)

    def check_ownership(self) -> None:
        """Make a leader that was replaced find that out soon, as an empty fetch does."""
        if self._leader.refusal is None:
            self._leader.check_ownership_if_stale()

    def note_change(self) -> None:
        """Change the revision, because the log start of any partition may have moved."""
        self._changes += 1
