"""Trimming a pchannel's log: as far as checkpoints, cursors and retention let it go, never through a transaction.

``core/retention.py`` has the rule. The log's own trim looks at the cursors after it has published what it
means to do, so a cursor that comes to be meanwhile is seen or told [L30].
"""

from __future__ import annotations

import logging

from woodpecker import Cursor
from woodpecker.errors import Conflict
from woodpecker.streaming.codec.records import CHECKPOINTS, VCHANNELS
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.retention import kept_from, trim_point
from woodpecker.streaming.core.topic_attributes import is_compact_only
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.cursors import vcid_of
from woodpecker.streaming.node.read.starts import low_at, seq_at

EVERY_MS = 60_000.0

_log = logging.getLogger("woodpecker.streaming")


class Retention:
    """Of one life of an owner."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._next_ms = leader.runtime.monotonic_ms() + EVERY_MS
        self._done_at = -1  # the tail when there was nothing left to expire
        self._may_expire: set[int] = set()  # vcids whose cleanup policy was checked

    def is_due(self) -> bool:
        """Whether it is time to look, and anything may go at all."""
        leader = self._leader
        if leader.runtime.monotonic_ms() < self._next_ms:
            return False
        self._next_ms = leader.runtime.monotonic_ms() + EVERY_MS
        acked = leader.sequencer.acked
        return acked != self._done_at and self._kept_from(acked) > leader.earliest

    async def apply(self) -> None:
        """Trim what may go. Raises: Refused, WoodpeckerError: not now."""
        leader, acked = self._leader, self._leader.sequencer.acked
        most = self._kept_from(acked)
        if most <= leader.earliest or not await self._ages_are_valid():
            return
        found = (await leader.context.records.load(CHECKPOINTS.key(leader.log.log_id))).record
        kept = self._kept_from(await self._aged(acked))
        await leader.settled()  # a trim or deletion that is not durable may yet be lost
        retention_low = await low_at(leader, kept)
        point = trim_point(
            found or CheckpointsRecord(), cursor_lows=(), retention_low=retention_low
        )
        if point > leader.earliest:
            await self._trim(point)
        if kept == most and leader.earliest >= point:
            self._done_at = acked  # nothing more will be old until something is written

    def _kept_from(self, aged: int) -> int:
        fold = self._leader.sequencer.fold
        channels = fold.vchannels.values()
        if not fold.deleted and all(
            one.retention_age_s is None and not one.trim_before for one in channels
        ):
            return 0  # nothing was let go: only records of owners stand before the first channel
        return kept_from(channels, aged=aged, tail=self._leader.sequencer.acked)

    async def _aged(self, acked: int) -> int:
        """The first seq that is young enough for the channel that keeps messages longest."""
        channels = self._leader.sequencer.fold.vchannels.values()
        ages = [one.retention_age_s for one in channels if one.retention_age_s is not None]
        if not ages:
            return acked
        return await seq_at(
            self._leader, self._leader.sequencer.age_clock_us - max(ages) * 1_000_000
        )

    async def _ages_are_valid(self) -> bool:
        """False while a compacted topic has an age that the coordinator must still remove [C37]."""
        records = self._leader.context.records
        channels = dict(self._leader.sequencer.fold.vchannels)
        self._may_expire.intersection_update(channels)
        for vcid, channel in channels.items():
            if channel.retention_age_s is None or vcid in self._may_expire:
                continue
            record = (await records.load(VCHANNELS.key(channel.name))).record
            if record is not None and record.topic:
                record = (await records.load(VCHANNELS.key(record.topic))).record
            if record is not None and is_compact_only(record.attributes):
                return False
            self._may_expire.add(vcid)
        return True

    async def _trim(self, point: int) -> None:
        leader = self._leader
        await leader.prove()  # only the owner trims
        report = await leader.log.trim(point, hold=True)
        if report.trim_point < point and await self._let_go_of_old(point):
            report = await leader.log.trim(point, hold=True)
        leader.earliest = max(leader.earliest, report.trim_point)

    async def _let_go_of_old(self, point: int) -> bool:
        """Cursors hold for so long only: those behind the bound let go; whether any did.

        Those of deleted channels go at once: one may have come to be beside the deletion.
        """
        leader = self._leader
        hold_us = leader.settings.cursor_hold_s * 1_000_000
        bound = min(
            point,
            await low_at(leader, await seq_at(leader, leader.sequencer.age_clock_us - hold_us)),
        )
        moved = False
        for cursor in await leader.log.cursors():
            if vcid_of(cursor) in leader.sequencer.fold.deleted:
                await cursor.delete()
                moved = True
            elif cursor.position < bound:
                moved = await self._move(cursor, bound) or moved
        return moved

    async def _move(self, cursor: Cursor, bound: int) -> bool:
        """What is done stays in its data: its holder will be told what was trimmed."""
        _log.error(
            "%s: subscription %s stayed at seq %d for longer than a cursor may hold the log; what is below "
            "seq %d goes",
            self._leader.name, cursor.name, cursor.position, bound,
        )  # fmt: skip
        try:
            await cursor.commit(bound, expect=cursor.data)
        except Conflict:
            return False
        return True
