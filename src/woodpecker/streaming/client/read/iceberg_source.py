"""Presents a channel to the Iceberg sink: its messages by position, and a subscription to move."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import closing, suppress
from functools import partial

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, Fenced, NotFound, OutOfRange, Unavailable, WoodpeckerError
from woodpecker.streaming.client.connection.failures import CutOffPosition, without_advice
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE, Layout
from woodpecker.streaming.client.policy import compaction_of
from woodpecker.streaming.client.read.arrow_source import ChannelSource, Gathered
from woodpecker.streaming.client.read.bounds import parse_start, start_at, stop_at
from woodpecker.streaming.client.read.consumer import Asked, Delivery
from woodpecker.streaming.client.read.deliveries import Deliveries
from woodpecker.streaming.client.subscriptions.admin import (
    RESET_TRIES,
    SubscriptionAdmin,
    create_everywhere,
)
from woodpecker.streaming.client.subscriptions.partition import EARLIEST
from woodpecker.streaming.core.backup.history import of_later_copy
from woodpecker.streaming.core.values import ANYTHING, Position, Start, StartForm
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ReadPoint
from woodpecker.tables.arrow.rows import BATCH_BYTES, BATCH_ROWS, Rows
from woodpecker.tables.iceberg.core.gaps import Gap, Kind
from woodpecker.tables.iceberg.core.names import table_of
from woodpecker.tables.iceberg.core.progress import PartitionPosition, misses_tombstone


class ChannelTopic:
    """The ``Topic`` of a sink, which documents the methods.

    It does not consume from the subscription, so two sinks do not stop each other.
    """

    fixed = ChannelSource.fixed

    def __init__(self, env: Environment, lanes: Lanes, layout: Layout) -> None:
        self.name = layout.first.name
        self.is_compacted = compaction_of(layout.first) is not None
        self._env = env
        self._lanes = lanes
        self._layout = layout
        self._points: dict[int, ReadPoint] = {}

    @property
    def created_tick(self) -> int:
        return self._points[self._layout.first.vcid].created_tick

    @property
    def is_complete(self) -> bool:
        point = self._points.get(self._layout.first.vcid)
        return point is not None and point.is_finished and point.stable is None

    def tombstones_end(self, partition: int) -> tuple[int, int]:
        point = self._points.get(self._layout.partitions[partition].vcid)
        end = Position(0) if point is None else point.tombstones_end or Position(0)
        return end.seq, end.index

    async def holder(self, subscription: str) -> str | None:
        try:
            return (await self._admin(self._layout.first).state(subscription)).holder
        except NotFound:
            return None

    async def set_holder(self, subscription: str, holder: str) -> None:
        await self._admin(self._layout.first).take_over(subscription, ANYTHING, holder)

    async def subscriptions(self, wanted: str) -> list[str]:
        admin = self._admin(self._layout.first)
        names = [state.cursor for state in await admin.states()]
        # The server logs a look at a missing subscription, so one that exists is preferred.
        alike = (name for name in names if table_of(name) == table_of(wanted))
        with suppress(NotFound):
            await admin.state(wanted if wanted in names else next(alike, wanted))
        # A sink asks this after it has opened the table, which may have positions in a partition
        # that is not announced here yet. It would take that for the work of a restore.
        self._layout.doubt()
        await self._layout.current()
        return names

    async def subscribe(self, subscription: str) -> None:
        await create_everywhere(self._layout, self._admin, subscription)

    async def hold(
        self, subscription: str, positions: Sequence[PartitionPosition], *, may_rewind: bool
    ) -> None:
        async def move(partition: int) -> None:
            info, wanted = self._layout.partitions[partition], _position(positions[partition])
            admin = self._admin(info)
            if may_rewind:
                # The table may have positions of another copy of the store, which a read reports.
                end = (await self._layout.read_point(info)).position
                if wanted > end or of_later_copy(wanted.term, end.term):
                    return

            async def attempt() -> None:
                state = await admin.state(subscription, create=True)
                if wanted > state.done or (may_rewind and wanted < state.done):
                    await admin.commit(state, wanted, reset=wanted < state.done)

            # The next read reports the gap, if the position is no longer in the channel.
            with suppress(OutOfRange, Fenced):
                await with_retries(self._env.runtime, attempt, Fenced, tries=RESET_TRIES)

        await in_pool(move, range(len(positions)), REFRESHES_AT_ONCE)

    async def first(
        self, subscription: str, partition: int, *, is_added: bool
    ) -> PartitionPosition:
        info = self._layout.partitions[partition]
        admin = self._admin(info)
        state = await admin.state(subscription, create=True)
        earliest = await admin.first_from(EARLIEST)
        # After a rollback, the subscription has passed messages that the table needs again.
        if is_added and await self._has_lost_messages(info):
            return _partition_position(info, Position(0))
        if state.done <= earliest:
            return _partition_position(info, state.done)
        # The table was rolled back, or someone else has moved the subscription.
        with suppress(OutOfRange, Fenced):
            await admin.commit(state, earliest, reset=True)
        return _partition_position(info, earliest)

    async def _has_lost_messages(self, info: ChannelInfo) -> bool:
        start = Start(form=StartForm.TICK, value=1)
        stop = stop_at(Position(0))
        asked = Asked(vcid=info.vcid, start=start, stop=stop, where=ANYTHING, ticks=False)
        deliveries = Deliveries(self._lanes.consume(info.pchannel, has_end=True), asked, None)
        try:
            await self._next(deliveries)
            return deliveries.consumer.may_have_gap
        finally:
            deliveries.close()

    async def ends(self) -> list[PartitionPosition]:
        async def end(info: ChannelInfo) -> PartitionPosition:
            point = await self._look_at(info)
            return _partition_position(info, point.stable or point.position)

        return await in_pool(end, await self._layout.catch_up(), REFRESHES_AT_ONCE)

    async def _look_at(self, info: ChannelInfo) -> ReadPoint:
        point = await self._layout.read_point(info)
        before, self._points[info.vcid] = self._points.get(info.vcid, point), point
        # A service that was set up again gives its channels the same vcids.
        if 0 != before.created_tick != point.created_tick != 0:
            self._points.clear()
            raise Conflict(f"channel {self.name!r} was replaced by another one of that name")
        return point

    async def read(
        self,
        partition: int,
        start: PartitionPosition,
        end: PartitionPosition,
        passed_tombstones: tuple[int, int] | None,
    ) -> AsyncGenerator[tuple[Rows, PartitionPosition]]:
        info = self._layout.partitions[partition]
        reached, stop = _position(start), _position(end)
        # Under another term, the same position may lie beyond a restore, which only a read tells.
        if (reached, reached.term) == (stop, stop.term):
            return
        asked = Asked(
            vcid=info.vcid,
            channel=info.name,
            start=start_at(reached),
            stop=stop_at(stop),
            where=ANYTHING,
            ticks=False,
            frames=True,
        )
        deliveries = Deliveries(self._lanes.consume(info.pchannel, has_end=True), asked, None)
        gathered, checked, failure = Gathered(partition), reached, None
        check = partial(self._check, partition, passed_tombstones)
        with closing(deliveries):
            while True:
                try:
                    delivery = deliveries.poll() or await self._next(deliveries)
                except WoodpeckerError as error:
                    delivery, failure = None, _for_sink(error)
                if delivery is None:
                    break
                if delivery.frame is not None:
                    gathered.add(delivery.frame, delivery.records)
                    reached = delivery.position
                if _is_full(gathered):
                    # This also sends the credit, so the server reads on during the conversion.
                    await check(checked)
                    checked = reached
                    yield gathered.take(), _partition_position(info, reached)
        if gathered or (self.is_compacted and not failure):
            # If the channel is gone, these rows may be the last copy of its messages.
            with suppress(NotFound):
                await check(checked)
        elif not failure:
            self._check_tombstones(partition, passed_tombstones, checked)
        yield gathered.take(), _partition_position(info, reached)
        if failure:
            raise failure
        yield gathered.take(), _partition_position(info, max(stop, reached))

    async def _check(self, partition: int, passed: tuple[int, int] | None, start: Position) -> None:
        """Raise unless what was read from ``start`` on is of this channel, and complete [C328]."""
        await self._look_at(self._layout.partitions[partition])
        self._check_tombstones(partition, passed, start)

    def _check_tombstones(
        self, partition: int, passed: tuple[int, int] | None, start: Position
    ) -> None:
        if misses_tombstone((start.seq, start.index), self.tombstones_end(partition), passed):
            raise Gap(
                Kind.COMPACTION,
                "compaction has removed tombstones that the table lacks, so deleted keys may "
                "look alive in it",
            )

    async def _next(self, deliveries: Deliveries) -> Delivery | None:
        """Wait for a limited time, because a consumer would wait for a leader forever."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._layout.timeout_s):
                    return await deliveries.next()
            if not deliveries.consumer.is_unpacking:
                raise Unavailable(
                    f"channel {self.name!r} has delivered nothing for {self._layout.timeout_s:g} s: "
                    "check the service with `woodpecker status`"
                )

    async def after_gap(self, partition: int, gap: Gap) -> PartitionPosition:
        info = self._layout.partitions[partition]
        admin = self._admin(info)
        try:
            return _partition_position(info, await admin.first_from(parse_start(gap.earliest or 0)))
        except OutOfRange:
            # Retention has passed that seq meanwhile.
            return _partition_position(info, await admin.first_from(EARLIEST))

    async def has_kept(self, subscription: str, partition: int, copied: PartitionPosition) -> bool:
        admin = self._admin(self._layout.partitions[partition])
        # Even a message that has expired was in the backup, if the subscription had passed it there.
        with suppress(NotFound):
            done = (await admin.state(subscription)).done
            is_restored = of_later_copy((await admin.end()).term, done.term) is not None
            is_later = done.tick >= copied.tick and done.term >= copied.term
            if is_restored and is_later and done >= _position(copied):
                return True
        try:
            found = await admin.first_from(parse_start(copied.seq))
        except OutOfRange:
            found = await admin.first_from(EARLIEST)
        # A restore uses seqs again, but not ticks.
        return (found.seq, found.tick) == (copied.seq, copied.tick)

    async def after_time(self, partition: int, tick: int) -> PartitionPosition:
        info = self._layout.partitions[partition]
        start = Start(form=StartForm.TICK, value=tick + 1) if tick > 0 else EARLIEST
        return _partition_position(info, await self._admin(info).first_from(start))

    def _admin(self, info: ChannelInfo) -> SubscriptionAdmin:
        return SubscriptionAdmin(self._env, self._lanes.consume(info.pchannel), info)


def _for_sink(error: WoodpeckerError) -> WoodpeckerError:
    if not isinstance(error, OutOfRange):
        return error
    reason = without_advice(error)
    if error.earliest is None or error.earliest < 0:
        return OutOfRange(reason)
    return Gap(
        Kind.RESTORE if isinstance(error, CutOffPosition) else Kind.TRIM, reason, error.earliest
    )


def _is_full(gathered: Gathered) -> bool:
    """Return whether to hand over the rows, after which the sink may commit and stop."""
    return len(gathered) >= BATCH_ROWS or gathered.size_bytes >= BATCH_BYTES


def _partition_position(info: ChannelInfo, at: Position) -> PartitionPosition:
    return PartitionPosition(info.vcid, at.seq, at.index, at.tick, at.low, at.term)


def _position(position: PartitionPosition) -> Position:
    return Position(position.seq, position.index, position.tick, position.low, position.term)
