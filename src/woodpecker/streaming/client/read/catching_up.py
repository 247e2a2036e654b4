"""Lets a task wait until a reader, which another task iterates, has reached a read point.

[C260] A reader has reached a position once the program has finished with every delivery below it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from copy import copy

from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.read.bounds import as_position
from woodpecker.streaming.core.values import Boundary, Position

TIMEOUT_MAX_S = 7 * 86_400


async def catch_up(
    layout: Layout,
    point: Position | str | None,
    timeout_s: float | None,
    reach: Callable[[Mapping[int, Boundary]], Awaitable[None]],
) -> None:
    """Call ``reach`` with the given point, or else with all read points, by the partitions' indexes.

    Raises: InvalidRequest; Unavailable: the time is up; the errors of ``reach``.
    """
    if timeout_s is None:
        timeout_s = layout.timeout_s
    elif type(timeout_s) not in (int, float) or not 0 < timeout_s <= TIMEOUT_MAX_S:
        raise InvalidRequest(
            f"timeout_s={timeout_s!r}: give more than 0 and at most {TIMEOUT_MAX_S:,} seconds"
        )
    if isinstance(point, str):
        point = as_position(point)
    if point is not None and not isinstance(point, Position):
        raise InvalidRequest(f"point={point!r}: give a read point, or position.after()")
    waits_for = "no leader has given a read point"
    try:
        async with asyncio.timeout(timeout_s):
            if point is None:
                ends = await layout.read_points()
                points = {at: end.position.before() for at, end in enumerate(ends)}
            else:
                points = {await layout.index_of(point): point.before()}
            waits_for = "check that another task or thread is reading, or raise timeout_s"
            await reach(points)
    except TimeoutError:
        raise Unavailable(
            f"the reader of channel {layout.first.name!r} has not caught up within {timeout_s:g} s: "
            f"{waits_for}"
        ) from None


def may_be_cut_off(position: Boundary, point: Boundary) -> bool:
    """Whether a restore may lie between a reader's position and a point that it has passed [C880].

    The restored log uses seqs again under a higher term. Only the leader can tell that from a
    failover [C1143].
    """
    if position == Boundary(0):
        return False
    # A position that an older release stored for a broadcast has no term.
    # But ticks never decrease within one history.
    return point.term > position.term if point.term else point.tick > position.tick


class Reached:
    """How far a reader has come in each partition, and the tasks that wait for it."""

    def __init__(self) -> None:
        self._waiting = 0
        self._is_finished = False
        self._reached: dict[int, Boundary] = {}
        self._error: WoodpeckerError | None = None
        self._changed = asyncio.Event()

    @property
    def is_awaited(self) -> bool:
        """Whether a task is waiting."""
        return self._waiting > 0

    def reach(self, partition: int, position: Boundary) -> bool:
        """Note that all below ``position`` is finished. Return whether a task may wait for more."""
        before, self._reached[partition] = self._reached.get(partition), position
        if not self._waiting or before == position:
            return False
        self._changed.set()
        return True

    def position(self, partition: int) -> Boundary:
        """Return how far a partition has come that a wait has covered."""
        return self._reached[partition]

    def finish(self) -> None:
        """Let all waits succeed, because the program has handled all of a finished channel."""
        self._is_finished = True
        self._changed.set()

    def end(self, error: WoodpeckerError) -> None:
        """Fail all present and later waits, because the reader has ended."""
        # The traceback of the original refers to the reader, which must be free to be dropped.
        self._error = self._error or copy(error)
        self._changed.set()

    async def wait(self, points: Mapping[int, Boundary], hurry: Callable[[int], None]) -> None:
        """Wait until each partition has reached its point.

        Args:
            hurry: asks the leader of a partition to report its progress now.
        """
        self._waiting += 1
        try:
            behind = [target for target in points.items() if not self._has_reached(*target)]
            for partition, _ in behind:
                hurry(partition)
            for partition, point in behind:
                while not self._has_reached(partition, point):
                    self._changed.clear()
                    await self._changed.wait()
        finally:
            self._waiting -= 1

    def _has_reached(self, partition: int, point: Boundary) -> bool:
        if self._error is not None:
            raise copy(self._error)
        return partition in self._reached and (
            self._is_finished or self._reached[partition] >= point
        )
