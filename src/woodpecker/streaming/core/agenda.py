"""Tells a leader's periodic jobs which channels need a visit, so that idle ones cost nothing.

None of this is part of a fold's state. A new leader's jobs therefore visit every channel once.
"""

from collections.abc import Iterable, Iterator
from heapq import heapify, heappop, heappush

SPARE_ENTRIES = 64


class Agenda:
    """The channels that one job must visit: those that have changed, and those whose time has come.

    A visit takes a channel off the agenda. The job adds it again if it still has work there.
    """

    def __init__(self, vcids: Iterable[int] = ()) -> None:
        self._next = set(vcids)
        self._unvisited: list[int] = []
        self._ticks: dict[int, int] = {}
        self._heap: list[tuple[int, int]] = []  # also has entries that ``_ticks`` has dropped

    def add(self, *vcids: int) -> None:
        """Have the next pass visit these channels."""
        self._next.update(vcids)

    def add_at(self, vcid: int, tick: int) -> None:
        """Have the first pass at or after ``tick`` visit a channel, unless an earlier one does."""
        self._ticks[vcid] = tick
        heappush(self._heap, (tick, vcid))

    def due(self, now_tick: float = -1) -> Iterator[int]:
        """Yield the channels of one pass in order. Some of them may no longer exist.

        If the caller stops early, the next pass has the rest and the one that was yielded last.
        """
        heap = self._heap
        while heap and heap[0][0] <= now_tick:
            tick, vcid = heappop(heap)
            if self._ticks.get(vcid) == tick:
                self._next.add(vcid)
        unvisited = self._unvisited = sorted(self._next.union(self._unvisited), reverse=True)
        self._next = set()
        while unvisited:
            self._ticks.pop(unvisited[-1], None)
            yield unvisited[-1]
            unvisited.pop()
        if len(heap) > 2 * len(self._ticks) + SPARE_ENTRIES:
            # A dictionary gives its memory back only when it is rebuilt.
            self._ticks = dict(self._ticks.items())
            self._heap = [(tick, vcid) for vcid, tick in self._ticks.items()]
            heapify(self._heap)


class Changes:
    """Adds the channels that a fold's records change to the agendas that follow it.

    Messages outside a native transaction are not reported, because that would slow every batch.
    ``Fold.written`` has their channels.

    Attributes:
        removal_end: the seq after the last record that this fold has seen remove messages.
    """

    def __init__(self) -> None:
        self.removal_end = 0
        self._agendas: list[Agenda] = []

    def follow(self, vcids: Iterable[int]) -> Agenda:
        """Return a new agenda that begins with ``vcids``, and gets all later changes."""
        self._agendas.append(agenda := Agenda(vcids))
        return agenda

    def leave(self, agenda: Agenda) -> None:
        """Stop adding to an agenda."""
        self._agendas.remove(agenda)

    def note_record(self, vcid: int, removal_end: int) -> None:
        """Report a record of a channel, or of the log if ``vcid`` is 0, and its end if it removes."""
        self.removal_end = max(self.removal_end, removal_end)
        if vcid:
            self.note(vcid)

    def note(self, *vcids: int) -> None:
        """Report that channels have changed."""
        for agenda in self._agendas:
            agenda.add(*vcids)
