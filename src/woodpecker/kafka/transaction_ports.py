"""The interface through which the Kafka broker coordinates transactions, and checks their writes.

What ``ports.py`` says about refusals, terms and threads holds here too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from woodpecker.kafka.ports import KafkaRefusal, ProducerState
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.txn.records import Participant

Guard = Callable[[], None]
"""Is called in the step that writes, and may raise to prevent the write."""


class Transactions(Protocol):
    """Coordinates the transactional ids whose logs this member leads, and checks writes.

    Changes are durable when a method returns. Methods can raise KafkaRefusal with
    NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE or REQUEST_TIMED_OUT, after which a retry is safe.
    Those that take a ``Holder`` can also raise INVALID_PRODUCER_EPOCH, INVALID_PRODUCER_ID_MAPPING,
    INVALID_TXN_STATE and CONCURRENT_TRANSACTIONS.
    """

    @property
    def node(self) -> str:
        """The name of the node on which this broker runs."""

    async def init_producer(self, who: Holder, timeout_ms: int) -> tuple[int, int]:
        """Fence earlier producers, abort their transaction, and return a producer id and epoch."""

    async def locate(self, topic: str, index: int) -> Participant:
        """Return a partition as a participant. Raises: KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION."""

    async def locate_group(self, group: str) -> Participant:
        """Return a consumer group as a participant."""

    async def add(self, who: Holder, participants: Sequence[Participant], guard: Guard) -> None:
        """Add participants to the open transaction, or open one."""

    async def end(self, who: Holder, guard: Guard, *, is_commit: bool) -> None:
        """Commit or abort. Return when the markers are durable, or after two seconds."""

    async def verify(
        self, who: Holder, partitions: Sequence[tuple[str, int]]
    ) -> Mapping[int, Verified | Refusal]:
        """Check with the coordinator those of the partitions that need it [C68].

        Return its answer by vcid. This raises nothing, and ignores partitions that are not led here.
        """

    async def commit_offsets(
        self, who: Holder, group: str, offsets: Mapping[int, Committed], guard: Guard
    ) -> None:
        """Commit offsets by vcid in the open transaction, if the group is coordinated here."""

    async def rows(self) -> Mapping[str, TransactionalId]:
        """Return the rows of all transactional ids that this member coordinates."""

    async def find(self, ids: Sequence[str]) -> Mapping[str, TransactionalId | KafkaRefusal | None]:
        """Return for each id its row, None if it has none, or why this member cannot tell."""

    async def producers(
        self, partitions: Sequence[tuple[str, int]]
    ) -> Mapping[tuple[str, int], Sequence[ProducerState] | KafkaRefusal]:
        """Return for each partition its producers, or why this member cannot tell."""

    async def abort_in(
        self, topic: str, index: int, producer: tuple[int, int], check: Callable[[str], None]
    ) -> str:
        """Abort the whole transaction that a producer id and epoch have open in a partition.

        ``check`` gets the transactional id first, and may raise. Return that id.

        Raises:
            KafkaRefusal: INVALID_TXN_STATE if none is open, or if it has committed.
        """
