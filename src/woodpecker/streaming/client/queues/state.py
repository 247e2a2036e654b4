"""The settings and counts of a shared subscription, as users see them."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests import QueueReport


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueState:
    """The state of a shared subscription, in one partition or in all of them together.

    Attributes:
        waiting: The number of messages that wait for a worker. It can be too high, because it
            includes every offset that the queue has not read yet, even one that holds a transaction
            marker or a filtered, aborted or compacted message.
        running: The number of messages that workers hold, including prefetched ones.
        delayed: The number of messages that wait for their time, after a ``nack`` or because they
            were sent with ``deliver_after_s``. The latter count as waiting until the queue has read
            them, which it does when a worker asks for messages.
        suspects: The number of waiting and running messages with which a worker has died.
        dead: The number of messages that were ever sent to the dead-letter channel or dropped.
        rejected: The number of dead letters that have yet to be written to the dead-letter channel.
        trouble: The reason why dead letters cannot be sent to their channel, or an empty string.
        workers: The number of connected workers. With several partitions, the workers are counted
            in each partition, and this is the highest count.
        is_at_limit: Whether so many messages are unfinished that no new ones are delivered.
        busiest_key: If an ordered queue is at that limit, the key with the most unfinished messages,
            as text. Otherwise None.
        ack_wait_s, max_deliveries, dead_letters, ordered: The settings that ``Channel.subscribe``
            describes.
        holds_retention: Whether unfinished messages are kept beyond the channel's retention. This
            is false for a queue that a Kafka share group created.
    """

    waiting: int
    running: int
    delayed: int
    dead: int
    rejected: int
    trouble: str
    workers: int
    is_at_limit: bool
    ack_wait_s: float
    max_deliveries: int
    dead_letters: str | None
    ordered: Literal["key"] | None
    holds_retention: bool
    busiest_key: str | None = None
    suspects: int = 0


def state_of(report: QueueReport) -> QueueState:
    """Return the state of one partition."""
    return QueueState(
        waiting=report.waiting,
        running=report.running,
        delayed=report.delayed,
        suspects=report.suspects,
        dead=report.dead,
        rejected=report.rejected,
        trouble=report.trouble,
        workers=report.workers,
        is_at_limit=report.is_at_limit,
        ack_wait_s=report.ack_wait_ms / 1000,
        max_deliveries=report.max_deliveries,
        dead_letters=report.dead_letters or None,
        ordered="key" if report.is_ordered else None,
        holds_retention=report.holds,
        busiest_key=report.busiest_key.decode(errors="backslashreplace") or None,
    )


def total_of(parts: Sequence[QueueState]) -> QueueState:
    """Combine the states of several partitions. The settings are those of the first."""
    return replace(
        parts[0],
        waiting=sum(part.waiting for part in parts),
        running=sum(part.running for part in parts),
        delayed=sum(part.delayed for part in parts),
        suspects=sum(part.suspects for part in parts),
        dead=sum(part.dead for part in parts),
        rejected=sum(part.rejected for part in parts),
        trouble=next((part.trouble for part in parts if part.trouble), ""),
        workers=max(part.workers for part in parts),
        is_at_limit=any(part.is_at_limit for part in parts),
        busiest_key=next((part.busiest_key for part in parts if part.busiest_key), None),
    )
