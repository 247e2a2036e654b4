"""Checks that a channel's retention age may be applied."""

from __future__ import annotations

from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.topic_attributes import is_compact_only
from woodpecker.streaming.node.leader import PchannelLeader


class AgeCheck:
    """Finds compacted topics with an age that the coordinator must still remove [C37]."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._valid: set[int] = set()

    async def is_valid(self, vcid: int) -> bool:
        """Return False if the channel has an age that must not be applied. Raises: Unavailable."""
        records = self._leader.context.records
        channels = self._leader.sequencer.fold.vchannels
        channel = channels.get(vcid)
        if channel is None or channel.retention_age_s is None or vcid in self._valid:
            return True
        record = (await records.load(VCHANNELS.key(channel.name))).record
        if record is not None and record.topic:
            record = (await records.load(VCHANNELS.key(record.topic))).record
        if record is not None and is_compact_only(record.attributes):
            return False
        if len(self._valid) > 2 * len(channels):
            self._valid.intersection_update(channels)
        self._valid.add(vcid)
        return True
