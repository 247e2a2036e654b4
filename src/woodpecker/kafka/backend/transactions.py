"""Runs Kafka's transactions on the streaming node. Implements ``kafka.txn_ports.Transactions``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.backend.lookup import MOST_KNOWN, LedPartitions
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.ports import Refused
from woodpecker.kafka.txn_ports import Guard
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.groups import Committed
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn_coordinator import Holder
from woodpecker.streaming.core.txn_participant import Verified, needs_check
from woodpecker.streaming.core.txn_records import Participant
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.node.txn import participant

# An outdated location costs one more write in each transaction (``verify_write``), and nothing else.
LOCATED_MS = 60_000.0


class LedTransactions:
    """Translates between the Kafka broker and the node's transactions, on one event loop."""

    def __init__(self, node: StreamingNode, partitions: LedPartitions) -> None:
        self._node = node
        self._transactions = node.transactions
        self._partitions = partitions
        self._located: dict[tuple[str, int], tuple[Participant, float]] = {}

    async def init_producer(self, who: Holder, timeout_ms: int) -> tuple[int, int]:
        """Fence earlier producers, abort their transaction, and return a producer id and epoch."""
        with _translated():
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            return await coordinator.init_producer(who, timeout_ms)

    async def locate(self, topic: str, index: int) -> Participant:
        """Return a partition as a participant, as of at most a minute ago."""
        now_ms = self._node.runtime.monotonic_ms()
        known = self._located.get((topic, index))
        if known is None or now_ms >= known[1]:
            with _translated():
                record = await self._partitions.record(topic, index)
            if len(self._located) >= MOST_KNOWN:
                self._located.clear()
            found = Participant(record.pchannel, record.name, record.vcid)
            known = self._located[topic, index] = found, now_ms + LOCATED_MS
        return known[0]

    async def locate_group(self, group: str) -> Participant:
        """Return a consumer group as a participant."""
        with _translated():
            return Participant(await self._transactions.peers.home_of(group), group)

    async def add(self, who: Holder, participants: Sequence[Participant], guard: Guard) -> None:
        """Add participants to the open transaction, or open one."""
        with _translated():
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            await coordinator.add(who, participants, guard)

    async def end(self, who: Holder, guard: Guard, *, is_commit: bool) -> None:
        """Commit or abort. Return when the markers are durable, or after two seconds."""
        with _translated():
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            await coordinator.end(who, guard, is_commit=is_commit)

    async def verify(
        self, who: Holder, partitions: Sequence[tuple[str, int]]
    ) -> Mapping[int, Verified | Refusal]:
        """Check with the coordinator those of the partitions that need it [C69]."""
        first: dict[Participant, PchannelLeader] = {}
        for topic, index in partitions:
            # The batch gets the same refusal later, and the response reports it then.
            with suppress(Refused, refusals.Refused):
                vcid = (await self._partitions.open(topic, index)).vcid
                leader = self._partitions.leader_of(topic, index)
                fold = leader.sequencer.fold
                if vcid in fold.vchannels and needs_check(fold, vcid, who):
                    first[Participant(leader.name, fold.vchannels[vcid].name, vcid)] = leader
        if not first:
            return {}
        answer = await participant.verify(self._transactions.peers, who, first)
        return {one.vcid: answer for one in first}

    async def commit_offsets(
        self, who: Holder, group: str, offsets: Mapping[int, Committed], guard: Guard
    ) -> None:
        """Commit offsets by vcid in the open transaction, if the group is coordinated here."""
        located, answer = await self.locate_group(group), None
        with _translated():
            leader = self._node.leader_of(located.pchannel)
            if needs_check(leader.sequencer.fold, group, who):
                answer = await participant.verify(self._transactions.peers, who, {located: leader})
            guard()
            await participant.commit_offsets(leader, who, group, offsets, answer)

    async def rows(self, transactional_id: str | None = None) -> Mapping[str, TransactionalId]:
        """Return the rows of all logs that are led here, or of the log that coordinates one id."""
        with _translated():
            if transactional_id is not None:
                return await (await self._transactions.coordinator_of(transactional_id)).rows()
            found: dict[str, TransactionalId] = {}
            for coordinator in self._transactions.coordinators():
                found |= await coordinator.rows()
            return found


@contextmanager
def _translated() -> Iterator[None]:
    """Give the errors of the node Kafka's codes."""
    try:
        yield
    except refusals.Refused as error:
        raise refused(error.refusal) from error
    except WoodpeckerError as error:
        raise refused_by(error) from error
