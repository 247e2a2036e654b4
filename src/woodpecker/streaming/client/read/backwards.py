"""Reads a channel from its end backwards.

A partition can only be read forwards, so this reads ever larger ranges, each of which ends where
the previous one began. The leader finds their beginnings by its offsets.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import ceil

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, OutOfRange
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.messages import Message, as_where, tell_partition
from woodpecker.streaming.client.read.bounds import start_at, stop_at
from woodpecker.streaming.client.read.consumer import Asked
from woodpecker.streaming.client.read.deliveries import (
    EARLIEST,
    BatchConsumption,
    ChannelDeliveries,
)
from woodpecker.streaming.core.values import ANYTHING, Position, Start, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests.newest import LocateLast

MOST_LAST = 10_000
# The sizes of ranges, in messages. A reader that gives up loses the range that it is in.
FIRST_FILTERED, GROWTH, LARGEST = 64, 4, 1 << 16
PARTITIONS_AT_ONCE = 16


class Backwards:
    """Reads one partition, a range at a time. For one task.

    Args:
        count: about how many messages the first range has, before ``where`` is applied.
        before: where to begin instead of at the end.

    Attributes:
        end: where the first range ends, once that is known.
        position: everything from here to ``end`` has been read.
        older_tick: no message that is still unread has a higher tick.
        is_done: whether the partition's first message has been reached.
    """

    def __init__(
        self,
        env: Environment,
        lanes: Lanes,
        info: ChannelInfo,
        count: int,
        where: Where = ANYTHING,
        before: Position | None = None,
    ) -> None:
        self.end: Position | None = None
        self.position = before
        self.older_tick = 0
        self.is_done = False
        self._env, self._lanes, self._where = env, lanes, where
        self._layout = Layout(env, (info,), is_whole=False)
        self._count = count if where == ANYTHING else max(count, FIRST_FILTERED)
        self._offset: int | None = None

    async def read[Kept](self, keep: Callable[[BatchConsumption], Awaitable[Kept]]) -> Kept:
        """Return what ``keep`` makes of the next older range. After a trim it is called again.

        Raises: as ``Channel.consume``. The position then stays, as after a cancellation.
        """
        info = self._layout.first
        request = LocateLast(
            pchannel=info.pchannel,
            vcid=info.vcid,
            count=self._count,
            before=self.position,
            before_offset=self._offset,
        )
        found = await self._layout.ask_leader(info, request, "find the newest messages")
        self.end = self.end or found.end
        if found.start is not None:
            with suppress(OutOfRange):
                kept = await self._consume(start_at(found.start), found.end, keep)
                self.position, self._offset = found.start, found.start_offset
                self.older_tick = found.older_tick
                # A mirror's gap may have any number of offsets.
                if self._count < LARGEST or found.start == found.end:
                    self._count *= GROWTH
                return kept
        kept = await self._consume(EARLIEST, found.end, keep)
        self.is_done = True
        return kept

    async def _consume[Kept](
        self, start: Start, end: Position, keep: Callable[[BatchConsumption], Awaitable[Kept]]
    ) -> Kept:
        info = self._layout.first
        asked = Asked(
            vcid=info.vcid,
            channel=info.name,
            start=start,
            stop=stop_at(end),
            where=self._where,
            ticks=False,
            inspects=self._env.inspects,
        )
        deliveries = ChannelDeliveries(self._lanes, self._layout, asked, None)
        async with BatchConsumption.over(deliveries) as batches:
            return await keep(batches)


async def last_of(
    env: Environment, lanes: Lanes, layout: Layout, count: int, where: Where
) -> list[Message]:
    """Do what ``Channel.last`` describes.

    Each partition gives an equal share, and then more for as long as it may have newer messages
    than the oldest one of the result.
    """
    if type(count) is not int or not 0 <= count <= MOST_LAST:
        raise InvalidRequest(
            f"last({count!r}): give a number from 0 to {MOST_LAST:,}, or read more with consume"
        )
    where = as_where(where)
    lanes.check()
    infos: Sequence[ChannelInfo] = await layout.current() if count else ()
    walks = [Backwards(env, lanes, info, ceil(count / len(infos)), where) for info in infos]
    newest: list[Message] = []

    async def keep(batches: BatchConsumption) -> deque[Message]:
        kept = deque[Message](maxlen=count)
        async for batch in batches:
            kept.extend(message for message in batch if not message.is_ephemeral)
        return kept

    async def read(index: int) -> None:
        found = await walks[index].read(keep)
        tell_partition(found, index, layout.first_number)
        # The sort is stable, and these are older than all that their partition has given before.
        newest[:] = sorted([*found, *newest], key=_age_of)[-count:]

    def may_have_more(index: int) -> bool:
        if walks[index].is_done or len(newest) < count:
            return not walks[index].is_done
        oldest = newest[0]
        return oldest.partition != index and (walks[index].older_tick, index) > _age_of(oldest)

    unread = list(range(len(walks)))
    while unread:
        await in_pool(read, unread, PARTITIONS_AT_ONCE)
        unread = list(filter(may_have_more, unread))
    return newest


def _age_of(message: Message) -> tuple[int, int]:
    return message.tick, message.partition
