"""Runs Kafka's transactions on the streaming node."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.offsets import SEQUENCES
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.txn.records import Participant
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.node.txn import participant
from woodpecker.streaming.node.txn.coordinator import TxnCoordinator
from woodpecker.streaming.node.txn.writing import prove

# An outdated location costs one more write in each transaction (``verify_write``), and nothing else.
LOCATED_MS = 60_000.0

Guard = Callable[[], None]
"""Is called in the step that writes, and may raise to prevent the write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerState:
    """Describes an idempotent producer in one partition.

    Attributes:
        last_ms: When its last batch arrived.
        open_offset: The first offset of its open transaction there, or -1.
    """

    producer: int
    epoch: int
    last_sequence: int
    last_ms: int
    open_offset: int


class LedTransactions:
    """Translates between the Kafka broker and the node's transactions, on one event loop.

    Changes are durable when a method returns. Methods can raise KafkaRefusal with
    NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE or REQUEST_TIMED_OUT, after which a retry is safe.
    Those that take a ``Holder`` can also raise INVALID_PRODUCER_EPOCH, INVALID_PRODUCER_ID_MAPPING,
    INVALID_TXN_STATE and CONCURRENT_TRANSACTIONS.
    """

    def __init__(self, node: StreamingNode, partitions: LedPartitions) -> None:
        self._node = node
        self._transactions = node.transactions
        self._partitions = partitions

    @property
    def node(self) -> str:
        """The name of the node on which this broker runs."""
        return self._node.node

    async def init_producer(self, who: Holder, timeout_ms: int) -> tuple[int, int]:
        """Fence earlier producers, abort their transaction, and return a producer id and epoch."""
        with _TRANSLATED:
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            return await coordinator.init_producer(who, timeout_ms)

    async def locate(self, topic: str, index: int) -> Participant:
        """Return a partition as a participant, as of at most a minute ago.

        Raises:
            KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION.
        """
        is_recent = self._node.catalog.age_ms < LOCATED_MS
        with _TRANSLATED:
            found = await self._partitions.channel(topic, index, lambda _: is_recent)
        return Participant(found.pchannel, found.name, found.vcid)

    async def locate_group(self, group: str) -> Participant:
        """Return a consumer group as a participant."""
        with _TRANSLATED:
            return Participant(await self._transactions.peers.home_of(group), group)

    async def add(self, who: Holder, participants: Sequence[Participant], guard: Guard) -> None:
        """Add participants to the open transaction, or open one."""
        with _TRANSLATED:
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            await coordinator.add(who, participants, guard)

    async def end(self, who: Holder, guard: Guard, *, is_commit: bool) -> None:
        """Commit or abort. Return when the markers are durable, or after two seconds."""
        with _TRANSLATED:
            coordinator = await self._transactions.coordinator_of(who.transactional_id)
            await coordinator.end(who, guard, is_commit=is_commit)

    async def verify(
        self, who: Holder, partitions: Sequence[tuple[str, int]]
    ) -> Mapping[int, Verified | Refusal]:
        """Check with the coordinator those of the partitions that need it [C68].

        Return its answer by vcid. This raises nothing, and ignores partitions that are not led here.
        """
        first: dict[Participant, PchannelLeader] = {}
        for topic, index in partitions:
            # The batch gets the same refusal later, and the response reports it then.
            with suppress(KafkaRefusal, refusals.Refused):
                vcid = (await self._partitions.open(topic, index)).vcid
                leader = self._partitions.leader_of(topic, index)
                state = leader.sequenced
                if state.has_partition(vcid) and state.needs_verification(vcid, who):
                    first[Participant(leader.name, state.name_of(vcid), vcid)] = leader
        if not first:
            return {}
        answer = await participant.verify(self._transactions.peers, who, first)
        return {added.vcid: answer for added in first}

    async def commit_offsets(
        self, who: Holder, group: str, offsets: Mapping[int, Committed], guard: Guard
    ) -> None:
        """Commit offsets by vcid in the open transaction, if the group is coordinated here."""
        located, answer = await self.locate_group(group), None
        with _TRANSLATED:
            leader = self._node.leader_of(located.pchannel)
            if leader.sequenced.needs_verification(group, who):
                answer = await participant.verify(self._transactions.peers, who, {located: leader})
            guard()
            await participant.commit_offsets(leader, who, group, offsets, answer)

    # --- requests of operators ---

    async def rows(self) -> Mapping[str, TransactionalId]:
        """Return the rows of all transactional ids that this member coordinates."""
        found: dict[str, TransactionalId] = {}
        with _TRANSLATED:
            for coordinator in self._transactions.coordinators():
                found |= await coordinator.rows()
        return found

    async def find(self, ids: Sequence[str]) -> Mapping[str, TransactionalId | KafkaRefusal | None]:
        """Return for each id its row, None if it has none, or why this member cannot tell.

        This costs one proof of ownership for each log.
        """
        found: dict[str, TransactionalId | KafkaRefusal | None] = {}
        rows: dict[TxnCoordinator, Mapping[str, TransactionalId]] = {}
        for name in ids:
            try:
                with _TRANSLATED:
                    coordinator = await self._transactions.coordinator_of(name)
                    if coordinator not in rows:
                        rows[coordinator] = await coordinator.rows()
                found[name] = rows[coordinator].get(name)
            except KafkaRefusal as error:
                found[name] = error
        return found

    async def producers(
        self, partitions: Sequence[tuple[str, int]]
    ) -> Mapping[tuple[str, int], Sequence[ProducerState] | KafkaRefusal]:
        """Return for each partition its producers, or why this member cannot tell.

        This costs one proof of ownership for each log.
        """
        found: dict[tuple[str, int], Sequence[ProducerState] | KafkaRefusal] = {}
        by_leader: dict[PchannelLeader, dict[int, tuple[str, int]]] = {}
        for key in partitions:
            try:
                leader, vcid = await self._open(*key)
                by_leader.setdefault(leader, {})[vcid] = key
            except KafkaRefusal as error:
                found[key] = error
        for leader, keys in by_leader.items():
            states = await _producers_in(leader, keys)
            try:
                with _TRANSLATED:
                    await prove(leader)
                found |= {key: states[vcid] for vcid, key in keys.items()}
            except KafkaRefusal as error:
                found |= dict.fromkeys(keys.values(), error)
        return found

    async def abort_in(
        self, topic: str, index: int, producer: tuple[int, int], check: Callable[[str], None]
    ) -> str:
        """Abort the whole transaction that a producer id and epoch have open in a partition.

        ``check`` gets the transactional id first, and may raise. Return that id.

        Raises:
            KafkaRefusal: INVALID_TXN_STATE if none is open, or if it has committed.
        """
        leader, vcid = await self._open(topic, index)
        txn = leader.sequenced.open_transaction(vcid, producer[0])
        with _TRANSLATED:
            if txn is None or txn.epoch != producer[1]:
                await prove(leader)
                text = "that producer has no open transaction in this partition"
                raise KafkaRefusal(Error.INVALID_TXN_STATE, text)
            check(txn.transactional_id)
            await participant.abort(leader, self._transactions.peers, vcid, txn)
        return txn.transactional_id

    async def _open(self, topic: str, index: int) -> tuple[PchannelLeader, int]:
        vcid = (await self._partitions.open(topic, index)).vcid
        with _TRANSLATED:
            return self._partitions.leader_of(topic, index), vcid


# The work of looking through a portion of a log's sessions, and of describing one of them.
PORTION_WORK, SESSION_WORK = 25, 2


async def _producers_in(
    leader: PchannelLeader, vcids: Iterable[int]
) -> dict[int, list[ProducerState]]:
    found: dict[int, list[ProducerState]] = {vcid: [] for vcid in vcids}
    budget = WorkBudget(leader.context.scheduler)
    for portion in leader.sequenced.producers(found):
        for (vcid, producer), session in portion:
            txn = leader.sequenced.open_transaction(vcid, producer)
            state = ProducerState(
                producer=producer,
                epoch=session.epoch,
                last_sequence=(session.results[-1].next_sequence - 1) % SEQUENCES,
                last_ms=session.last_tick // 1000,
                open_offset=-1 if txn is None else txn.offset,
            )
            found[vcid].append(state)
        await budget.spend(PORTION_WORK + SESSION_WORK * len(portion))
    return found


class _Translation:
    """Gives the errors of the node Kafka's codes, at a fraction of a ``contextmanager``'s cost."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            return
        if isinstance(error, refusals.Refused):
            raise refused(error.refusal) from error
        if isinstance(error, WoodpeckerError):
            raise refused_by(error) from error


_TRANSLATED = _Translation()
