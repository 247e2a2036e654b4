"""Keeps each producer, consumer and worker in the lane of the log that holds its partition."""

from collections.abc import Callable
from itertools import count
from typing import Protocol, Self

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.splits.slots import Holders


class Lane(Protocol):
    """One stream to the leader of a log. Its users are producer sessions, consumers or workers."""

    def hand_over(self, number: int, to: Self) -> None:
        """Give a user to another lane, where it resumes as after a broken stream."""

    async def close(self) -> None:
        """End all users and the stream."""


@dataclass(slots=True)
class _Assignment:
    vcid: int
    holder: str


class LaneGroup[L: Lane]:
    """One client's lanes of one kind.

    Handles keep the lane that they began with, so any lane passes a call on to the ``carrier`` of
    its user. Users are numbered across the group, and keep their numbers when they are handed over.
    """

    def __init__(
        self, env: Environment, make: Callable[[Environment, str, LaneGroup[L]], L]
    ) -> None:
        self._env = env
        self._make = make
        self._lanes: dict[str, L] = {}
        self._assignments: dict[int, _Assignment] = {}
        self._numbers = count(1)
        self._applied: Holders | None = None  # the splits that all placements agree with
        self._watching = env.routing.watch(self._follow_splits)

    def of(self, pchannel: str) -> L:
        """Return the lane of a log. It has a stream only while it has users."""
        if pchannel not in self._lanes:
            self._lanes[pchannel] = self._make(self._env, pchannel, self)
        return self._lanes[pchannel]

    def holding(self, pchannel: str, vcid: int) -> L:
        """Return the lane of the log that holds a partition of ``pchannel`` now."""
        return self.of(self._env.routing.holder(pchannel, vcid))

    def place(self, pchannel: str, vcid: int) -> tuple[int, L]:
        """Return the number and the lane for a new user of a partition."""
        number, holder = next(self._numbers), self._env.routing.holder(pchannel, vcid)
        self._assignments[number] = _Assignment(vcid, holder)
        return number, self.of(holder)

    def carrier(self, number: int) -> L | None:
        """Return the lane that a user is in, or None if the user has left."""
        assignment = self._assignments.get(number)
        return None if assignment is None else self._lanes[assignment.holder]

    def forget(self, number: int) -> None:
        """Note that a user has left."""
        del self._assignments[number]

    async def close(self) -> None:
        """End all lanes."""
        self._env.routing.unwatch(self._watching)
        for lane in list(self._lanes.values()):
            await lane.close()

    def _follow_splits(self) -> None:
        routing = self._env.routing
        if routing.map.holders is self._applied:
            return
        self._applied = routing.map.holders
        for number, assignment in self._assignments.items():
            holder = routing.holder(assignment.holder, assignment.vcid)
            if holder == assignment.holder:
                continue
            # A map lacks an earlier split after a restore, or while a new coordinator is loading.
            # Only in the first case can it show the parent as serving [C208].
            is_undone = routing.map.holders.of(assignment.holder, assignment.vcid) != holder
            if is_undone and routing.owner(holder) is None:
                self._applied = None
                continue
            lane, assignment.holder = self._lanes[assignment.holder], holder
            lane.hand_over(number, self.of(holder))
