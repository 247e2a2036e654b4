"""What the queues need of their leader and their node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.node.read.tail_listeners import TailListeners
from woodpecker.streaming.node.serving import Serving
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex


class Leading(Serving, Protocol):
    """The part of ``PchannelLeader`` that queues depend on."""

    index: OffsetIndex
    listeners: TailListeners

    @property
    def refusal(self) -> Refusal | None:
        """The reason why the leader admits nothing, or None while it is serving."""

    async def has_level(self, level: int) -> bool:
        """Return whether this log may hold records of a feature level."""

    async def settled(self) -> None:
        """Wait until everything sequenced so far is acknowledged. Raises: Refused."""


@dataclass(slots=True)
class QueueLoad:
    """Counts the unfinished messages that all queues of a node have taken in [C86]."""

    unfinished: int = 0
