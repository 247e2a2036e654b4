"""The interfaces through which share groups use the service's work queues.

A share group reads each partition through the queue that has the group's name. What ``ports.py``
says of refusals, terms and threads holds here too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.ports import KafkaRefusal
from woodpecker.kafka.wire.share_fetch_api import AcquiredRecords
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.queues.spans import Range
from woodpecker.streaming.requests.groups import ShareGroupSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueProgress:
    """Has a queue's first unfinished offset, and counts its unfinished offsets and its workers."""

    start: int
    lag: int
    workers: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Taken:
    """Has record batches, and those of their offsets that are locked for the client, in order."""

    records: Sequence[Part]
    acquired: Sequence[AcquiredRecords]


class SharedPartition(Protocol):
    """Holds the locks of one share session in one partition, during one term of its leader."""

    topic: str
    ended: KafkaRefusal | None  # why it can no longer be used

    @property
    def lock_ms(self) -> int:
        """How long a message stays locked."""

    @property
    def held(self) -> int:
        """The number of messages that the client has locked."""

    @property
    def is_reserved(self) -> bool:
        """Whether it has locked a suspect, beside which the client must get no other message."""

    def offer(
        self, count: int, size_bytes: int, on_change: Callable[[int, int], None], *, is_first: bool
    ) -> None:
        """Lock up to so many messages, now or when they come.

        ``on_change`` gets their number and the room that they use up, or zeros if the partition has
        ended. With ``is_first``, the response is empty, and its first batch may exceed the size.
        """

    def withdraw(self) -> None:
        """Lock no more messages."""

    def put_back(self) -> None:
        """Release the messages that ``take`` would return, without counting their delivery."""

    def take(self, *, whole_batches: bool, is_only: bool) -> Taken | None:
        """Return the messages that were locked since the last call, if there are any.

        With ``whole_batches``, the rest of the last record batch is locked too. ``is_only`` says
        that the session holds nothing in other partitions.
        """

    def settle(
        self, dispositions: Mapping[Disposition, Sequence[Range]]
    ) -> Awaitable[KafkaRefusal | None]:
        """Apply all acknowledgements or none. The future has None once they are durable.

        Raises:
            KafkaRefusal: INVALID_RECORD_STATE if the client lacks a lock, or the reason in ``ended``.
        """

    def close(self, *, is_clean: bool) -> None:
        """Return all messages that the client holds. ``is_clean``: the client is still alive."""


class Queues(Protocol):
    """Manages the settings and queues of share groups, whichever members lead their logs.

    Every method can raise KafkaRefusal. ``vcid`` is that of the topic's partition 0, so that a topic
    that was recreated meanwhile is reported as UNKNOWN_TOPIC_OR_PARTITION.
    """

    async def configure(self, group: str, changes: Mapping[str, str | None]) -> ShareGroupSettings:
        """Change the group's settings, if there are changes, and return them all."""

    async def open(
        self,
        group: str,
        topic: str,
        vcid: int,
        starts: Mapping[int, int],
        settings: Mapping[str, str],
    ) -> None:
        """Create the queues that are missing, and apply ``settings`` to all of them.

        Args:
            starts: Where a new queue begins in each partition: EARLIEST, LATEST or at a time.
        """

    async def progress(self, group: str, topic: str, vcid: int) -> Mapping[int, QueueProgress]:
        """Describe the group's queues in a topic, by the index of their partition."""

    async def reset(self, group: str, topic: str, vcid: int, offsets: Mapping[int, int]) -> None:
        """Let queues begin again at an offset, and create those that are missing."""

    async def delete(self, group: str, topic: str, vcid: int) -> None:
        """Delete the group's queues in a topic."""

    async def attach(self, group: str, topic: str, index: int, vcid: int) -> SharedPartition:
        """Become a worker of the group's queue in a partition that this member leads.

        Here ``vcid`` is that of the partition itself.
        """
