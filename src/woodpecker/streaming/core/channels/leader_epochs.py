"""Turns the terms of a partition's log into the leader epochs that Kafka's clients see.

A consumer keeps the epoch of its last batch with its position. If it outlives its topic, that epoch
is the only sign that the position says nothing about the next topic of the same name.

- [C643] A recreated partition has a first epoch, which is above all epochs of its predecessors. A
  group member cannot commit a position with a lower one, unless its offset is 0.
- [C771] The server never names an epoch below the first one. A consumer that asks where such an
  epoch ended is told that it ended at offset 0.
- [C773] A channel that is restored under a name that was in use gets a first epoch too. Lower epochs
  end where its restored messages end. A commit with one is acknowledged and not stored, as if it had
  come before the deletion. A refusal would block a consumer whose position is still right.
"""

from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass


class HasEpochs(Protocol):
    """The record of a partition, or a copy of it."""

    @property
    def epoch(self) -> int:
        """What is added to a term."""

    @property
    def first_epoch(self) -> int:
        """The lowest epoch that belongs to this partition."""


@dataclass(frozen=True, slots=True)
class LeaderEpochs:
    """The leader epochs of one partition.

    Attributes:
        base: is added to a term, so that the epochs under one name never fall.
        first: lower epochs belong to deleted partitions of this name. It is 0 if there were none.
    """

    base: int = 0
    first: int = 0

    def of(self, term: int) -> int:
        """Return the epoch of a leader with this term, and of the batches that it wrote [C771].

        A restore or a repair sets ``base`` to 0, which would put older batches below ``first``.
        """
        return max(self.base + term, self.first)


def epochs_of(partition: HasEpochs) -> LeaderEpochs:
    """Return the epochs that a partition's record describes."""
    return LeaderEpochs(partition.epoch, partition.first_epoch)


def epochs_after(last: int, term: int) -> LeaderEpochs:
    """Return the epochs of a partition that is created at ``term``, after one that reached ``last``."""
    return LeaderEpochs(base=max(0, last + 1 - term), first=last + 1)


def is_of_deleted(epoch: int, first: int) -> bool:
    """Return whether an epoch is that of a deleted partition. Clients without one send -1 or 0."""
    return 0 < epoch < first


def may_commit(offset: int, epoch: int, first: int) -> bool:
    """Return whether a group member may commit a position [C643]. Offset 0 can skip nothing."""
    return offset == 0 or not is_of_deleted(epoch, first)


def committed_epoch(epoch: int, first: int) -> int:
    """Return the epoch to name with a committed offset, which a tool may have set freely [C771]."""
    return first if is_of_deleted(epoch, first) else epoch


def end_of_deleted(epoch: int, first: int, restored_end: int) -> tuple[int, int] | None:
    """Return the epoch and offset at which a deleted partition has ended, or None [C771].

    Args:
        restored_end: the end of the messages that a restore has brought back from it, or 0 [C773].
    """
    return (first, restored_end) if is_of_deleted(epoch, first) else None
