"""Raises the starts of channels whose messages have expired. ``core/expiry.py`` has the rules."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import structs

from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.expiry import NOT_HELD, Expiry, cut_of, expiry_of, limits_of
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.cursors import done_seq_of, vcid_of
from woodpecker.streaming.node.upkeep.ages import AgeCheck

CHANNELS_A_TURN = 500


class Starts:
    """Decides for one leader what has expired. It asks the stores only when something has."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._ages = AgeCheck(leader)
        self._held: Mapping[int, int] | None = None

    def forget_holds(self) -> None:
        """Read the subscriptions again when they are next needed."""
        self._held = None

    def unchecked(self, vcid: int) -> Expiry:
        """Return what has expired in a channel. Only ``checked`` permits removing it."""
        sequencer = self._leader.sequencer
        return expiry_of(sequencer.fold, vcid, sequencer.age_clock_us)

    async def checked(self, vcid: int, expiry: Expiry) -> Expiry:
        """Return the part of ``expiry`` that may be removed. Raises: Unavailable."""
        leader = self._leader
        if not await self._ages.is_valid(vcid):
            return Expiry()
        if self._held is None:
            self._held = await self._held_seqs()
        held_tick = leader.sequencer.age_clock_us - leader.settings.cursor_hold_s * 1_000_000
        return structs.replace(expiry, held_seq=self._held.get(vcid, NOT_HELD), held_tick=held_tick)

    async def _held_seqs(self) -> Mapping[int, int]:
        """Return by vcid the lowest seq that a subscription still needs [C22]."""
        held: dict[int, int] = {}
        for cursor in await self._leader.log.cursors():
            if (vcid := vcid_of(cursor.name)) is not None:
                held[vcid] = min(held.get(vcid, NOT_HELD), done_seq_of(cursor))
        return held

    async def drop_expired_slices(self) -> None:
        """Raise each channel's start past its expired slices [C53]. Raises: WoodpeckerError."""
        fold = self._leader.sequencer.fold
        self.forget_holds()
        for number, vcid in enumerate(list(fold.archives), 1):
            if number % CHANNELS_A_TURN == 0:
                await self._leader.runtime.sleep_ms(0)
            limits = limits_of(fold, vcid)
            if limits == (None, None) or cut_of(fold, vcid, expiry := self.unchecked(vcid)) is None:
                continue
            cut = cut_of(fold, vcid, await self.checked(vcid, expiry))
            if cut is not None and limits_of(fold, vcid) == limits:
                self.raise_to(vcid, cut)

    def raise_to(self, vcid: int, cut: Cut) -> None:
        """Sequence ``cut`` if it moves the channel's start. Raises: WoodpeckerError."""
        sequencer = self._leader.sequencer
        channel = sequencer.fold.vchannels.get(vcid)
        if channel is not None and (
            cut.before > channel.trim_before or cut.offset > sequencer.fold.offsets[vcid].start
        ):
            sequencer.write_control(cut, vcid=vcid)
