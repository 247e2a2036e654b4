"""An ordinary subscription, which has a cursor of the same name in each partition."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from types import TracebackType
from typing import TYPE_CHECKING, NoReturn, Self

from woodpecker.base.runtime.handout import Handout
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import together
from woodpecker.errors import (
    Closed,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.layout import RETRY_MS, Layout
from woodpecker.streaming.client.messages import Message, tell_partition
from woodpecker.streaming.client.read.bounds import as_position
from woodpecker.streaming.client.read.catching_up import catch_up
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.client.read.deliveries import Gathering, Numbered
from woodpecker.streaming.client.read.growth_gate import GrowthGate
from woodpecker.streaming.client.read.joins import Joins
from woodpecker.streaming.client.subscriptions.partition import (
    EARLIEST,
    PartitionSubscription,
    Whole,
)
from woodpecker.streaming.client.wakeup import Turns
from woodpecker.streaming.core.values import Boundary, Position, Start, Where
from woodpecker.streaming.requests import Channel as ChannelInfo

_ONLY_SHARED = frozenset({"run", "stop", "is_stopped", "take", "nack", "extend", "reject", "flush"})

_log = logging.getLogger("woodpecker.streaming")


class Subscription:
    """An async iterator over the unacknowledged messages of a subscription.

    Use the result of ``Channel.subscribe`` in ``async with``. Messages that are delivered but not
    acknowledged are delivered again to the next consumer. The iteration ends after the last message
    of a finished channel, and you can still acknowledge then.

    Only one task may iterate, but any number may acknowledge. A cancellation loses nothing.
    Iterating raises the errors of ``Consumption``, and ``Fenced`` if another consumer has taken
    over.

    Attributes:
        name: The name of the subscription.
    """

    def __init__(
        self,
        env: Environment,
        lane: ConsumeLane,
        info: ChannelInfo,
        cursor: str,
        start: Start,
        where: Where | None,
        *,
        layout: Layout | None = None,
        lane_of: Callable[[str], ConsumeLane] | None = None,
    ) -> None:
        """Internal: use ``Channel.subscribe`` instead."""
        self.name = check_name(cursor, "cursor")
        self._env = env
        self._lane_of = lane_of or (lambda _pchannel: lane)
        self._layout = layout or Layout(env, [info], is_whole=False)
        self._start = start
        self._where = where
        self._turns = Turns()
        self._storing = asyncio.Lock()
        self._stored_count = 0  # all before the cuts for this number is stored as acknowledged
        self._begin_parts()
        self._open_count = 0  # the parts up to this one are open
        self._handout = Handout[Message]()
        self._sources = {0}  # the indexes of the parts that those messages are from
        self._gathering = Gathering()
        self._scope = Scope(env.runtime)
        self._opening = asyncio.Lock()
        self._error: WoodpeckerError | None = None

    def __repr__(self) -> str:
        state = f"{len(self._parts)} partitions" if self._parts[1:] else self._parts[0]
        return f"<Subscription {self.name!r} of channel {self._layout.first.name!r}, {state}>"

    # Type checkers would accept every misspelt attribute if they saw this method.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            raise missing_attribute(self, name)

    # --- opening and closing ---

    async def open(self) -> Self:
        """Create the subscription if it is new, and take it over from any other consumer.

        ``async with`` calls this method. A second call has no effect.

        Raises:
            InvalidRequest: The name is invalid, or the subscription has a different filter.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        async with self._opening:
            if self._open_count:
                return self
            try:
                await self._open_known()
                while await self._layout.added_beyond(self._open_count, self.name):
                    await self._open_added()
            except BaseException:
                # Nothing has been delivered, so the caller may try again with new parts.
                with suppress(WoodpeckerError):
                    await together(PartitionSubscription.close, self._parts)
                self._open_count = 0
                self._turns.ready.clear()
                self._begin_parts()
                raise
            self._layout.followers[self] = Subscription._on_growth
        return self

    async def _open_known(self) -> None:
        layout = self._layout
        await layout.catch_up()
        layout.check_positions(self._start)
        self._add_parts()
        first, *others = self._parts
        stored = None
        if others or layout.is_first_alone:
            with suppress(NotFound):
                stored = await first.look()
        if stored is not None:
            await first.open(self._start, self._where)
            await self._inherit(others, stored.where)
        else:
            if layout.is_first_alone:
                await layout.confine(self.name)
            # Partition 0 comes last, so that it proves that the others have the subscription [C150].
            await together(lambda part: part.open(self._start, self._where), others)
            await first.open(self._start, self._where)
        self._open_count = len(self._parts)

    async def _open_added(self) -> None:
        while self._open_count < len(self._layout.partitions):
            # A consumer that was replaced must not take the new partitions from its successor.
            stored = await self._parts[0].confirm()
            self._add_parts()
            await self._inherit(self._parts[self._open_count :], stored.where)
            self._open_count = len(self._parts)

    async def _inherit(self, parts: Sequence[PartitionSubscription], where: Where) -> None:
        """Open further partitions of an existing subscription, to which ``start`` never applies."""

        async def open_one(part: PartitionSubscription) -> None:
            try:
                await part.open(EARLIEST, where)
            except InvalidRequest:
                # Earlier versions could leave an added partition without the filter.
                await part.open(EARLIEST, self._where)

        await together(open_one, parts)

    def _begin_parts(self) -> None:
        gate = GrowthGate(self._turns, follows=self._layout.is_whole)
        self._whole = Whole(self._turns, gate, Joins(), self._store_before, set())
        self._parts: list[PartitionSubscription] = []
        self._add_parts()

    def _add_parts(self) -> None:
        for info in self._layout.partitions[len(self._parts) :]:
            lane, number = self._lane_of(info.pchannel), len(self._parts)
            part = PartitionSubscription(self._env, lane, info, self.name, number, self._whole)
            self._parts.append(part)

    async def _store_before(self, count: int) -> None:
        """Store the acknowledgements before the cuts for a number, earlier cuts first [C966].

        After a crash, the next consumer could otherwise get a key's old message again, but not its
        new one.
        """
        if count <= self._stored_count:
            return
        async with self._storing:
            counts = {cut.count for part in self._parts for cut in part.cuts}
            is_stored = True
            for due in sorted(
                cut_count for cut_count in counts if self._stored_count < cut_count <= count
            ):
                store = partial(PartitionSubscription.store_before, count=due)
                is_stored &= all(await together(store, self._parts))
                if is_stored:
                    self._stored_count = due

    def _on_growth(self) -> None:
        self._scope.loop(self._follow, f"new partitions of {self.name}")

    async def _follow(self) -> None:
        async with self._opening:
            while self._error is None:
                try:
                    await self._open_added()
                    return
                except (Unavailable, OutcomeUnknown) as error:
                    _log.warning("a new partition cannot be read yet: %s; trying again", error)
                    await self._env.runtime.sleep_ms(RETRY_MS)
                except WoodpeckerError as error:
                    self._error = error
                    self._turns.wakeup.wake()

    async def close(self) -> None:
        """Store the acknowledgements and close the subscription. A second call has no effect.

        Raises:
            Fenced: Another consumer has taken over, so the acknowledgements were not stored.
            Unavailable: No leader answered in time.
        """
        self._layout.followers.pop(self, None)
        await self._scope.close()
        await together(PartitionSubscription.close, self._parts)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            await self.close()
        else:
            with suppress(WoodpeckerError):  # the block's own failure is the one to tell
                await self.close()

    # --- delivery ---

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while (message := self._take()) is None:
            if not await self._fill(gathers=False):
                raise StopAsyncIteration
        return message

    def _take(self) -> Message | None:
        """Return a message that was handed out, if there is one. Any one thread may call it."""
        if self._whole.ended.isdisjoint(self._sources):
            for message in self._handout.items:
                return message
        return None

    async def _fill(self, *, gathers: bool = True) -> bool:
        """Wait for a message, or return False at the end. ``gathers`` adds further deliveries."""
        while True:
            for number in self._sources:
                self._parts[number].check()
            # Another task may have filled it during the wait.
            if self._handout.left:
                return True
            self._gathering.check()
            if (first := self._poll()) is not None:
                break
            if self._parts[0].is_drained:
                return False
            await self._turns.wait()
        found = self._gathering.after(first, self._poll) if gathers else [first]
        handout = Handout(chain.from_iterable([delivery.messages for _, delivery in found]))
        start = 0
        for number, delivery in found:
            self._parts[number].note_handed_out(handout, start)
            start += len(delivery.messages)
        self._sources, self._handout = {number for number, _ in found}, handout
        return True

    def _poll(self) -> Numbered | None:
        if self._error is not None:
            raise self._error
        if not self._open_count:
            raise Closed(f"subscription {self.name!r} is not open: {HOW_TO_OPEN}")
        ready = self._turns.ready
        while ready:
            number = next(iter(ready))
            if (delivery := self._parts[number].poll()) is not None:
                ready.move_to_end(number)
                tell_partition(delivery.messages, number, self._layout.first_number)
                return number, delivery
            del ready[number]
        return None

    # --- acknowledging ---

    async def ack(self, message: Message | Position | str) -> None:
        """Acknowledge one message. You can also give its position, or the text of that.

        You can acknowledge messages in any order, and acknowledging one twice does no harm.

        The call returns at once. The acknowledgement is stored within a second, or within two if the
        service writes directly to a bucket. Closing the subscription stores it at once.

        Raises:
            InvalidRequest: You have not taken the message from this subscription.
            Fenced: Another consumer has taken over.
            Closed: The subscription is not open.
        """
        self._part_of(message).acknowledge(message, is_through=False)

    async def ack_through(self, message: Message | Position | str) -> None:
        """Acknowledge a message and all earlier ones in its partition. It works like ``ack``.

        Given a ``Boundary``, it acknowledges the messages before that.
        """
        self._part_of(message).acknowledge(message, is_through=True)

    def _part_of(self, message: Message | Position | str) -> PartitionSubscription:
        """Find the partition of a message. Any thread may call it."""
        if len(self._parts) == 1:
            return self._parts[0]
        if not isinstance(message, Position):
            # ``message.partition`` depends on the handle that it was read through.
            origin = getattr(message, "_origin", None)
            index: int = self._index_of(message) if origin is None else origin.number
            # Any partition refuses what is not its own, and says why.
            return self._parts[index if index < len(self._parts) else 0]
        if (index := self._layout.known_index_of(message)) >= len(self._parts):
            raise InvalidRequest(f"{message} was not delivered by subscription {self.name!r}")
        return self._parts[index]

    def _index_of(self, message: object) -> int:
        if isinstance(message, str):
            return self._layout.known_index_of(as_position(message))
        return getattr(message, "_partition", 0)

    # --- looking ---

    @property
    def position(self) -> Boundary:
        """The position below which everything is acknowledged. The next consumer starts there.

        Raises:
            InvalidRequest: The subscription covers several partitions.
        """
        return self._only.position

    @property
    def lag(self) -> int:
        """The number of log entries between ``position`` and the latest known end of the log.

        This includes the entries of other channels in the same log, which ``Channel.lag`` omits.
        """
        return sum(part.lag for part in self._parts[: self._open_count or 1])

    async def wait_until(self, position: Position | str) -> None:
        """Wait until this consumer has acknowledged everything up to and including ``position``.

        Use it to find out when your own writes have been processed. Another task must iterate and
        acknowledge meanwhile. Given a ``Boundary``, it waits for everything before that.

        Raises:
            InvalidRequest: The position belongs to a partition that the subscription does not
                cover, or it was built from its fields and there are several partitions.
            Fenced: Another consumer has taken over.
            Closed: The subscription is not open.
        """
        position = as_position(position)
        part = await self._open_part(await self._layout.index_of(position))
        await part.wait_until(position.after())

    async def catch_up(
        self, point: Position | str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until this consumer has acknowledged every message before a read point.

        Another task must iterate and acknowledge meanwhile. The arguments and errors are those of
        ``Consumption.catch_up``, so without ``point`` it covers all partitions.
        """
        await catch_up(self._layout, point, timeout_s, self._reach)

    async def _reach(self, points: Mapping[int, Boundary]) -> None:
        # Otherwise each idle partition would take a round trip of its own.
        for index, point in points.items():
            (await self._open_part(index)).hurry(point)
        for index, point in points.items():
            await (await self._open_part(index)).wait_until(point)

    async def _open_part(self, index: int) -> PartitionSubscription:
        if not self._open_count:
            raise Closed(f"subscription {self.name!r} is not open: {HOW_TO_OPEN}")
        if self._open_count <= index:
            await self._follow()
            if self._error is not None:
                raise self._error
        return self._parts[index]

    @property
    def _only(self) -> PartitionSubscription:
        self._layout.require_one("a position")
        return self._parts[0]


def missing_attribute(subscription: Subscription, name: str) -> AttributeError:
    """Return the error for a missing attribute, with advice if shared subscriptions have it."""
    text = f"'Subscription' object has no attribute {name!r}"
    if name in _ONLY_SHARED:
        channel = subscription._layout.first.name  # noqa: SLF001  a class of this module
        text += (
            ", which only a shared subscription has: pass shared=True to subscribe(). If this "
            "ordinary subscription was opened, it keeps the name until you run "
            f"`woodpecker subscription delete {channel} {subscription.name}`"
        )
    return AttributeError(text)
