"""The partitions above 0 of a topic.

Each is a channel of its own, named ``<topic>:<number>``, whose record names the topic.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Account, Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of
from woodpecker.base.runtime.waves import in_pool, in_waves
from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.core.channels.modes import mode_attributes
from woodpecker.streaming.core.cluster.placement import remaining
from woodpecker.streaming.core.mirror.source import partition_attributes
from woodpecker.streaming.core.records import MOST_PARTITIONS, Life, VchannelRecord, partition_name
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import CreateChannel

LOADED_AT_ONCE = 64
# Each partition needs several round trips, and a Kafka client must get its answer within seconds.
CHANGED_AT_ONCE = 256
# A change of up to this many partitions waits for no other. Larger ones share the limit above.
FEW_PARTITIONS = 16
# So many may be in progress before the next needs a turn. Turns would use up the scheduler's
# allowance for bursts, and so cost the first requests to a new topic further round trips.
WITHOUT_TURNS = 32
PARTITION_US = 3_000  # the CPU time for creating or deleting one on a bucket


Make = Callable[[CreateChannel, str], Awaitable[VchannelRecord]]
Work = Callable[[], Coroutine[object, object, list[VchannelRecord]]]
Spread = Callable[[VchannelRecord, int], AbstractAsyncContextManager[Sequence[str]]]
Prepare = Callable[[Iterable[str]], Awaitable[None]]


class Partitions:
    """Creates and deletes the partitions above 0 of topics. Use it on one event loop.

    They are created before the record of partition 0 makes them visible, and deleted after that
    record is marked as DELETING, so clients never learn of a partition that is not served. A
    channel that somebody else created under such a name is never taken over.

    Args:
        make: creates a channel as a partition of a topic unless it exists, and returns its record.
        delete: deletes the channel that has this record.
        spread: chooses and reserves the pchannels for that many new partitions of a topic.
    """

    def __init__(
        self,
        catalog: ChannelCatalog,
        runtime: Runtime,
        scheduler: Scheduler,
        make: Make,
        delete: Callable[[VchannelRecord], Awaitable[None]],
        spread: Spread,
    ) -> None:
        self._catalog = catalog
        self._runtime = runtime
        self._scheduler, self._account = scheduler, Account()
        self._room = asyncio.Semaphore(CHANGED_AT_ONCE)
        self._in_line = asyncio.Lock()
        self._in_progress = 0
        # The keys are a topic's vcid and its new number of partitions.
        self._scope = Scope(self._runtime)
        self._changing: dict[tuple[int, int], asyncio.Task[list[VchannelRecord]]] = {}
        self._make = make
        self._delete = delete
        self._spread = spread

    async def check(self, topic: str, count: int) -> None:
        """Whether a topic can have so many. Raises: Refused: INVALID; EXISTS: a name is taken."""
        if not 1 <= count <= MOST_PARTITIONS:
            text = f"{count} partitions: give 1 to {MOST_PARTITIONS}"
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        last = partition_name(topic, count - 1)
        if len(topic) <= MAX_NAME_CHARS < len(last):
            text = (
                f"channel name of {len(topic)} characters: with {count} partitions, at most "
                f"{MAX_NAME_CHARS - len(last) + len(topic)} are allowed, because the last one's "
                f"name ends in {last.removeprefix(topic)!r}"
            )
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        check_name(last, "channel")
        wanted = dict.fromkeys(partition_name(topic, index) for index in range(1, count))
        is_few = count <= LOADED_AT_ONCE
        for record in _existing(await self._load(wanted)) if is_few else await self._named(topic):
            if record.name in wanted and record.topic != topic:
                raise _taken(record.name, topic)

    async def make(
        self, topic: VchannelRecord, begin: int, end: int, prepare: Prepare | None = None
    ) -> list[VchannelRecord]:
        """Create those from ``begin`` to ``end``, in different logs where they can be.

        Args:
            prepare: is called with the names of these logs first.
        Raises: as ``check``.
        """
        return await self._shared(topic, end, partial(self._make_all, topic, begin, end, prepare))

    async def _shared(self, topic: VchannelRecord, count: int, work: Work) -> list[VchannelRecord]:
        """Thousands take longer than a caller waits, so a repeated call waits for the same work."""
        key = (topic.vcid, count)
        if self._scope.is_closed:
            raise _left_to_another(topic.name)
        if key not in self._changing:
            task = self._scope.task(work(), f"partitions of {topic.name}")
            task.add_done_callback(partial(self._done, key))
            self._changing[key] = task
        try:
            return await result_of(self._changing[key])
        except TaskStopped:
            raise _left_to_another(topic.name) from None

    def _done(self, key: tuple[int, int], task: asyncio.Task[list[VchannelRecord]]) -> None:
        del self._changing[key]
        if not task.cancelled():
            task.exception()  # told to those who wait, if there are any

    async def stop(self) -> None:
        """Cancel the creations and deletions that are under way, and begin no others."""
        await self._scope.close()

    async def _make_all(
        self, topic: VchannelRecord, begin: int, end: int, prepare: Prepare | None
    ) -> list[VchannelRecord]:
        async def make(index: int) -> VchannelRecord:
            name = partition_name(topic.name, index)
            request = CreateChannel(
                name=name,
                request="",
                exist_ok=True,
                pchannel=logs[name],
                retention_age_s=topic.retention_age_s,
                attributes=mode_attributes(topic.attributes)
                + partition_attributes(topic.attributes, is_added=index >= topic.partitions),
            )
            made = await self._make(request, topic.name)
            if made.topic != topic.name:
                raise _taken(name, topic.name)
            return made

        async with self._spread(topic, end - begin) as dealt:
            logs = self._logs_of(
                [partition_name(topic.name, at) for at in range(begin, end)], dealt
            )
            if prepare is not None:
                await prepare(logs.values())
            # The first partition of a growth is created alone, because ``of`` looks only for it.
            alone = int(begin == topic.partitions)
            first = await self._each(make, range(begin, begin + alone))
            return first + await self._each(make, range(begin + alone, end))

    async def _each[Item, Result](
        self, work: Callable[[Item], Awaitable[Result]], items: Sequence[Item]
    ) -> list[Result]:
        """Work on partitions, without filling the store's queues or the event loop."""

        async def in_turn(item: Item) -> Result:
            async with self._room:
                self._in_progress += 1
                try:
                    if self._in_progress > WITHOUT_TURNS:
                        # All large changes together count as one client of the scheduler.
                        async with self._in_line:
                            await self._scheduler.turn(Kind.OTHER, PARTITION_US, self._account)
                    return await work(item)
                finally:
                    self._in_progress -= 1

        is_few = len(items) <= FEW_PARTITIONS
        return await in_pool(work if is_few else in_turn, items, CHANGED_AT_ONCE)

    def _logs_of(self, names: Sequence[str], dealt: Sequence[str]) -> dict[str, str]:
        """Give each partition a log. A repeat deals in another order, so it counts those that exist."""
        known = self._catalog.channels
        taken = {
            name: known[name].pchannel
            for name in names
            if name in known and known[name].state is not Life.DELETING
        }
        missing = [name for name in names if name not in taken]
        return taken | dict(zip(missing, remaining(dealt, taken.values()), strict=False))

    async def of(self, topic: VchannelRecord) -> list[VchannelRecord]:
        """All that are there, also those that nobody was told of yet."""
        found = None
        if topic.partitions <= LOADED_AT_ONCE:
            # A growth that was interrupted has left a record under the next number, if any.
            names = [partition_name(topic.name, at) for at in range(1, topic.partitions + 1)]
            *known, beyond = await self._load(names)
            found = _existing(known) if beyond is None else None
        if found is None:
            found = await self._named(topic.name)
        return [record for record in found if record.topic == topic.name]

    async def delete(self, topic: VchannelRecord) -> None:
        """Delete them all. The topic's record must be DELETING."""
        # A successor fences that record and deletes the partitions itself, so it needs no proof.
        if topic.partitions > 1 or self._catalog.may_have(partition_name(topic.name, 1)):
            await self._shared(topic, 0, partial(self._delete_all, topic))

    async def _delete_all(self, topic: VchannelRecord) -> list[VchannelRecord]:
        found = await self.of(topic)
        await self._each(self._delete, found)
        return found

    async def _load(self, names: Iterable[str]) -> list[VchannelRecord | None]:
        async def load(name: str) -> VchannelRecord | None:
            # The number after a topic's last partition may make a name too long to exist.
            if len(name) > MAX_NAME_CHARS:
                return None
            return (await self._catalog.load(name)).record

        return await in_waves(load, names, LOADED_AT_ONCE)

    async def _named(self, topic: str) -> list[VchannelRecord]:
        """Channels whose names begin as those of partitions do."""
        await self._catalog.confirm_all(f"{topic}:")
        return list(self._catalog.under(f"{topic}:"))


def _existing(records: Iterable[VchannelRecord | None]) -> list[VchannelRecord]:
    return [record for record in records if record and record.state is not Life.DELETED]


def _left_to_another(topic: str) -> Refused:
    text = f"another coordinator is changing the partitions of {topic!r}: try again"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))


def _taken(name: str, topic: str) -> Refused:
    text = f"channel {name!r} exists and is not a partition of {topic!r}: delete it, or use another name"
    return Refused(Refusal(kind=ErrorCode.EXISTS, message=text))
