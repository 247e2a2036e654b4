"""Aborts transactions that their producers no longer keep alive.

``Expiry`` decides when a transaction is due. The abort takes effect through a record in the log.
"""

import asyncio

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.batch_meta import Data
from woodpecker.streaming.core.write.orders import judge_abort
from woodpecker.streaming.core.write.transactions import Expiry
from woodpecker.streaming.node.sequencer import Sequencer

LEAST_MS, MOST_MS = 100.0, 1000.0  # bounds of the poll interval while a transaction is open


class Timers:
    """Tracks the timeouts of one leader's open transactions. It sleeps while none is open."""

    def __init__(self, sequencer: Sequencer, runtime: Runtime, *, max_age_ms: int) -> None:
        self._sequencer = sequencer
        self._runtime = runtime
        self._expiry = Expiry(max_age_ms=max_age_ms, monotonic_us=sequencer.monotonic_us)
        self._began = asyncio.Event()
        for txn, found in sequencer.fold.open.items():
            self._begin(txn, found.keep_alive_ms)

    def wrote(self, data: Data) -> None:
        """Update the timers after a batch of a transaction was sequenced."""
        self._advance()
        if data.commit or data.abort:
            self.decided()
        elif data.begin:
            self._begin(data.txn, data.keep_alive_ms)
        else:
            self._expiry.touch(data.txn)

    def touch(self, txn: int) -> None:
        """Restart a transaction's keep-alive timer."""
        self._advance()
        self._expiry.touch(txn)

    def decided(self) -> None:
        """Drop the timers of transactions ended by a verdict, a new epoch or a deleted channel."""
        self._expiry.keep_only(self._sequencer.fold.open)

    async def run(self) -> None:
        """Abort expired transactions until the task is cancelled or the sequencer ends."""
        while self._sequencer.ended is None:
            self._advance()
            for txn, reason in self._expiry.due():
                self._give_up(txn, reason)
            self.decided()
            left_us = self._expiry.next_due_us()
            if left_us is None:
                self._began.clear()
                await self._began.wait()
            else:
                await self._runtime.sleep_ms(min(max(left_us / 1000, LEAST_MS), MOST_MS))

    def _give_up(self, txn: int, reason: str) -> None:
        body = judge_abort(self._sequencer.fold, txn, reason)
        if body is None:
            return
        try:
            self._sequencer.write_entry(body, vcid=self._sequencer.fold.open[txn].vcid)
        except WoodpeckerError:
            # There is no room or the leader has ended. The transaction stays due.
            return

    def _advance(self) -> None:
        self._expiry.advance(self._sequencer.monotonic_us, self._sequencer.oldest_unacked_us)

    def _begin(self, txn: int, keep_alive_ms: int) -> None:
        self._expiry.begin(txn, keep_alive_ms)
        self._began.set()
