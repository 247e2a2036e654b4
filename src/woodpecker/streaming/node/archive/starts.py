"""Moves the starts of channels past whole slices that have expired, which needs no read.

``core/archive/expiry.py`` has the rules. It also makes starts exact, so that purges can follow them.
"""

from woodpecker.errors import Corrupt
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.core.archive.expiry import Expiry, cut_of, expiry_of, limits_of
from woodpecker.streaming.core.archive.purging import has_inexact_start
from woodpecker.streaming.core.batch_meta import Cut, ExactCut
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.message_holds import load_holds
from woodpecker.streaming.node.read.moving_starts import exact_start, held

CHANNELS_A_TURN = 500


class Starts:
    """Decides for one leader's archiver what has expired. It asks the stores only if something has.

    Attributes:
        spared: the channels whose next round skips nothing, because a new subscription made the
            last one useless. Otherwise a stream of such subscriptions could hold up the whole log.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self.spared: set[int] = set()
        fold = leader.sequencer.fold
        self._expiring = fold.changes.follow(fold.archives)
        self._inexact = fold.changes.follow(fold.archives)

    def unchecked(self, vcid: int) -> Expiry:
        """Return what has expired in a channel. Only ``checked`` permits removing it."""
        sequencer = self._leader.sequencer
        committed = range(self._leader.isolation.plain_from(vcid), sequencer.acked)
        return expiry_of(sequencer.fold, vcid, sequencer.age_clock_us, committed)

    async def checked(self, vcid: int, expiry: Expiry) -> Expiry:
        """Return the part of ``expiry`` that may be removed. Raises: Unavailable."""
        leader = self._leader
        if not await leader.ages.is_valid(vcid):
            return Expiry()
        await load_holds(leader, vcid)
        return held(leader, vcid, expiry, leader.sequencer.age_clock_us)

    def passes_new_hold(self, vcid: int, cut: Cut, checked: Expiry) -> bool:
        """Return whether a hold that is newer than ``checked`` needs what ``cut`` removes."""
        leader = self._leader
        now = held(leader, vcid, checked, leader.sequencer.age_clock_us)
        return now.stops(cut, checked)

    async def drop_expired_slices(self) -> None:
        """Raise each channel's start past its expired slices [C53].

        Raises: Refused, WoodpeckerError.
        """
        sequencer, fold = self._leader.sequencer, self._leader.sequencer.fold
        # New messages can make a channel exceed its size.
        self._expiring.add(*filter(fold.policies.__contains__, fold.written))
        for number, vcid in enumerate(self._expiring.due(sequencer.age_clock_us), 1):
            if number % CHANNELS_A_TURN == 0:
                await self._leader.runtime.sleep_ms(0)
            limits = limits_of(fold, vcid)
            if limits == (None, None) or not (slices := fold.archives.of(vcid).slices):
                continue
            if cut_of(fold, vcid, expiry := self.unchecked(vcid)) is None:
                if (age_s := limits[0]) is not None:
                    self._expiring.add_at(vcid, slices[0].last_tick + age_s * 1_000_000)
                continue
            # Nothing reports the end of a hold.
            self._expiring.add(vcid)
            cut = cut_of(fold, vcid, await self.checked(vcid, expiry))
            if cut is not None and limits_of(fold, vcid) == limits:
                self._leader.starts.move(vcid, cut)

    async def record_exact_starts(self) -> None:
        """Record the starts that so far only a read can find [C563]. Raises: as above."""
        leader, fold = self._leader, self._leader.sequencer.fold
        for number, vcid in enumerate(self._inexact.due(), 1):
            if number % CHANNELS_A_TURN == 0:
                await leader.runtime.sleep_ms(0)
            if not has_inexact_start(fold, vcid):
                continue
            self._inexact.add(vcid)
            if leader.archive.damaged.has(first := fold.archives[vcid].slices[0]):
                continue
            try:
                start = await exact_start(leader, vcid)
            except StaleMetadata:
                raise
            except Corrupt as error:
                leader.archive.damaged.add(vcid, first.location, error)
                continue
            # Readers go by this start already, so they need not wait for the record [C121].
            end = start.removed_end.seq, start.removed_end.index
            cut = ExactCut(before=start.position.seq, offset=start.offset, removed_end=end)
            leader.write_record(cut, vcid=vcid)
