"""Stores subscriptions as rows of the fold."""

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import (
    DeleteSubscription,
    Key,
    SubscriptionRecord,
    record_of,
    state_of,
)
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.node.ownership import claim
from woodpecker.streaming.node.subscriptions.base import Decide, SubscriptionLeader
from woodpecker.streaming.node.subscriptions.positions import SubscriptionPositions


class SubscriptionsInLog:
    """Writes one record for each change. Every method may raise Refused or WoodpeckerError.

    Except for ``has``, the results are durable and miss no confirmed change [C110].
    Nothing is awaited between a decision and its record [C5], so changes need no lock.
    """

    def __init__(self, leader: SubscriptionLeader, positions: SubscriptionPositions) -> None:
        self._leader = leader
        self._positions = positions
        self._rows = leader.sequencer.fold.subscriptions
        self._written_end = 0

    def index(self) -> None:
        """Fill the index of positions from the fold."""
        rows = self._rows.items()
        self._positions.replace({key: Position(*row.acknowledged.done) for key, row in rows})

    async def has(self, key: Key) -> bool:
        """Return whether a subscription exists, as far as this leader knows."""
        return key in self._rows

    async def find(self, key: Key) -> CursorRecord | None:
        """Return a subscription, or None if it does not exist."""
        found = self._get(key)
        await self._confirm()
        return found

    async def all(self, vcid: int) -> dict[Key, CursorRecord]:
        """Return the subscriptions of one channel, or of all channels if ``vcid`` is 0."""
        keys = [(vcid, name) for name in self._positions.of(vcid)] if vcid else self._rows
        found = {key: state_of(self._rows[key]) for key in keys if key in self._rows}
        await self._confirm()
        return found

    async def change(self, key: Key, decide: Decide, owner: str = "") -> CursorRecord | Refusal:
        """Return what ``decide`` makes of a subscription, and store it unless it is a refusal.

        It then belongs to ``owner``, unless it has one already.
        """
        found = self._get(key)
        wanted = decide(found)
        if key[0] not in self._leader.sequencer.fold.vchannels:
            wanted = gone(key[0])
        if found is None and not isinstance(wanted, Refusal):
            wanted = self._refusal_if_full() or wanted
        is_changed = not isinstance(wanted, Refusal) and wanted != found
        if not isinstance(wanted, Refusal):
            if is_changed:
                self.write(record_of(key, found, wanted))
                self._positions.put(key, wanted.done)
            if written := claim(self._leader, *key, owner):
                self._written_end = written.end
        await (self._leader.settled() if is_changed else self._confirm())
        return wanted

    async def delete(self, key: Key) -> None:
        """Delete a subscription if it exists."""
        if key not in self._rows:
            await self._confirm()
            return
        self.write(DeleteSubscription(channel=key[0], name=key[1]))
        self._positions.put(key, None)
        await self._leader.settled()

    def write(self, record: SubscriptionRecord) -> None:
        """Queue a record, for which later answers will wait. Raises: Refused."""
        self._written_end = self._leader.write_record(record).end

    def _get(self, key: Key) -> CursorRecord | None:
        row = self._rows.get(key)
        return None if row is None else state_of(row)

    def _refusal_if_full(self) -> Refusal | None:
        most = self._leader.settings.consumers_per_pchannel
        if len(self._rows) < most:
            return None
        text = (
            f"the channels of log {self._leader.name} may have {most:,} subscriptions together: "
            "delete unused ones with `woodpecker subscription delete`"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text)

    async def _confirm(self) -> None:
        """Wait until an answer that needs no record of its own may be given [C110]."""
        if self._written_end > self._leader.sequencer.acked:
            await self._leader.settled()
        await self._leader.prove()
