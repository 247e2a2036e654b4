"""What the coordinator tells operators about an uneven load."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class HotPartition:
    """A partition that is busier than a whole process should be.

    Attributes:
        channel: the channel that it belongs to, or "" if the caller may not see that.
        bytes_s: what it receives and serves, together with any others in its slot.
    """

    channel: str
    partition: int
    node: str
    bytes_s: int

    def __str__(self) -> str:
        what = f"Partition {self.partition} of {self.channel}" if self.channel else "One partition"
        return (
            f"{what} receives and serves {self.bytes_s / 1e6:,.1f} MB/s on {self.node}. "
            "Rebalancing cannot divide a partition, so spread its messages over more keys or "
            "partitions if that process is too busy."
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PastRebalance:
    """What a finished plan has done, and why.

    Attributes:
        at_ms: when it ended, in Unix time.
        changes: one phrase for each move and split that succeeded.
    """

    at_ms: int
    reason: str
    changes: Sequence[str]
