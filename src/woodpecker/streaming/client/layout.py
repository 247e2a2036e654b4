"""Keeps a handle's list of partitions current while its channel grows.

The coordinator announces a growth with the map that every client follows, and answers questions
about partitions from memory. Nothing here polls or reads the store.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Any
from weakref import WeakKeyDictionary

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import both, in_waves
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.client.connection.calls import (
    ask_coordinator,
    ask_if_reachable,
    ask_owner,
)
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.locating import partitions_of
from woodpecker.streaming.client.read_points import read_point, read_points
from woodpecker.streaming.core.channels.growth import last_count
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.values import (
    NO_STOP,
    EndForm,
    PartitionId,
    Position,
    Start,
    StartForm,
    Stop,
)
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import (
    Channels,
    Locate,
    ReadPoint,
    Request,
    ScopeSubscription,
)

REFRESHES_AT_ONCE = 64
# After a reconnection, only so many idle handles are checked before their next call.
EAGER_HANDLES = 1_000
RETRY_MS = 1_000.0

_log = logging.getLogger("woodpecker.streaming")


def origin_of(info: ChannelInfo) -> PartitionId:
    """Return the origin for the positions of a partition."""
    return PartitionId(info.vcid, int(info.name.rpartition(":")[2]) if info.topic else 0)


class Layout:
    """The partitions that one handle covers. Only those of a whole channel ever change.

    Attributes:
        first_number: the number in its channel of the first partition that the handle covers.
        divided_by: the numbers of partitions at which ``Channel.partition_of`` has been asked.
        followers: the running readers and producers, each with its unbound method to call after a
            growth. They drop out when they are garbage collected.
    """

    def __init__(
        self, env: Environment, partitions: Sequence[ChannelInfo], *, is_whole: bool
    ) -> None:
        self.partitions = tuple(partitions)
        self.first = partitions[0]
        self.first_number = origin_of(self.first).number
        self.is_whole = is_whole
        self.divided_by: set[int] = set()
        self.followers: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()
        self._env = env
        self._doubts = self._resolved = 0
        self._announces_growth = False

    @property
    def is_stale(self) -> bool:
        """Whether a growth was announced, or may have been missed, since the last look."""
        return self._resolved < self._doubts

    @property
    def sees_growth_coming(self) -> bool:
        """Whether a reader meets a cut before any message that follows further partitions [C881]."""
        return self._announces_growth and not self.is_stale

    def doubt(self) -> None:
        """Note that the channel may have grown."""
        self._doubts += 1

    def extend(self, partitions: Sequence[ChannelInfo]) -> None:
        """Take over a newer list of the channel's partitions."""
        if len(partitions) > len(self.partitions):
            self.partitions = tuple(partitions)
            for follower, on_growth in list(self.followers.items()):
                on_growth(follower)

    async def current(self) -> Sequence[ChannelInfo]:
        """Return the partitions that exist now.

        No channel grows without a coordinator, so this waits for one only if the layout is stale.

        Raises: Unavailable, NotFound, Closed.
        """
        await self._refresh(waits=self.is_stale)
        return self.partitions

    async def confirmed(self) -> Sequence[ChannelInfo]:
        """Return the partitions that exist now, and wait for a coordinator to say so [C881].

        A coordinator that this client cannot reach may still add partitions. Raises: as ``current``.
        """
        await self._refresh(waits=True)
        return self.partitions

    async def catch_up(self) -> Sequence[ChannelInfo]:
        """Return the partitions for a follower to start with. It learns of any others later."""
        if self.is_stale:
            await self._refresh(waits=False)
        return self.partitions

    @property
    def runtime(self) -> Runtime:
        """The client's runtime."""
        return self._env.runtime

    @property
    def timeout_s(self) -> float:
        """How long the client retries a call."""
        return self._env.timeout_ms / 1000

    async def read_point(self, info: ChannelInfo) -> ReadPoint:
        """Ask the leader of a partition how far it has acknowledged. Raises: as ``current``."""
        return await read_point(self._env, info)

    async def ask_leader[Reply](
        self, info: ChannelInfo, request: Request[Reply], what: str
    ) -> Reply:
        """Send a request that changes nothing to a partition's leader. Raises: as ``current``."""
        return await ask_owner(self._env, info.pchannel, request, f"{what} of {info.name!r}")

    async def read_points(self, *, confirms: bool = False) -> list[ReadPoint]:
        """Return a read point of each partition that exists now. Raises: as ``current``.

        The coordinator is asked for added partitions only if the points cannot rule them out. A
        partition is added only after all others have been cut [C960].

        Args:
            confirms: wait for a coordinator then, as ``confirmed`` does.
        """
        asking = read_points(self._env, self.partitions)
        if self.sees_growth_coming or not self.is_whole:
            points = await asking
        else:
            points, _ = await both(asking, self.confirmed() if confirms else self.current())
        if any(last_count(point.cuts) > len(self.partitions) for point in points):
            await self.confirmed()
        while len(points) < len(self.partitions):
            points += await read_points(self._env, self.partitions[len(points) :])
        return points

    async def index_of(self, position: Position) -> int:
        """Return which of the partitions has the number that a position names.

        Raises: InvalidRequest: there is none, or there are several and the position names none.
        """
        await self.catch_up()
        if position.partition is not None and position.partition >= len(self.partitions):
            await self.current()
        return self.known_index_of(position)

    def known_index_of(self, position: Position) -> int:
        """Do the same as ``index_of`` without looking for added partitions."""
        if (origin := position.origin) is None:
            self.require_one("a position")
            return 0
        if not 0 <= (index := origin.number - self.first_number) < len(self.partitions):
            raise InvalidRequest(origin.differs_from(self.first.name))
        return index

    async def is_still_mirror(self) -> bool:
        """Return whether the channel was opened as a mirror, and is not known to be promoted."""
        if source_of(self.first.attributes) is None:
            return False
        found = await self._locate(waits=False)
        return found is None or any(source_of(info.attributes) for info in found.channels)

    async def may_have_several(self) -> bool:
        """Return False only if the channel is known to have a single partition."""
        first = self.first
        if first.topic or first.partitions > 1 or len(self.partitions) > 1:
            return True
        if self.is_whole:
            return self.is_stale
        # A handle to partition 0 is not told when its channel grows.
        found = await self._locate(waits=False)
        return found is None or any(channel.partitions > 1 for channel in found.channels)

    async def settle(self, subscription: str, *, waits: bool) -> Sequence[ChannelInfo]:
        """Return the partitions that will not inherit what was just done in partition 0 [C152].

        The subscription then no longer counts as one of partition 0 alone.

        Args:
            waits: whether to wait for a coordinator. A creation need not, because the next
                coordinator completes it.
        """
        found = await self._scope(subscription, is_single=False, waits=waits)
        if found is not None and self.is_whole:
            await self._grow_to(found)
        return self.partitions

    async def added_beyond(self, count: int, subscription: str) -> Sequence[ChannelInfo]:
        """Return the further partitions in which to open a subscription that ``count`` have.

        Repeat this until there are none: a growth may pass over a subscription with gaps [C152].
        """
        return (await self.settle(subscription, waits=False))[count:] if self.is_whole else ()

    @property
    def is_first_alone(self) -> bool:
        """Whether the handle is for partition 0, and not for its whole channel."""
        return not (self.is_whole or self.first.topic)

    async def confine(self, subscription: str) -> None:
        """Keep a subscription that is about to be created in partition 0 from spreading [C150]."""
        await self._scope(subscription, is_single=True, waits=False)

    def check_positions(self, start: Start, stop: Stop = NO_STOP) -> None:
        """Raise InvalidRequest for a position, unless there is only one partition."""
        if start.form in (StartForm.SEQ, StartForm.POSITION):
            self.require_one(f"the position {start.value}")
        if stop.form is EndForm.POSITION:
            self.require_one(f"the position {stop.value}")

    def require_one(self, what: str) -> None:
        """Raise InvalidRequest if there are several partitions, because ``what`` needs one."""
        name, count = self.first.name, len(self.partitions)
        if count > 1:
            raise InvalidRequest(
                f"channel {name!r} has {count} partitions, and {what} applies to a single "
                f"partition: open {name + ':0'!r} to {f'{name}:{count - 1}'!r}"
            )

    async def _scope(self, name: str, *, is_single: bool, waits: bool) -> ChannelInfo | None:
        first = self.first
        if first.topic:
            return None
        request = ScopeSubscription(
            name=first.name, vcid=first.vcid, subscription=name, is_single=is_single
        )
        what = f"subscription {name!r}"
        ask = ask_coordinator if waits else ask_if_reachable
        return await ask(self._env, request, what)

    async def _refresh(self, *, waits: bool) -> None:
        if not self.is_whole:
            return
        doubts = self._doubts
        found = await self._locate(waits=waits)
        if found is not None:
            # If the channel was deleted, its leaders say so.
            for first in found.channels:
                await self._grow_to(first)
            self._announces_growth = found.announces_growth
            self._resolved = max(self._resolved, doubts)

    async def _locate(self, *, waits: bool) -> Channels | None:
        request = Locate(names=[self.first.name], cached=True)
        what = f"look for new partitions of channel {self.first.name!r}"
        return await (ask_coordinator if waits else ask_if_reachable)(self._env, request, what)

    async def _grow_to(self, first: ChannelInfo) -> None:
        if first.vcid == self.first.vcid and first.partitions > len(self.partitions):
            self.extend(await partitions_of(self._env, first, cached=True))


