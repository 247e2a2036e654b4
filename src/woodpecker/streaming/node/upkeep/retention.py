"""Applies retention to a pchannel's log. ``core/archive/retention.py`` has the rules."""

from woodpecker.errors import Fenced
from woodpecker.log.rules.space import Layout
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive.freeing import safe_low
from woodpecker.streaming.core.archive.retention import kept_from, start_floor, trim_point
from woodpecker.streaming.core.archive.rules import is_archived
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import low_at, seq_at
from woodpecker.streaming.node.read.moving_starts import apply_age
from woodpecker.streaming.node.subscriptions.in_cursors import vcid_of

EVERY_MS, TIGHT_DISK_EVERY_MS = 60_000.0, 2_000.0


async def layout_of(leader: PchannelLeader) -> Layout:
    """Read how the leader's log is stored, and end the leader if it has been replaced.

    Raises: Refused (MOVED), WoodpeckerError.
    """
    try:
        return await LogSpace(leader.writer).layout()
    except Fenced:
        await leader.prove()
        raise


async def note_trim(leader: PchannelLeader, earliest: int) -> None:
    """Keep the leader's readers from the log below ``earliest``. Raises: Unavailable."""
    leader.earliest = max(leader.earliest, earliest)
    await leader.runs.close_readers_up_to(leader.earliest)
    await leader.index.drop_trimmed(leader.earliest)


class Retention:
    """Trims one leader's log as far as checkpoints, cursors and retention settings allow [C23].

    Behind an archive, ``Freeing`` decides how far, and only calls ``trim``.

    It never trims through a transaction. The log's own trim publishes its intention before it reads
    the cursors, so a cursor that is created meanwhile is either seen or notified [L30].

    Attributes:
        unneeded: neither retention nor a cursor keeps anything below this seq, as last computed.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self.unneeded = 0
        self._leader = leader
        self._next_ms = leader.runtime.monotonic_ms() + EVERY_MS
        self._done_at = -1  # the end of the log when nothing was left to expire

    def is_due(self) -> bool:
        """Return whether it is time to poll again and anything could be trimmed."""
        leader = self._leader
        early_ms = EVERY_MS - TIGHT_DISK_EVERY_MS if leader.disk.room.is_tight else 0.0
        if leader.runtime.monotonic_ms() < self._next_ms - early_ms:
            return False
        self._next_ms = leader.runtime.monotonic_ms() + EVERY_MS
        acked = leader.sequencer.acked
        return acked != self._done_at and self._kept_from(acked) > leader.earliest

    async def apply(self) -> None:
        """Trim whatever may be removed. Raises: Refused, WoodpeckerError: try again later."""
        leader, acked = self._leader, self._leader.sequencer.acked
        most = self._kept_from(acked)
        # The retention may have been lengthened since this was computed.
        self.unneeded = min(self.unneeded, most)
        if most <= leader.earliest or not await self._ages_are_valid():
            return
        found = (await leader.context.records.load(CHECKPOINTS.key(leader.log.log_id))).record
        kept = await self._within_start(self._kept_from(await self._aged(acked)))
        # Wait first, because a channel's trim or deletion could still be lost until it is durable.
        await leader.settled()
        retention_low = await low_at(leader, kept)
        record = found or CheckpointsRecord()
        point = trim_point(record, cursor_lows=(), retention_low=retention_low)
        if point > leader.earliest:
            # If this keeps a segment, ``Freeing`` makes a later checkpoint safe and comes back [C59].
            point = min(point, safe_low(record, (await layout_of(leader)).safe))
        if point > leader.earliest:
            await self.trim(point)
        self.unneeded = retention_low if leader.earliest >= point else leader.earliest
        if kept == most and leader.earliest >= point:
            # Nothing more can expire until something is written.
            self._done_at = acked

    def _kept_from(self, aged: int) -> int:
        fold = self._leader.sequencer.fold
        if is_archived(fold):
            return 0
        channels = fold.vchannels.values()
        if not fold.deleted and all(
            channel.retention_age_s is None and not channel.trim_before for channel in channels
        ):
            # No channel has given up any data, and only the leaders' own records precede the first
            # channel.
            return 0
        acked = self._leader.sequencer.acked
        # A channel that was emptied needs nothing before its next message.
        floor = min(start_floor(fold), acked)
        return max(floor, kept_from(channels, aged=aged, tail=acked))

    async def _within_start(self, seq: int) -> int:
        """Apply the age of the log's one channel, and return ``seq`` or its start if that is lower."""
        leader, fold = self._leader, self._leader.sequencer.fold
        if is_archived(fold):
            return seq
        for vcid in list(fold.vchannels):
            await apply_age(leader, vcid)
        return max(leader.earliest, min(seq, start_floor(fold)))

    async def _aged(self, acked: int) -> int:
        """Return the first seq that is within the longest retention age of any channel."""
        channels = self._leader.sequencer.fold.vchannels.values()
        ages = [
            channel.retention_age_s for channel in channels if channel.retention_age_s is not None
        ]
        if not ages:
            return acked
        return await seq_at(
            self._leader, self._leader.sequencer.age_clock_us - max(ages) * 1_000_000
        )

    async def _ages_are_valid(self) -> bool:
        """Return False while a compacted topic has an age that must still be removed [C37]."""
        for vcid in list(self._leader.sequencer.fold.vchannels):
            if not await self._leader.ages.is_valid(vcid):
                return False
        return True

    async def trim(self, point: int, *, passes_subscriptions: bool = False) -> None:
        """Trim up to ``point`` or the lowest cursor that holds the log. Raises: as ``apply``.

        Args:
            passes_subscriptions: they do not hold the log, as they can read the archive [C22].
        """
        leader, space = self._leader, LogSpace(self._leader.writer)

        # Cursors that were migrated to the log only wait to be deleted [C113].
        passes_subscriptions |= leader.sequencer.fold.subscriptions.is_valid

        def is_ignored(cursor_name: str) -> bool:
            return passes_subscriptions and vcid_of(cursor_name) is not None

        # A replaced leader must not trim.
        await leader.prove()
        reached = await space.trim(point, ignoring=is_ignored)
        if reached < point and await self._delete_orphaned_cursors():
            reached = await space.trim(point, ignoring=is_ignored)
        await note_trim(leader, reached)

    async def _delete_orphaned_cursors(self) -> bool:
        """Delete the cursors of deleted channels, and return whether there were any.

        One can exist if it was created while its channel was being deleted.
        """
        deleted = self._leader.sequencer.fold.deleted
        orphans = [
            stored for stored in await self._leader.log.cursors() if vcid_of(stored.name) in deleted
        ]
        for cursor in orphans:
            await cursor.delete()
        return bool(orphans)
