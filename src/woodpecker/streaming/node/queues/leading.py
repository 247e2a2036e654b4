"""What the queues need of their leader and their node."""

from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.node.read.tail_listeners import TailListeners
from woodpecker.streaming.node.serving import Serving


class Leading(Serving, Protocol):
    """The part of ``PchannelLeader`` that queues depend on."""

    listeners: TailListeners


@dataclass(slots=True)
class DelayedLoad:
    """Counts the delayed messages of all queues of a log, by their weight."""

    count: int = 0


@dataclass(slots=True)
class QueueLoad:
    """Counts the unfinished messages that all queues of a node have taken in."""

    unfinished: int = 0
