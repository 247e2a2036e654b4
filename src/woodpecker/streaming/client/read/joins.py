"""Bounds what the partitions of one reader hold of batches that are larger than their credit.

A batch is handed out whole, so its first parts are kept while their credit is given back. [C1220]
All partitions share some spare room for that. Beyond it, a partition needs one of a few *turns*,
and keeps it until the program has finished with the batch.

A reader asks for a turn only if it can hand out that batch without any other partition. Otherwise
the partitions that wait at a barrier or a cut could keep the others from getting there.
"""

from collections import OrderedDict
from typing import Protocol

SPARE_BYTES = 16 << 20
TURNS = 2  # one batch arrives while the program handles another


class Joiner(Protocol):
    """The consumer of one partition."""

    def on_change(self) -> None:
        """Tell its reader to poll again."""


class Joins:
    """The spare room and the turns of one reader."""

    def __init__(self) -> None:
        self._lent: dict[Joiner, int] = {}
        self._lent_bytes = 0
        self._turns: set[Joiner] = set()
        self._waiting: OrderedDict[Joiner, int] = OrderedDict()  # with the size of the next part

    def lend(self, joiner: Joiner, size_bytes: int) -> bool:
        """Count one more part of a batch, or return False if there is no room for it."""
        if joiner not in self._turns and self._lent_bytes + size_bytes > SPARE_BYTES:
            return False
        self._waiting.pop(joiner, None)
        self._lent[joiner] = self._lent.get(joiner, 0) + size_bytes
        self._lent_bytes += size_bytes
        return True

    def lent_to(self, joiner: Joiner) -> int:
        """Return what a partition holds beyond its credit."""
        return self._lent.get(joiner, 0)

    def ask(self, joiner: Joiner, size_bytes: int) -> bool:
        """Give a turn, or else return False and call ``on_change`` once it may go on."""
        if len(self._turns) < TURNS:
            self._turns.add(joiner)
        elif joiner not in self._turns:
            self._waiting[joiner] = size_bytes
        return joiner in self._turns

    def insist(self, joiner: Joiner) -> None:
        """Give a turn to the partition for which all others wait, even if they have the turns."""
        self._turns.add(joiner)
        joiner.on_change()

    def stop_waiting(self, joiner: Joiner) -> None:
        """Note that a partition needs no turn any more."""
        self._waiting.pop(joiner, None)

    def step_aside(self, joiner: Joiner) -> None:
        """Pass on the turn of a partition that is not read for now. Its parts still count."""
        self._waiting.pop(joiner, None)
        self._turns.discard(joiner)
        while self._waiting and len(self._turns) < TURNS:
            self.insist(self._waiting.popitem(last=False)[0])

    def release(self, joiner: Joiner) -> None:
        """Note that a partition's batch is done with or dropped."""
        self._lent_bytes -= self._lent.pop(joiner, 0)
        self.step_aside(joiner)
        room_bytes = SPARE_BYTES - self._lent_bytes
        while (
            self._waiting and (room_bytes := room_bytes - next(iter(self._waiting.values()))) >= 0
        ):
            self._waiting.popitem(last=False)[0].on_change()
