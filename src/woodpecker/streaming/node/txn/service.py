"""Runs the coordinators and the participants of Kafka's transactions for all logs of a node."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.records import Participant
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.txn.coordinator import TxnCoordinator
from woodpecker.streaming.node.txn.participant import YOUNG_US, abort_hanging, write_markers
from woodpecker.streaming.node.txn.peers import Peers
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import (
    Done,
    FindTxn,
    TxnFound,
    TxnRequest,
    TxnVerified,
    WriteTxnMarkers,
)

UPKEEP_MS = 60_000.0


class NodeTransactions:
    """Keeps a ``TxnCoordinator`` for each leader, and answers the requests of other members.

    It belongs to the node and not to the Kafka server, because a member without a Kafka port may
    lead a log too, and must still send and write markers and time transactions out.

    Args:
        leader_of: returns the leader of a pchannel on this node, or raises Refused (MOVED).
    """

    def __init__(
        self,
        runtime: Runtime,
        records: StreamRecords,
        stamps: Stamps,
        dialer: Dialer | None,
        leader_of: Callable[[str], PchannelLeader],
    ) -> None:
        self.peers = Peers(runtime, records, Homes(records, stamps), dialer, self.answer)
        self._runtime = runtime
        self._leader_of = leader_of
        self._led: dict[str, TxnCoordinator] = {}
        self._scope = Scope(runtime)

    def led(self, leader: PchannelLeader) -> TxnCoordinator:
        """Return the coordinator in a serving leader's log, and start it if it is new."""
        known = self._led.get(leader.name)
        if known is None or known.leader is not leader:
            known = self._led[leader.name] = TxnCoordinator(leader, self.peers)
            known.tasks.loop(
                partial(self._keep_up, known), f"upkeep of transactions in {leader.name}"
            )
            self._scope.background(
                self._stop_at_end(known), f"end of transactions in {leader.name}"
            )
        return known

    def coordinators(self) -> Sequence[TxnCoordinator]:
        """Return the coordinators of all logs that this node serves."""
        return [
            coordinator for coordinator in self._led.values() if coordinator.leader.refusal is None
        ]

    async def coordinator_of(self, transactional_id: str) -> TxnCoordinator:
        """Return the id's coordinator if it is on this node. Raises: Refused: MOVED, UNAVAILABLE."""
        leader = self._leader_of(await self.peers.home_of(transactional_id))
        leader.counts.lookups += 1
        return self.led(leader)

    async def answer(self, request: TxnRequest) -> TxnVerified | TxnFound | Done:
        """Answer a member's request. Raises: Refused."""
        leader = self._leader_of(request.pchannel)
        if isinstance(request, WriteTxnMarkers):
            await write_markers(leader, self.peers, request)
            return Done()
        coordinator, name = self.led(leader), request.transactional_id
        if isinstance(request, FindTxn):
            if request.aborts:
                await coordinator.abort(name, request.producer, request.number)
            found = await coordinator.is_unfinished(name, request.producer, request.number)
            return TxnFound(is_unfinished=found)
        who = Holder(name, request.producer, request.epoch)
        participants = [Participant(*row) for row in request.participants]
        return TxnVerified(number=await coordinator.verify(who, participants, proves=request.prove))

    async def close(self) -> None:
        """Stop all background work."""
        led = list(self._led.values())
        await self._scope.close()
        for coordinator in led:
            await coordinator.tasks.close()

    async def _stop_at_end(self, coordinator: TxnCoordinator) -> None:
        try:
            await coordinator.leader.ended.wait()
        except Exception as error:
            coordinator.leader.sequencer.end_after_bug(error)
            raise
        finally:
            if self._led.get(coordinator.leader.name) is coordinator:
                del self._led[coordinator.leader.name]
            await coordinator.tasks.close()

    async def _keep_up(self, coordinator: TxnCoordinator) -> None:
        # The first round comes early, because consumers wait for what a restore has left open.
        await self._runtime.sleep_ms(YOUNG_US / 1000)
        while True:
            # If the log has no room, the next round tries again.
            with suppress(Refused):
                while coordinator.forget_expired():
                    await coordinator.leader.settled()
            await abort_hanging(coordinator.leader, self.peers)
            await self._runtime.sleep_ms(UPKEEP_MS)
