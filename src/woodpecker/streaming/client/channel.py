"""The handle through which users produce to a channel and consume from it."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Literal, overload

from woodpecker.base.invalid_option import InvalidOption
from woodpecker.base.runtime.opening import Opening
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.reading import absolute
from woodpecker.streaming.client.channel_admin import ChannelAdmin
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message, Text, TickSignal, as_bytes, as_where
from woodpecker.streaming.client.options import checked_credit_bytes
from woodpecker.streaming.client.policy import Compaction, compaction_of
from woodpecker.streaming.client.queues.opening import SharedOptions
from woodpecker.streaming.client.queues.shared import SharedSubscription
from woodpecker.streaming.client.read.backwards import Backwards
from woodpecker.streaming.client.read.bounds import (
    StartInput,
    StartsInput,
    StopInput,
    parse_lasting_start,
    parse_start,
    parse_starts,
    parse_stop,
)
from woodpecker.streaming.client.read.consumer import Asked
from woodpecker.streaming.client.read.deliveries import (
    EARLIEST,
    BatchConsumption,
    BatchesAndSignals,
    ChannelDeliveries,
    Consumption,
)
from woodpecker.streaming.client.read_points import read_points
from woodpecker.streaming.client.subscriptions.subscription import Subscription
from woodpecker.streaming.client.write.names import PartitionProducer
from woodpecker.streaming.client.write.partitioned import (
    PartitionedProducer,
)
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.client.write.shards import ShardProducer
from woodpecker.streaming.core.channels.modes import mode_of
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.channels.protection import is_protected
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.values import ANYTHING, Boundary, Position, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ReadPoint
from woodpecker.tables.arrow import (
    DecodeFunction,
    InferRows,
    OnError,
    OnUnknownField,
    PayloadForm,
    require_pyarrow,
)
from woodpecker.tables.iceberg import COMMIT_AFTER_S, COMMIT_BYTES, Appended, require_pyiceberg
from woodpecker.tables.iceberg.core.gaps import allowed_kinds

if TYPE_CHECKING:
    import os

    from woodpecker.log.handle import Log
    from woodpecker.log.replicas.replica_base import StateFunctions, UseFile, UseFolder
    from woodpecker.streaming.client.replicas.options import ReplicaOptions, Until
    from woodpecker.streaming.client.replicas.replica import (
        ApplyList,
        ChannelReplica,
    )
    from woodpecker.tables.arrow.schemas import SchemaInput
    from woodpecker.tables.arrow.stream import ArrowStream
    from woodpecker.tables.iceberg.catalogs import CatalogInput
    from woodpecker.tables.schemas.registry import SchemaRegistry


class Channel(ChannelAdmin):
    """A handle to a channel, or to one of its partitions.

    Handles are cheap and do not need to be closed. If the channel is deleted, the handle's calls
    raise ``NotFound``, even if a new channel gets the same name. A handle to a whole channel
    also covers the partitions that are added later, and so do its running readers.

    A position or a seq belongs to one partition. If you pass one to a handle that covers several
    partitions, the call raises ``InvalidRequest``, so call ``partition`` first, or give a reader
    one position for each. A time, such as a datetime or a ``Tick``, works with any handle, because
    it applies to all partitions.

    Attributes:
        name: The name of the channel.
        attributes: Your own keys and values, as stored with the channel.
        retention_age_s: How long messages are kept, or None if there is no limit.
    """

    def __init__(
        self,
        env: Environment,
        lanes: Lanes,
        info: ChannelInfo,
        others: Sequence[ChannelInfo] = (),
        layout: Layout | None = None,
        *,
        whole: Layout | None = None,
    ) -> None:
        """Internal: the client creates handles. Without ``layout``, the partitions are fixed."""
        self._whole = whole  # of the handle whose ``partition`` returned this one
        super().__init__(env, lanes, layout or Layout(env, (info, *others), is_whole=bool(others)))
        self.attributes = dict(self._info.attributes)
        self.retention_age_s = self._info.retention_age_s

    @property
    def partitions(self) -> int:
        """The number of partitions that the handle covers. It rises when the channel grows."""
        return len(self._layout.partitions)

    @property
    def vcid(self) -> int:
        """The channel's number, which is never given to another channel."""
        return self._info.vcid

    @property
    def pchannel(self) -> str:
        """The name of the channel's log. With several partitions, it is the log of partition 0.

        Channels in one log have the same leader, and their ticks come from the same clock.
        Rebalancing can give a channel another log.
        """
        return self._env.routing.holder(self._info.pchannel, self._info.vcid)

    @property
    def partition_number(self) -> int:
        """The number of the partition, such as 3 for ``orders:3``. It is 0 for a whole channel."""
        return self._layout.first_number

    @property
    def own_log(self) -> bool:
        """Whether each partition has a log of its own."""
        return self._info.own_log

    @property
    def mode(self) -> str | None:
        """The mode that the channel was created with, or None if it follows the cluster's."""
        return mode_of(self._info.attributes) or None

    @property
    def settings_withheld(self) -> bool:
        """Whether settings and attributes appear as unset, for lack of ``describe-configs``."""
        return self._info.settings_withheld

    @property
    def compaction(self) -> Compaction | None:
        """The compaction settings, or None.

        Get this from a handle to the whole channel, not from a handle to one partition.
        """
        return compaction_of(self._info)

    @property
    def retention_bytes(self) -> int | None:
        """The size limit of each partition, or None.

        Get this from a handle to the whole channel, not from a handle to one partition.
        """
        return policy_of(self._info.attributes).retention_bytes

    @property
    def protected(self) -> bool:
        """Whether the service refuses to delete the channel.

        Get this from a handle to the whole channel, not from a handle to one partition.
        """
        return is_protected(self._info.attributes)

    def __repr__(self) -> str:
        return f"<Channel {self.name!r}, number {self.vcid} on {self.pchannel}>"

    def partition(self, number: int) -> Channel:
        """Return a handle to one partition. Partitions are numbered from 0.

        Raises:
            InvalidRequest: There is no such partition.
        """
        try:
            info = self._layout.partitions[number] if 0 <= number < self.partitions else None
        except TypeError:
            raise InvalidOption(f"number={number!r}: give a partition's number as an int") from None
        if info is None:
            raise InvalidRequest(f"channel {self.name!r} has partitions 0 to {self.partitions - 1}")
        whole = self._layout if self._layout.is_whole else self._whole
        return Channel(self._env, self._lanes, info, whole=whole)

    def partition_of(self, key: Text) -> int:
        """Return the number of the partition to which the channel's producers send a key.

        Use it to divide a batch or a transaction. The result can change when partitions are added.
        The producers of this handle's partitions then refuse the keys that have moved away.

        Raises:
            InvalidRequest: The key is empty, or this is a handle to one partition.
        """
        if not self._layout.is_whole:
            raise InvalidRequest(
                "partition_of needs a handle to the whole channel, not to a partition"
            )
        if not (data := as_bytes(key, "a key")):
            raise InvalidRequest("a message without a key can go to any partition: give a key")
        self._layout.divided_by.add(self.partitions)
        return partition_of(data, self.partitions)

    def producer(self, name: str | None = None, *, queue_max_bytes: int | None = None) -> Producer:
        """Return a producer for this channel, to use in ``async with``.

        Args:
            name: A name for the producer. Opening a named producer fences any earlier producer with
                the same name in the partitions of this handle, and aborts its open transactions
                there. A producer without a name fences nobody.
            queue_max_bytes: How much may wait for an acknowledgement in each partition. By default
                that is 32 MiB, and up to 80 MiB while a log in a bucket needs more in flight.
        Raises:
            InvalidRequest: An argument is invalid.
        """
        if self._layout.is_whole:
            return PartitionedProducer(self._env, self._lanes, self._layout, name, queue_max_bytes)
        lane = self._lanes.produce(self.pchannel)
        if self._whole is not None:
            return ShardProducer(self._env, lane, self._layout, name, queue_max_bytes, self._whole)
        return PartitionProducer(self._env, lane, self._layout, name, queue_max_bytes)

    @overload
    def consume(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: Literal[False] = False,
        credit_bytes: int | None = None,
    ) -> Consumption[Message]: ...

    @overload
    def consume(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool,
        credit_bytes: int | None = None,
    ) -> Consumption[Message | TickSignal]: ...

    def consume(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool = False,
        credit_bytes: int | None = None,
    ) -> Consumption[Any]:
        """Return an async iterator over the messages from ``start`` on.

        Nothing is requested from the service until you start to iterate. The iterator never waits
        between the messages of a transaction or a ``send_many``, so no other task runs there.

        Args:
            start: ``"earliest"``, ``"latest"``, a seq, or a ``Position`` or its ``to_string()``.
                A message's position starts with it, and ``position.after()`` after it. A ``Tick``,
                or a datetime with a time zone, selects the first message at or after that time.
                A timedelta, or a duration such as ``"1h"``, means that long ago. If messages from
                a ``Tick`` on may have been removed, it raises ``OutOfRange``. For several
                partitions, pass the result of a reader's ``positions``, or a dict with a start for
                each partition. Those that it leaves out start at ``"earliest"``.
            end: Where to stop, exclusive. It is a position, a seq, a time, or ``"tail"``, which is
                where the channel ends when the read begins. With None, the iterator waits for new
                messages forever.
            where: A filter that the server applies.
            ticks: Also yield a ``TickSignal`` from time to time. This needs a single partition.
            credit_bytes: How much the server may send ahead. The default is 4 MiB.
        Raises:
            InvalidRequest: An argument is invalid. ``Consumption`` lists the errors during
                iteration.
        """
        return Consumption.over(
            self._deliveries(start, end, where, credit_bytes, ticks=ticks, steps=True)
        )

    @overload
    def consume_batches(  # type: ignore[overload-overlap]  # the subclass yields more kinds
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: Literal[False] = False,
        credit_bytes: int | None = None,
    ) -> BatchConsumption: ...

    @overload
    def consume_batches(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool,
        credit_bytes: int | None = None,
    ) -> BatchesAndSignals: ...

    def consume_batches(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool = False,
        credit_bytes: int | None = None,
    ) -> BatchConsumption:
        """Return an async iterator over lists of messages, which is faster than ``consume``.

        Each list holds messages that were written together. A transaction, a ``send_many`` and a
        Kafka batch are never divided, except by ``start``, ``end``, ``where``, a trim or compaction.
        The arguments and errors are those of ``consume``. With ``ticks``, signals come between
        the lists.
        """
        return (BatchesAndSignals if ticks else BatchConsumption).over(
            self._deliveries(start, end, where, credit_bytes, ticks=ticks)
        )

    def replica(
        self,
        apply: ApplyList,
        *,
        name: str | None = None,
        save: UseFile | None = None,
        load: UseFile | None = None,
        checkpoint: UseFolder | None = None,
        restore: UseFolder | None = None,
        folder: str | os.PathLike[str] | None = None,
        resume: str | EllipsisType | None = ...,
        until: Until | None = None,
        seed: str | None = None,
        trim: bool = False,
        snapshot_every: int | None = None,
        snapshot_every_s: float | None = 3_600.0,
        keep_snapshots: int | None = None,
        keep_history_s: int | None = None,
        snapshots: Log | None = None,
        load_in_thread: bool = False,
        skip_barriers: Collection[int] = (),
        accept_growth: bool = False,
    ) -> Opening[ChannelReplica]:
        """Rebuild your state from the newest snapshot and the channel, and keep it up to date.

        Use the result in ``async with``, which also closes the replica, or await it. The replica is
        returned once it has caught up. Begin with an empty state, unless you pass ``resume``. Your
        functions may be plain or ``async``, and only one of them runs at a time.

        Args:
            apply: Changes your state by a ``MessageList``, which holds whole transactions and
                batches of one partition. A barrier comes once, in a list of its own.
            name: Replicas with the same name share their snapshots, so give each kind of state its
                own. It is required with snapshots, and operators see only replicas that have one.
            save: Writes your whole state to the binary file that it is given, in any size.
            load: Replaces your whole state with the contents of such a file, and returns None. It
                is called at the start, and again whenever the next message has been trimmed.
            checkpoint: Instead of ``save``: fills the empty folder whose ``Path`` it is given. It
                may use hard links to files that never change.
            restore: Replaces your whole state with the files of such a folder, which it must move,
                link or copy.
            folder: A folder of this replica alone, in which it keeps its last snapshot, so that it
                neither reads nor downloads unchanged data again.
            resume: The ``messages.bookmark`` that your state has stored, or None if it is empty.
                Nothing is loaded if the channel can continue from there. ``restore`` requires it.
            until: Build the state as it was, and stop there. Give a bookmark, a datetime, a
                ``Tick``, or a duration such as ``"10m"``.
            seed: The replica from whose snapshot to start while ``name`` has none, or whose
                bookmark ``resume`` is.
            trim: Trim the channel to the oldest kept snapshot, but not past any subscription,
                queue or Kafka group.
            snapshot_every: Save a snapshot in the background after this many messages.
            snapshot_every_s: Also save this long after the last snapshot, if anything has changed.
                None turns that off.
            keep_snapshots: How many snapshots to keep, from 1 to 100. None leaves the name's
                value, which is 2 at first.
            keep_history_s: Also keep the snapshots and messages that ``until`` needs to go this far
                back. None leaves the name's value, which is 0 at first.
            snapshots: A plain log in which this node stores the snapshots' data itself. By default,
                it travels through the service.
            load_in_thread: Run ``load`` in a thread, where it can begin during the download.
            skip_barriers: The ids of barriers to leave out, after an error has named them.
            accept_growth: Let the replica of one partition continue when partitions are added,
                although keys then move to and from it. Otherwise it ends with ``InvalidRequest``.
                A replica of a mirror whose source has grown needs this too.
        Raises:
            InvalidRequest: An argument is invalid, a permission is missing, or snapshots need an
                upgrade of the cluster.
            OutOfRange: Messages were removed, and no snapshot fits the channel.
            Corrupt: All snapshots that could replace removed messages are damaged, or a barrier
                lacks a copy.
            NotFound: The channel or the log was deleted.
            Unavailable: The service or the store was unreachable for a minute.
        """
        # Programs that only send or consume need not load the client of plain logs.
        from woodpecker.log.replicas.replica_base import StateFunctions  # noqa: PLC0415  see above
        from woodpecker.streaming.client.replicas import options  # noqa: PLC0415  see above

        functions = StateFunctions(
            apply, save, load, checkpoint=checkpoint, restore=restore, load_in_thread=load_in_thread
        )
        given = options.ReplicaOptions(
            name=name, folder=folder, resume=resume, until=until, seed=seed, trim=trim,
            snapshot_every=snapshot_every, snapshot_every_s=snapshot_every_s,
            keep_snapshots=keep_snapshots, keep_history_s=keep_history_s, snapshots=snapshots,
            skip_barriers=skip_barriers, accept_growth=accept_growth,
        )  # fmt: skip
        return Opening(replica_of(self, functions, given).open())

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
        infer_rows: InferRows | None = None,
        decode: DecodeFunction | None = None,
        schema_registry: SchemaRegistry | str | None = None,
    ) -> ArrowStream:
        """Return the messages of all partitions as a table for any library that reads Arrow.

        ``start``, ``end`` and ``where`` work as in ``consume``, but a table never waits. It ends at
        the current tail, or before an open Kafka transaction. ``Log.to_arrow`` describes the other
        arguments and the errors.

        With ``schema_registry``, which is a URL or a ``SchemaRegistry``, each field of Avro and JSON
        payloads in Confluent's framing becomes a column. Reading then raises ``Unavailable`` if the
        registry is unreachable.
        """
        require_pyarrow()
        from woodpecker.streaming.client.read import arrow_source  # noqa: PLC0415  so does this
        from woodpecker.tables.arrow import payloads, stream  # noqa: PLC0415  these import pyarrow

        form = payloads.Form(
            payload=payload,
            schema=schema,
            errors=errors,
            unknown_fields=unknown_fields,
            infer_rows=infer_rows,
            decode=decode,
            schema_registry=schema_registry,
            topic=self.name,
        )
        asked = self._asked(start, end, where, ticks=False)
        self._layout.check_positions(asked.start, asked.stop)

        async def find_parts() -> list[arrow_source.Part]:
            infos = list(await self._layout.current())
            self._layout.check_positions(asked.start, asked.stop)
            points = await read_points(self._env, infos)
            return [
                arrow_source.Part(
                    number=origin_of(info).number,
                    lane=partial(self._lanes.consume, info.pchannel, has_end=True),
                    asked=replace(asked, vcid=info.vcid, channel=info.name),
                    stable_point=_position_of(info, point, stable=True),
                )
                for info, point in zip(infos, points, strict=True)
            ]

        source = arrow_source.ChannelSource(self._env.runtime, self.name, find_parts)
        return stream.ArrowStream(source, form)

    async def to_iceberg(
        self,
        table: str,
        *,
        catalog: CatalogInput = None,
        payload: PayloadForm = "binary",
        schema: SchemaInput | None = None,
        decode: DecodeFunction | None = None,
        schema_registry: SchemaRegistry | str | None = None,
        partition_by: str | None = None,
        commit_bytes: int = COMMIT_BYTES,
        commit_after_s: float = COMMIT_AFTER_S,
        once: bool = False,
        allow: Sequence[str] = (),
        allow_gaps: bool = False,
        on_commit: Callable[[Appended], object] | None = None,
    ) -> Appended:
        """Append each committed message to an Iceberg table exactly once, until you cancel the call.

        It returns after the last message of a finished channel. The table stores how far it has got,
        so a later call continues there. ``payload``, ``decode`` and ``schema_registry`` work as in
        ``to_arrow``.

        Args:
            table: A name such as ``"shop.orders"``. The table is created if it is missing.
            catalog: A name in pyiceberg's configuration, a ``Catalog``, or None for the default.
            schema: The types of some fields. Those of the others are inferred.
            partition_by: Such as ``"hour(time), bucket(16, key)"`` or ``"none"``. With None, a new
                table is partitioned by ``day(time)``.
            commit_bytes: Commit when this many bytes of messages are waiting.
            commit_after_s: Commit when a message has waited this long.
            once: Copy what the channel holds now, and return what was added.
            allow: The kinds of gap after which to continue with a warning: ``"trim"``,
                ``"compaction"``, ``"restore"``, ``"rollback"`` or ``"subscription"``.
            allow_gaps: Allow every kind.
            on_commit: Called after each commit that adds rows. It must not block.
        Raises:
            InvalidRequest: An argument is invalid, a permission is missing, or the table does not
                match the channel or the arguments.
            NotFound: The catalog is unknown, or the channel or the table was deleted.
            OutOfRange: The table cannot be continued without a gap.
            Unavailable: Something cannot be reached at the start, or repeatedly with ``once``.
        """
        require_pyiceberg()
        from woodpecker.streaming.client.read import iceberg_source  # noqa: PLC0415  and pyarrow
        from woodpecker.tables.arrow.payloads import Form  # noqa: PLC0415  it imports pyarrow
        from woodpecker.tables.iceberg import options, run  # noqa: PLC0415  these import pyiceberg

        if not self._layout.is_whole:
            raise InvalidRequest("a table takes a whole channel: open it without a partition")
        form = Form(
            payload=payload,
            schema=schema,
            errors="raise",
            unknown_fields="error",
            infer_rows=None,
            decode=decode,
            schema_registry=schema_registry,
            topic=self.name,
        )
        asked = options.Options(
            table=table,
            form=form,
            commit_bytes=commit_bytes,
            commit_after_s=commit_after_s,
            once=once,
            allowed=allowed_kinds(allow, self.name, allow_gaps=allow_gaps),
            on_commit=on_commit,
        )
        topic = iceberg_source.ChannelTopic(self._env, self._lanes, self._layout)
        return await run.run_sink(self._env.runtime, topic, asked, catalog, partition_by)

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
        """Return a subscription, whose progress the service stores. Use it in ``async with``.

        Messages that are not acknowledged are delivered again. An ordinary subscription has one
        consumer, and a new consumer fences the old one. A shared subscription divides its messages
        among any number of workers.

        ``ack_wait_s``, ``max_deliveries``, ``dead_letters``, ``ordered`` and ``prefetch`` need
        ``shared=True``. The subscription stores all of these except ``prefetch``. If you leave out
        a stored setting, an existing subscription keeps its value, and a new subscription gets the
        default.

        Args:
            cursor: The name of the subscription within the channel.
            shared: Return a ``SharedSubscription`` instead of a ``Subscription``.
            start: Where a new subscription starts, as in ``consume``.
            where: A filter. It is stored with the subscription and cannot change.
            ack_wait_s: How long a worker has to finish a message. The default is 30.
            max_deliveries: A message that fails this many times becomes a dead letter. The
                default is 0, which means no limit.
            dead_letters: The channel for dead letters, which is created if it is missing. The
                default is this channel's name followed by ``.dead-letters``. With ``""``, they are
                dropped.
            ordered: With ``"key"``, the messages of each key are delivered one after another. This
                cannot change.
            prefetch: How many messages this worker fetches ahead. With None, the number adapts to
                the worker's speed.
        Raises:
            InvalidRequest: An option is invalid.
        """
        options = SharedOptions(
            ack_wait_s=ack_wait_s,
            max_deliveries=max_deliveries,
            dead_letters=dead_letters,
            ordered=ordered,
            prefetch=prefetch,
        )
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        self._layout.check_positions(begin)
        kept = None if where is None else as_where(where)
        if not shared:
            options.refuse_any()
            lane_of = self._lanes.consume
            return Subscription(
                self._env,
                lane_of(self.pchannel),
                self._info,
                cursor,
                begin,
                kept,
                layout=self._layout,
                lane_of=lane_of,
            )
        request = options.request(cursor, begin, kept)
        return SharedSubscription(
            self._env, self._lanes.work, self._layout.partitions, request, prefetch, self._layout,
            admin_of=self._admin_of,
        )  # fmt: skip

    async def read_point(self, *, stable: bool = False) -> Boundary:
        """Return how far you must read to see every message that the server has acknowledged.

        It covers all messages, from any producer, that were acknowledged before this call. Pass it
        to ``consume`` as ``end``, or to ``catch_up`` of a running reader. Its ``tick`` follows the
        log's clock even while the channel is idle, so it is not the time of the last message.

        Args:
            stable: If a Kafka transaction is open, return the position at which consumers pause
                until the transaction ends. This corresponds to Kafka's last stable offset.
        Raises:
            InvalidRequest: The handle covers several partitions.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        await self._layout.catch_up()
        self._layout.require_one("a read point")
        return _position_of(self._info, await self._layout.read_point(self._info), stable=stable)

    def _deliveries(
        self,
        start: StartsInput,
        end: StopInput,
        where: Where,
        credit_bytes: int | None,
        *,
        ticks: bool,
        steps: bool = False,
    ) -> ChannelDeliveries:
        parsed = parse_starts(start, self._env.runtime.now_us())
        first, starts = (EARLIEST, parsed) if isinstance(parsed, dict) else (parsed, None)
        asked = self._asked("earliest", end, where, ticks=ticks)
        asked = replace(asked, start=first, whole=True, steps=steps)
        credit_bytes = checked_credit_bytes(credit_bytes)
        return ChannelDeliveries(self._lanes, self._layout, asked, credit_bytes, starts=starts)

    def _asked(self, start: StartInput, end: StopInput, where: Where, *, ticks: bool) -> Asked:
        now_us = self._env.runtime.now_us()
        return Asked(
            vcid=self.vcid,
            channel=self.name,
            start=parse_start(absolute(start, now_us)),
            stop=parse_stop(absolute(end, now_us)),
            where=as_where(where),
            ticks=ticks,
            refuses_gap=True,
            inspects=self._env.inspects,
        )


def replica_of(
    channel: Channel, functions: StateFunctions, options: ReplicaOptions
) -> ChannelReplica:
    """Return a replica that is not open yet. The blocking API brings its own ``functions``."""
    from woodpecker.streaming.client.replicas import replica  # noqa: PLC0415  rarely needed

    env, lanes, layout = channel._env, channel._lanes, channel._layout  # noqa: SLF001  its own module
    return replica.ChannelReplica(env, lanes, layout, functions, options)


def consume_parts(
    channel: Channel,
    start: StartInput,
    *,
    end: StopInput = None,
    where: Where = ANYTHING,
    credit_bytes: int | None = None,
    resume: Sequence[Position] = (),
) -> BatchConsumption:
    """Like ``Channel.consume_batches``, but save memory by yielding a large batch in parts.

    The first partitions start at the positions in ``resume`` instead of at ``start``.
    """
    lanes, layout = channel._lanes, channel._layout  # noqa: SLF001  a class of this module
    asked = channel._asked(start, end, where, ticks=False)  # noqa: SLF001  likewise
    starts = dict(enumerate(map(parse_start, resume)))
    deliveries = ChannelDeliveries(lanes, layout, asked, credit_bytes, starts=starts)
    return BatchConsumption.over(deliveries)


def backwards_in(part: Channel, count: int, where: Where, before: Position | None) -> Backwards:
    """Return what reads a partition from its end, or from ``before``."""
    return Backwards(part._env, part._lanes, part._info, count, as_where(where), before)  # noqa: SLF001  a class of this module


def consume_until(
    channel: Channel, start: StartInput, ends: Sequence[StopInput], where: Where
) -> BatchConsumption:
    """Like ``consume_parts``, with an end of its own for each partition."""
    lanes, layout = channel._lanes, channel._layout  # noqa: SLF001  a class of this module
    asked = channel._asked(start, "tail", where, ticks=False)  # noqa: SLF001  likewise
    stops = [parse_stop(end) for end in ends]
    return BatchConsumption.over(ChannelDeliveries(lanes, layout, asked, None, stops))


def _position_of(info: ChannelInfo, point: ReadPoint, *, stable: bool) -> Boundary:
    position = point.stable if stable and point.stable is not None else point.position
    return position.boundary_of(replace(origin_of(info), created_tick=point.created_tick))
