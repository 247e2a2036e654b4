"""A channel, as users see it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, overload

from woodpecker.arrow import OnError, OnUnknownField, PayloadForm, require_pyarrow
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.calls import ask_owner
from woodpecker.streaming.client.consumer import Asked
from woodpecker.streaming.client.deliveries import BatchConsumption, Consumption
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.lanes import Lanes
from woodpecker.streaming.client.messages import Message, Tick, TickSignal, as_where
from woodpecker.streaming.client.partitioned import (
    PartitionedBatches,
    PartitionedConsumption,
    PartitionedProducer,
    PartitionedSubscription,
    one_partition,
)
from woodpecker.streaming.client.places import (
    StartInput,
    StopInput,
    parse_lasting_start,
    parse_start,
    parse_stop,
)
from woodpecker.streaming.client.policy import Compaction, compaction_of
from woodpecker.streaming.client.producer import Producer
from woodpecker.streaming.client.queue_admin import QueueAdmin
from woodpecker.streaming.client.shared import SharedSubscription
from woodpecker.streaming.client.shared_opening import SharedOptions
from woodpecker.streaming.client.subscription_admin import (
    Lag,
    SubscriptionAdmin,
    SubscriptionState,
    sum_of,
)
from woodpecker.streaming.client.subscriptions import Subscription
from woodpecker.streaming.client.trimming import ChannelTrim, all_of, trim
from woodpecker.streaming.core.topic_policy import policy_of
from woodpecker.streaming.core.values import ANYTHING, Position, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import GetReadPoint

if TYPE_CHECKING:
    from woodpecker.arrow.payloads import SchemaInput
    from woodpecker.arrow.stream import ArrowStream


class Channel(QueueAdmin):
    """One named channel. Cheap: make as many as you like.

    It stands for what had this name when it was opened: when that is deleted, calls raise NotFound, even if
    another channel gets the name.

    Attributes:
        name: of the channel.
        attributes: free-form text kept with it.
        retention_age_s: how long messages are kept; None: without limit.
        partitions: how many there were when it was opened. Messages with the same key go to the same one, and
            each keeps its order.
    """

    def __init__(
        self, env: Environment, lanes: Lanes, info: ChannelInfo, others: Sequence[ChannelInfo] = ()
    ) -> None:
        """Made by the client. ``others``: partitions above 0; none: this is one partition."""
        self._parts = [Channel(env, lanes, one) for one in (info, *others)] if others else []
        self.partitions = 1 + len(others)
        super().__init__(env, lanes, (info, *others))
        self._info = info
        self.name = info.name
        self.attributes = dict(info.attributes)
        self.retention_age_s = info.retention_age_s

    @property
    def vcid(self) -> int:
        """Its number, never used again."""
        return self._info.vcid

    @property
    def pchannel(self) -> str:
        """What it shares with other channels: an owner, and an order of ticks."""
        return self._info.pchannel

    @property
    def partition_number(self) -> int:
        """3 for the partition ``orders:3``, and 0 for a whole channel."""
        return int(self.name.rpartition(":")[2]) if self._info.topic else 0

    @property
    def own_log(self) -> bool:
        """Whether each partition has a log to itself."""
        return self._info.own_log

    @property
    def compaction(self) -> Compaction | None:
        """The settings by which it is compacted, or None. Ask the whole channel, not a partition."""
        return compaction_of(self._info)

    @property
    def retention_bytes(self) -> int | None:
        """The size limit of each partition, or None. Ask the whole channel, not a partition."""
        return policy_of(self._info.attributes).retention_bytes

    def __repr__(self) -> str:
        return f"<Channel {self.name!r}, number {self.vcid} on {self.pchannel}>"

    def partition(self, number: int) -> Channel:
        """One of its partitions, as a channel. Raises: InvalidRequest: there is no such one."""
        if not 0 <= number < self.partitions:
            raise InvalidRequest(f"channel {self.name!r} has partitions 0 to {self.partitions - 1}")
        return self._parts[number] if self._parts else self

    def producer(self, name: str | None = None) -> Producer:
        """A producer, for ``async with``.

        Args:
            name: a producer of the same name that is still at work is fenced, and what it left open is
                aborted; None: a producer of its own.
        """
        if self._parts:
            names = [name and f"{name}:{number}" for number in range(self.partitions)]
            parts = [part.producer(own) for part, own in zip(self._parts, names, strict=True)]
            return PartitionedProducer(self._env, self.name, parts)
        return Producer(self._env, self._lanes.produce(self.pchannel), self._info, name)

    @overload
    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: Literal[False] = False,
        credit_bytes: int | None = None,
    ) -> Consumption[Message]: ...

    @overload
    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool,
        credit_bytes: int | None = None,
    ) -> Consumption[Message | TickSignal]: ...

    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool = False,
        credit_bytes: int | None = None,
    ) -> Consumption[Any]:
        """Messages from ``start`` on, one by one; asked for when the first one is awaited.

        Args:
            start: "earliest" | "latest" | position (with that message; ``position.after()``: behind it) |
                seq | datetime with a time zone or ``Tick``: the first message at or after that time.
            end: exclusive: position | seq | datetime | ``Tick`` | "tail": what is there when it begins.
                None: never.
            where: only these messages.
            ticks: also give a ``TickSignal`` from time to time: no message at or below it will come.
            credit_bytes: how much may be on its way; 4 MiB by default.
        Raises: InvalidRequest: not a place. While iterating: see ``Consumption``.
        """
        if self._parts:
            if ticks:
                raise one_partition(self.name, self.partitions, "a signal of time")
            return PartitionedConsumption(
                self._all_batches(start, end, where=where, credit_bytes=credit_bytes)
            )
        asked = self._asked(start, end, where, ticks=ticks)
        return Consumption(self._lanes.consume(self.pchannel), asked, credit_bytes)

    def consume_batches(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        credit_bytes: int | None = None,
    ) -> BatchConsumption:
        """As ``consume``, in lists: messages that were written together, or all of a transaction."""
        if self._parts:
            return self._all_batches(start, end, where=where, credit_bytes=credit_bytes)
        asked = self._asked(start, end, where, ticks=False)
        return BatchConsumption(self._lanes.consume(self.pchannel), asked, credit_bytes)

    def to_arrow(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        payload: PayloadForm = "binary",
        schema: SchemaInput | None = None,
        errors: OnError = "raise",
        unknown_fields: OnUnknownField = "error",
        infer_rows: int | None = None,
    ) -> ArrowStream:
        """Return the messages of all partitions as a table for any Arrow consumer.

        ``start``, ``end`` and ``where`` are those of ``consume``, but a table never waits: it ends
        at the present tail, or before an open Kafka transaction. ``woodpecker.Log.to_arrow``
        describes the other arguments and the errors.
        """
        require_pyarrow()
        from woodpecker.arrow import payloads, stream  # noqa: PLC0415  these import pyarrow
        from woodpecker.streaming.client import arrow_source  # noqa: PLC0415  and so does this

        form = payloads.Form(
            payload=payload,
            schema=schema,
            errors=errors,
            unknown_fields=unknown_fields,
            infer_rows=infer_rows,
        )
        if self._parts:
            self._check_places(start, end)
        parts = [
            arrow_source.Part(
                number=part.partition_number,
                lane=partial(self._lanes.consume, part.pchannel),
                asked=replace(self._asked(start, end, where, ticks=False), vcid=part.vcid),
                stable_point=partial(part.read_point, stable=True),
            )
            for part in self._parts or [self]
        ]
        source = arrow_source.ChannelSource(self._env.runtime, self.name, parts)
        return stream.ArrowStream(source, form)

    @overload
    def subscribe(
        self,
        cursor: str,
        *,
        shared: Literal[False] = False,
        start: StartInput = "earliest",
        where: Where | None = None,
    ) -> Subscription: ...

    @overload
    def subscribe(
        self,
        cursor: str,
        *,
        shared: Literal[True],
        start: StartInput = "earliest",
        where: Where | None = None,
        ack_wait_s: float | None = None,
        max_deliveries: int | None = None,
        dead_letters: str | None = None,
        ordered: Literal["key"] | None = None,
        prefetch: int | None = None,
    ) -> SharedSubscription: ...

    @overload
    def subscribe(
        self,
        cursor: str,
        *,
        shared: bool,
        start: StartInput = "earliest",
        where: Where | None = None,
        ack_wait_s: float | None = None,
        max_deliveries: int | None = None,
        dead_letters: str | None = None,
        ordered: Literal["key"] | None = None,
        prefetch: int | None = None,
    ) -> Subscription | SharedSubscription: ...

    def subscribe(
        self,
        cursor: str,
        *,
        shared: bool = False,
        start: StartInput = "earliest",
        where: Where | None = None,
        ack_wait_s: float | None = None,
        max_deliveries: int | None = None,
        dead_letters: str | None = None,
        ordered: Literal["key"] | None = None,
        prefetch: int | None = None,
    ) -> Subscription | SharedSubscription:
        """Consume under a name, for ``async with``; what is not acknowledged comes again.

        An ordinary subscription has one consumer, and a new one fences the old. A shared one divides
        its messages among any number of workers. The options from ``ack_wait_s`` on need
        ``shared=True``. One that is left out stays as the subscription has it.

        Args:
            cursor: its name in the channel.
            start: where it begins if it is new; see ``consume``.
            where: only these messages; it is kept with the subscription and cannot change.
            ack_wait_s: how long a worker has for a message; 30 at first.
            max_deliveries: a message that fails so often becomes a dead letter; at first 0, no limit.
            dead_letters: the channel for dead letters, which is created if it is missing. At first,
                and with "", they are dropped.
            ordered: "key" delivers the messages of a key one after another. It cannot change.
            prefetch: how many messages this worker fetches ahead. None adapts that to its speed.
        Raises: InvalidRequest: a bad option.
        """
        options = SharedOptions(
            ack_wait_s=ack_wait_s,
            max_deliveries=max_deliveries,
            dead_letters=dead_letters,
            ordered=ordered,
            prefetch=prefetch,
        )
        if not shared:
            options.refuse_any()
            return self._subscribe_alone(cursor, start, where)
        if self._parts:
            self._check_places(start)
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        request = options.request(cursor, begin, None if where is None else as_where(where))
        return SharedSubscription(self._env, self._lanes.work, self._infos, request, prefetch)

    def _subscribe_alone(self, cursor: str, start: StartInput, where: Where | None) -> Subscription:
        if self._parts:
            self._check_places(start)
            each = [part.subscribe(cursor, start=start, where=where) for part in self._parts]
            return PartitionedSubscription(self._env, self.name, each)
        lane = self._lanes.consume(self.pchannel)
        kept = None if where is None else as_where(where)
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        return Subscription(self._env, lane, self._info, cursor, begin, kept)

    async def subscriptions(self) -> list[SubscriptionState]:
        """Those that there are, by name. Raises: Unavailable, NotFound: the channel was deleted."""
        if self._parts:
            found = await asyncio.gather(*(part.subscriptions() for part in self._parts))
            states = [replace(one, partition=at) for at, each in enumerate(found) for one in each]
            return sorted(states, key=lambda state: (state.name, state.partition))
        return await self._standing.all()

    async def lag(self, cursor: str, *, count_for_s: float = 5.0) -> Lag:
        """What a subscription has before it, counted by reading it, for so long at most.

        Raises: NotFound, Unavailable; OutOfRange: what comes next is not kept any more.
        """
        if self._parts:
            counting = (part.lag(cursor, count_for_s=count_for_s) for part in self._parts)
            return sum_of(await asyncio.gather(*counting))
        return await self._standing.lag(cursor, count_for_s)

    async def count(self, start: StartInput = "earliest", *, count_for_s: float = 5.0) -> Lag:
        """Count messages from ``start`` (see ``consume``) to the end by reading them, for so long at most.

        Raises: NotFound, Unavailable; InvalidRequest: not a place.
        """
        if self._parts:
            self._check_places(start)
            counting = (part.count(start, count_for_s=count_for_s) for part in self._parts)
            return sum_of(await asyncio.gather(*counting))
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        return await self._standing.count_from(begin, count_for_s)

    async def reset_subscription(self, cursor: str, start: StartInput) -> Position:
        """Let a subscription go on from another place; a consumer that has it open gets Fenced.

        Args:
            start: see ``consume``.
        Returns: the place; of several partitions that in the first one.
        Raises: NotFound: no such subscription; InvalidRequest: not a place; OutOfRange, Unavailable.
        """
        if self._parts:
            self._check_places(start)
            moved = (part.reset_subscription(cursor, start) for part in self._parts)
            return (await asyncio.gather(*moved))[0]
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        return await self._standing.reset(cursor, begin)

    async def trim(
        self,
        before: StartInput,
        *,
        dry_run: bool = False,
        hold: bool = False,
        count_for_s: float = 5.0,
    ) -> ChannelTrim:
        """Let the channel begin later: what is older is not shown any more, to nobody.

        Its bytes go when all channels of the same log have let go of them, or aged beyond them.

        Args:
            before: the first message to keep, see ``consume``. What was written as one goes as one.
            dry_run: tell what would go, and change nothing.
            hold: stop at the subscription that is furthest behind.
            count_for_s: count what goes for so long at most.
        Raises: NotFound, Unavailable; InvalidRequest: not a place, or no right to manage the channel;
            OutOfRange: it lies beyond the end.
        """
        if self._parts:
            self._check_places(before)
            trims = (
                part.trim(before, dry_run=dry_run, hold=hold, count_for_s=count_for_s)
                for part in self._parts
            )
            return all_of(await asyncio.gather(*trims))
        begin = parse_lasting_start(before, self._env.runtime.now_us())
        return await trim(
            self._standing, begin, dry_run=dry_run, hold=hold, count_for_s=count_for_s
        )

    async def delete_subscription(self, cursor: str) -> None:
        """Forget a subscription, so that it holds nothing back; one that is not there is no error."""
        for part in self._parts:
            await part.delete_subscription(cursor)
        if not self._parts:
            await self._standing.delete(cursor)

    @property
    def _standing(self) -> SubscriptionAdmin:
        return self._admin_of(self._info)

    async def read_point(self, *, stable: bool = False) -> Position:
        """Where one must have read to, to have seen all that was acknowledged before this call.

        With ``stable``, return how far one can read without waiting for an open Kafka transaction.

        Raises: Unavailable: no owner could tell in time. NotFound: the channel was deleted.
            InvalidRequest: it has several partitions, each with its own.
        """
        if self._parts:
            raise one_partition(self.name, self.partitions, "a read point")
        request = GetReadPoint(pchannel=self.pchannel, vcid=self.vcid)
        what = f"read point of channel {self.name!r}"
        point = await ask_owner(self._env, self.pchannel, request, what)
        return point.stable if stable and point.stable is not None else point.position

    def _all_batches(
        self, start: StartInput, end: StopInput, *, where: Where, credit_bytes: int | None
    ) -> PartitionedBatches:
        self._check_places(start, end)
        each = [
            part.consume_batches(start, end=end, where=where, credit_bytes=credit_bytes)
            for part in self._parts
        ]
        return PartitionedBatches(self._env.runtime, each)

    def _check_places(self, *places: StartInput | StopInput) -> None:
        """Times are the same in all partitions, positions are not. Raises: InvalidRequest."""
        for place in places:
            if isinstance(place, Position | int) and not isinstance(place, Tick):
                raise one_partition(self.name, self.partitions, f"the position {place}")

    def _asked(self, start: StartInput, end: StopInput, where: Where, *, ticks: bool) -> Asked:
        return Asked(
            vcid=self.vcid,
            start=parse_start(start),
            stop=parse_stop(end),
            where=as_where(where),
            ticks=ticks,
        )