class Layouts:
    """Refreshes the layouts of one client's handles when the coordinator announces a growth.

    Attributes:
        announcements: counts the announcements, and the reconnections that may have hidden one.
    """

    def __init__(self, env: Environment) -> None:
        self.announcements = 0
        self._env = env
        self._all: WeakKeyDictionary[Layout, None] = WeakKeyDictionary()
        self._due: WeakKeyDictionary[Layout, None] = WeakKeyDictionary()
        self._scope = Scope(env.runtime)
        self._is_refreshing = False
        env.routing.on_growth = self._announced

    def whole(self, partitions: Sequence[ChannelInfo], announcements: int) -> Layout:
        """Return the layout of a channel that was looked up after so many announcements."""
        layout = Layout(self._env, partitions, is_whole=True)
        self._all[layout] = None
        if announcements != self.announcements:
            layout.doubt()
            self._refresh_soon(layout)
        return layout

    def extend(self, partitions: Sequence[ChannelInfo]) -> None:
        """Update all handles of a channel that this client has just changed."""
        for layout in list(self._all):
            if layout.first.vcid == partitions[0].vcid:
                layout.extend(partitions)

    async def close(self) -> None:
        """Stop refreshing."""
        await self._scope.close()

    def _announced(self, vcids: Sequence[int] | None) -> None:
        self.announcements += 1
        affected = [other for other in self._all if vcids is None or other.first.vcid in vcids]
        for number, layout in enumerate(affected):
            layout.doubt()
            if layout.followers or number < EAGER_HANDLES:
                self._refresh_soon(layout)

    def _refresh_soon(self, layout: Layout) -> None:
        self._due[layout] = None
        if not self._is_refreshing:
            self._is_refreshing = True
            self._scope.background(self._refresh_due(), "look for new partitions")

    async def _refresh_due(self) -> None:
        try:
            while due := [layout for layout in self._due if layout.is_stale]:
                await in_waves(self._refresh, due, REFRESHES_AT_ONCE)
            self._due.clear()
        finally:
            self._is_refreshing = False

    async def _refresh(self, layout: Layout) -> None:
        try:
            await layout.current()
        except WoodpeckerError as error:
            _log.debug("%s; trying again", error)
            await self._env.runtime.sleep_ms(RETRY_MS)
