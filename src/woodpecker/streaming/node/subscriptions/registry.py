"""A leader's subscriptions, and their migration from cursors to the log.

``core/tables/subscriptions.py`` has the rules.
"""

import asyncio
import logging
import math
from contextlib import suppress
from dataclasses import replace
from weakref import WeakValueDictionary

from woodpecker.log.upkeep.space import LogSpace
from woodpecker.log.write.writer import pacer_of
from woodpecker.streaming.core.batch_meta import BatchMeta, Delete
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import (
    Key,
    SubscriptionRecord,
    SubscriptionsMigrated,
    record_of,
)
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.core.tables.owners import SetOwner
from woodpecker.streaming.core.values import ANYTHING, Position
from woodpecker.streaming.node.subscriptions.base import SubscriptionLeader
from woodpecker.streaming.node.subscriptions.in_cursors import (
    subscription_cursors,
    subscription_in,
)
from woodpecker.streaming.node.subscriptions.in_log import SubscriptionsInLog
from woodpecker.streaming.node.subscriptions.positions import SubscriptionPositions

SHARE_WAIT_MS = 1_000.0
COPIES_AT_ONCE = 500

_log = logging.getLogger("woodpecker.streaming")


class Subscriptions:
    """The ordinary subscriptions of one leader. Methods may raise Refused or WoodpeckerError.

    Attributes:
        positions: where the subscriptions stand. It is complete once ``load`` has returned.
        idle_from: no acknowledged entry from this seq on belongs to a channel. The leader sets it.
    """

    def __init__(self, leader: SubscriptionLeader) -> None:
        self._leader = leader
        self._fold = leader.sequencer.fold
        self.positions = SubscriptionPositions()
        self.idle_from = self._fold.next_seq
        self._in_log = SubscriptionsInLog(leader, self.positions)
        self._reading = asyncio.Lock()
        self._reload_ms = -math.inf
        self._are_cursors_deleted = False
        self._name_locks: WeakValueDictionary[Key, asyncio.Lock] = WeakValueDictionary()
        # The newest run of entries that are all records of subscriptions.
        self._run_start, self._run_end = Position(0), -1
        self._in_log.index()

    async def store(self) -> SubscriptionsInLog:
        """Return the subscriptions, after migrating them to the log if that is due."""
        if not self._fold.subscriptions.is_valid:
            async with self._reading:
                await self._migrate()
        return self._in_log

    def name_lock(self, key: Key) -> asyncio.Lock:
        """Return the lock to hold while creating an ordinary or a shared subscription of a name."""
        return self._name_locks.setdefault(key, asyncio.Lock())

    async def wait_for_block(self) -> None:
        """Wait until a record can join a block that is written anyway, or for a second at most.

        This returns at once unless each block is a request to a bucket. The first caller whose time
        runs out begins a block with its record, and all others join that one.
        """
        leader = self._leader
        if pacer_of(leader.writer).writes_objects:
            with suppress(TimeoutError):
                async with asyncio.timeout(SHARE_WAIT_MS / 1000):
                    await leader.sequencer.next_write()

    def acknowledged(self, meta: BatchMeta) -> None:
        """Take note of a record that has become durable."""
        column = meta.column
        if isinstance(column.body, Delete):
            self.positions.drop_channel(column.vcid)
        elif isinstance(column.body, SubscriptionRecord | ChangeHold | SetOwner):
            if meta.seq != self._run_end:
                self._run_start = Position(meta.seq, 0, meta.tick - 1, column.low, column.term)
            self._run_end = meta.end

    def before_own_records(self, tail: Position) -> Position:
        """Return the tail without the records of subscriptions that the log ends with.

        Clients compute their lag from it, which must be 0 after the last message.
        """
        return self._run_start if tail.seq == self._run_end else tail

    # --- for removals and metrics ---

    async def load(self) -> None:
        """Make ``positions`` complete. This writes nothing, so it also works on a full disk."""
        async with self._reading:
            now_ms = self._leader.runtime.monotonic_ms()
            if not self._fold.subscriptions.is_valid and now_ms >= self._reload_ms:
                cursors = (await subscription_cursors(self._leader.log)).items()
                self.positions.replace({key: subscription_in(found).done for key, found in cursors})
                # A replaced leader of an older version can still change cursors.
                self._reload_ms = now_ms + self._leader.settings.sweep_interval_ms

    def lowest(self, vcid: int) -> Position | None:
        """Return the position from which a channel's subscriptions and replicas hold it [C22]."""
        held = [*self._fold.holds.of(vcid).values(), self.positions.lowest(vcid)]
        return min((position for position in held if position is not None), default=None)

    def all_positions(self) -> dict[Key, Position]:
        """Return the position of each subscription."""
        return self.positions.all(self._fold.vchannels)

    def largest_lag(self) -> int:
        """Return the number of log entries after the slowest subscription that is not at the end."""
        acked = self._leader.sequencer.acked
        behind = [done.seq for done in self.all_positions().values() if done.seq < self.idle_from]
        return acked - min(behind, default=acked)

    # --- migration ---

    async def finish_migration(self) -> None:
        """Migrate if no request has done so, and delete the cursors once that is safe [C113]."""
        table = self._fold.subscriptions
        await self.store()
        if self._are_cursors_deleted or table.subscriptions_from <= 0:
            return
        await self._leader.settled()
        if table.may_delete_cursors((await LogSpace(self._leader.writer).layout()).safe):
            for cursor in (await subscription_cursors(self._leader.log)).values():
                await cursor.delete()
            self._are_cursors_deleted = True

    async def _migrate(self) -> None:
        """Copy all cursors into the fold, and then record that the copy is complete [C111]."""
        if self._fold.subscriptions.is_valid:
            return
        for number, (key, cursor) in enumerate(
            (await subscription_cursors(self._leader.log)).items(), 1
        ):
            if cursor.data:
                self._copy(key, subscription_in(cursor))
            if number % COPIES_AT_ONCE == 0:
                await self._leader.settled()
        self._in_log.write(SubscriptionsMigrated())
        self._in_log.index()

    def _copy(self, key: Key, found: CursorRecord) -> None:
        try:
            self._in_log.write(record_of(key, None, found))
        except Refused as error:
            if error.refusal.kind is not ErrorCode.INVALID:
                raise
            # A cursor holds a few bytes more than a record. One that needs them must not block the
            # other subscriptions of its log, and without its filter it still misses no message.
            _log.error(
                "%s: subscription %r loses its filter, which is too large for a log record",
                self._leader.name,
                key[1],
            )
            smaller = replace(found, where=ANYTHING, holder="", nonce="")
            self._in_log.write(record_of(key, None, smaller))
