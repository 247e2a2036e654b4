"""Raises the starts of channels whose messages have expired. ``core/expiry.py`` has the rules."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import structs

from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.expiry import (
    NOT_HELD,
    Expiry,
    cut_of,
    expiry_of,
    held_offsets,
    limits_of,
)
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.cursors import done_seq_of, vcid_of
from woodpecker.streaming.node.upkeep.ages import AgeCheck

CHANNELS_A_TURN = 500


class Starts:
    """Decides for one leader what has expired. It asks the stores only when something has.

    Attributes:
        spared: the channels whose next round skips nothing, because a new subscription made the
            last one useless. Otherwise a stream of such subscriptions could hold up the whole log.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._ages = AgeCheck(leader)
        self.spared: set[int] = set()
        self._held: Mapping[int, int] = {}
        self._queued: Mapping[int, int] | None = (
            None  # by vcid, the first offset that a queue needs
        )
        self._is_fresh = False
        self._held_until_ms = float("-inf")  # until then, ``_held`` can show that nothing may go

    def forget_holds(self) -> None:
        """Read the subscriptions again when they are next needed."""
        self._is_fresh, self._queued = False, None

    def unchecked(self, vcid: int) -> Expiry:
        """Return what has expired in a channel. Only ``checked`` permits removing it."""
        sequencer = self._leader.sequencer
        return expiry_of(sequencer.fold, vcid, sequencer.age_clock_us)

    async def checked(self, vcid: int, expiry: Expiry) -> Expiry:
        """Return the part of ``expiry`` that may be removed. Raises: Unavailable."""
        leader = self._leader
        if not await self._ages.is_valid(vcid):
            return Expiry()
        if not self._is_fresh:
            self._held_until_ms = float("-inf")
            leader.holds.clear()
            self._queued = None
            self._held, self._is_fresh = await self._held_seqs(), True
            self._held_until_ms = leader.runtime.monotonic_ms() + leader.settings.sweep_interval_ms
        return self._with_holds(vcid, expiry)

    def passes_new_hold(self, vcid: int, cut: Cut) -> bool:
        """Return whether a subscription that ``checked`` has not seen needs what ``cut`` removes."""
        return cut.before > self._leader.holds.lowest(vcid)

    def _with_holds(self, vcid: int, expiry: Expiry) -> Expiry:
        leader = self._leader
        held_tick = leader.sequencer.age_clock_us - leader.settings.cursor_hold_s * 1_000_000
        if self._queued is None:
            self._queued = held_offsets(leader.sequencer.fold)
        return structs.replace(
            expiry,
            held_seq=self._held.get(vcid, NOT_HELD),
            held_offset=self._queued.get(vcid, NOT_HELD),
            held_tick=held_tick,
        )

    def _is_still_held(self, vcid: int, expiry: Expiry) -> bool:
        """Return whether the subscriptions, as last read, keep all of a channel's expired slices.

        That is the usual state of an idle channel for days, and it must not cost requests.
        """
        leader = self._leader
        return (
            vcid not in leader.holds.changed
            and leader.runtime.monotonic_ms() < self._held_until_ms
            and cut_of(leader.sequencer.fold, vcid, self._with_holds(vcid, expiry)) is None
        )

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
            if self._is_still_held(vcid, expiry):
                continue
            cut = cut_of(fold, vcid, await self.checked(vcid, expiry))
            if cut is None or self.passes_new_hold(vcid, cut):
                continue
            if limits_of(fold, vcid) == limits:
                self.raise_to(vcid, cut)

    def raise_to(self, vcid: int, cut: Cut) -> None:
        """Sequence ``cut`` if it moves the channel's start. Raises: WoodpeckerError."""
        sequencer = self._leader.sequencer
        channel = sequencer.fold.vchannels.get(vcid)
        if channel is not None and (
            cut.before > channel.trim_before or cut.offset > sequencer.fold.offsets[vcid].start
        ):
            sequencer.write_entry(cut, vcid=vcid)
