"""The interfaces through which share groups use the streaming service. See also ``ports.py``.

A share group reads each partition through the queue that has the group's name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from woodpecker.kafka.wire.share_fetch_api import AcquiredRecords
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.core.queue_records import Disposition
from woodpecker.streaming.core.share_groups import ShareGroup, ShareRecord
from woodpecker.streaming.core.spans import Range
from woodpecker.streaming.share_requests import ShareGroupSettings

if TYPE_CHECKING:
    from woodpecker.kafka.ports import Refused


class ShareLog(Protocol):
    """Stores the share groups that belong to one log. It is a part of ``ports.GroupLog``."""

    @property
    def share_groups(self) -> Mapping[str, ShareGroup]:
        """The share groups as written so far."""

    async def allow_shares(self) -> None:
        """Return when the log accepts their records. Raises: Refused."""

    async def record_shares(self, records: Sequence[ShareRecord]) -> None:
        """Store changes after ``allow_shares``. They are applied before anything is awaited."""

    def check_ownership(self) -> None:
        """Make a leader that was replaced find that out soon."""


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
    """Holds the locks of one share session in one partition, during one term of its leader.

    Attributes:
        ended: Why it can no longer be used, or None.
    """

    topic: str
    ended: Refused | None

    @property
    def lock_ms(self) -> int:
        """How long a message stays locked."""

    @property
    def held(self) -> int:
        """The number of messages that the client has locked."""

    def offer(self, count: int, size_bytes: int, on_change: Callable[[int, int], None]) -> None:
        """Lock up to so many messages, now or when they come.

        ``on_change`` gets the number and size of new messages, or zeros if the partition has ended.
        """

    def withdraw(self) -> None:
        """Lock no more messages."""

    def take(self, *, whole_batches: bool) -> Taken | None:
        """Return the messages that were locked since the last call, if there are any.

        With ``whole_batches``, the rest of the last record batch is locked too.
        """

    def settle(
        self, dispositions: Mapping[Disposition, Sequence[Range]]
    ) -> asyncio.Future[Refused | None]:
        """Apply all acknowledgements or none. The future has None once they are durable.

        Raises:
            Refused: INVALID_RECORD_STATE if the client lacks a lock, or the reason in ``ended``.
        """

    def close(self) -> None:
        """Return all messages that the client holds."""


class Queues(Protocol):
    """Manages the settings and queues of share groups, whichever members lead their logs.

    Every method can raise Refused. ``vcid`` is that of the topic's partition 0, so that a topic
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
