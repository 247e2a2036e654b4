"""Notifies a leader's consumers of newly acknowledged batches in their channels."""

from collections.abc import Callable, Iterable
from typing import Protocol
from weakref import WeakValueDictionary

from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.streaming.core.batch_meta import Grant
from woodpecker.streaming.core.read.tail_buffer import Slot
from woodpecker.streaming.node.read.log_batch import Ephemeral, LogBatch


class TailListener(Protocol):
    """A consumer that is notified of each batch that is acknowledged in its channel."""

    vcid: int
    wants_ticks: bool

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Receive a slot that was just added to the tail buffer."""


class TailListeners:
    """The listeners of one pchannel, grouped by channel.

    A *listener* is shown each batch of its channel. A *watcher* is only called once for all that
    changed it in one turn. The cost of a batch depends only on those of its own channel.

    Attributes:
        by_vcid, watchers: those of each channel that has any. Do not change them.
        scheduler: gives turns to the consumers and to other readers.
    """

    def __init__(self, scheduler: Scheduler | None = None) -> None:
        self.scheduler = scheduler or Scheduler()
        self.by_vcid: dict[int, dict[int, TailListener]] = {}
        self.watchers: dict[int, dict[int, Callable[[], None]]] = {}
        self._joined = 0
        self._work: WeakValueDictionary[int, WorkBudget] = WeakValueDictionary()

    def work_of(self, vcid: int) -> WorkBudget:
        """Return the budget that a channel's consumers share, because one batch wakes them all."""
        return self._work.setdefault(vcid, WorkBudget(self.scheduler, Kind.FOLLOW))

    def watch(self, vcid: int, on_change: Callable[[], None]) -> Callable[[], None]:
        """Register a watcher, and return a function that unregisters it."""
        number = self._joined = self._joined + 1
        watchers = self.watchers.setdefault(vcid, {})
        watchers[number] = on_change

        def unwatch() -> None:
            if watchers.pop(number, None) and not watchers:
                del self.watchers[vcid]

        return unwatch

    def tell(self, vcids: Iterable[int]) -> None:
        """Call the watchers of these channels."""
        for vcid in self.watchers.keys() & vcids:
            for on_change in list(self.watchers.get(vcid, {}).values()):
                on_change()

    def listen_to(self, vcids: Iterable[int]) -> bool:
        """Return whether any of these channels has a listener."""
        return not self.by_vcid.keys().isdisjoint(vcids)

    def join(self, consumer: TailListener) -> int:
        """Register a listener and return the number to pass to ``leave``."""
        self._joined += 1
        self.by_vcid.setdefault(consumer.vcid, {})[self._joined] = consumer
        return self._joined

    def leave(self, consumer: TailListener, number: int) -> None:
        """Unregister a listener."""
        there = self.by_vcid.get(consumer.vcid, {})
        there.pop(number, None)
        if not there:
            self.by_vcid.pop(consumer.vcid, None)

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Notify the listeners of the slot's channel, or all listeners if the slot is a Grant."""
        for consumer in list(self.by_vcid.get(slot.vcid, {}).values()):
            consumer.show(slot)
        if slot.meta is not None and type(slot.meta.column.body) is Grant:
            for there in list(self.by_vcid.values()):
                for consumer in list(there.values()):
                    consumer.show(slot)

    @property
    def wants_ticks(self) -> bool:
        """Whether any listener has asked for tick signals."""
        return any(c.wants_ticks for there in self.by_vcid.values() for c in there.values())

    @property
    def count(self) -> int:
        """The number of listeners."""
        return sum(map(len, self.by_vcid.values()))
