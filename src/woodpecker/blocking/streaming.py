"""The streaming API without asyncio. It has the same calls, and each waits for its result.

    with woodpecker.blocking.streaming.connect("localhost:7300") as client:
        channel = client.create_channel("orders", exist_ok=True)
        with channel.producer() as producer:
            producer.send(b"paid")
        for message in channel.consume(): ...

``woodpecker.blocking`` describes how threads, futures and ``KeyboardInterrupt`` behave.
"""

import functools
import os
import threading
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from contextlib import suppress
from types import EllipsisType
from typing import (
    Any,
    Concatenate,
    Literal,
    Self,
    overload,
)

from woodpecker import blocking
from woodpecker.app import streaming
from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.arrow import mirror_stream
from woodpecker.blocking.channel_replica import ChannelReplica, log_and_runner
from woodpecker.blocking.consumers import (
    Consumption,
    SharedSubscription,
    Subscription,
    blocking_subscription,
)
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.blocking.producer import Producer, Transaction
from woodpecker.blocking.replica import FunctionsInThread
from woodpecker.errors import Closed
from woodpecker.log.replicas.replica_base import UseFile, UseFolder
from woodpecker.streaming import standalone as standalone_module
from woodpecker.streaming.client import channel as channel_module
from woodpecker.streaming.client import client as client_module
from woodpecker.streaming.client.messages import (
    Message,
    Text,
    TickSignal,
)
from woodpecker.streaming.client.policy import Compaction
from woodpecker.streaming.client.read.bounds import StartInput, StartsInput, StopInput
from woodpecker.streaming.client.replicas.options import ReplicaOptions, Until
from woodpecker.streaming.client.replicas.replica import ApplyList
from woodpecker.streaming.core.values import ANYTHING, Where

__all__ = [
    "Channel",
    "ChannelReplica",
    "Consumption",
    "Producer",
    "SharedSubscription",
    "Standalone",
    "StreamingClient",
    "Subscription",
    "Transaction",
    "connect",
]


def connect(
    addresses: str | Sequence[str],
    *,
    timeout_s: float = client_module.TIMEOUT_S,
    name: str = "",
    secret: str | bytes | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    tls_ca: str | os.PathLike[str] | None = None,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    key: str | None = None,
    key_file: str | os.PathLike[str] | None = None,
    token: str | Callable[[], str] | None = None,
    token_file: str | os.PathLike[str] | None = None,
) -> StreamingClient:
    """Return a client to use in ``with``. See ``woodpecker.streaming.connect``."""

    async def make() -> client_module.StreamingClient:
        return streaming.connect(
            addresses,
            timeout_s=timeout_s,
            name=name,
            secret=secret,
            secret_file=secret_file,
            tls_ca=tls_ca,
            tls_cert=tls_cert,
            tls_key=tls_key,
            key=key,
            key_file=key_file,
            token=token,
            token_file=token_file,
        )

    portal = Portal()  # what it is made of may belong to a loop from the start
    try:
        return StreamingClient(portal.call(make()), portal, owns_portal=True)
    except BaseException:
        portal.close()
        raise


class Standalone(Handle):
    """The blocking form of ``woodpecker.streaming.Standalone``, a service in your program.

    Args:
        store: An open ``woodpecker.blocking.Client``. You remain responsible for closing it.
    """

    def __init__(
        self, store: blocking.Client, *, mode: str | None = None, kafka_port: int | None = None
    ) -> None:
        self._inner = standalone_module.Standalone(store._inner, mode=mode, kafka_port=kafka_port)  # noqa: SLF001  what it stands for
        self._portal = store._portal  # noqa: SLF001  one loop for all of them
        self._has_left = False

    @property
    def address(self) -> str:
        """The address for ``connect`` in other processes of this user."""
        return self._inner.address

    @property
    def host_pid(self) -> int | None:
        """The id of the process that runs the service, or None while another is taking over."""
        return self._inner.host_pid

    @property
    def bootstrap_servers(self) -> str:
        """The address for Kafka clients, if the service has a ``kafka_port``."""
        return self._inner.bootstrap_servers

    def connect(
        self, *, timeout_s: float = client_module.TIMEOUT_S, name: str = ""
    ) -> StreamingClient:
        """Return a client of this service. Close it before you leave the service."""
        self._inner.require_running()

        async def make() -> client_module.StreamingClient:
            return self._inner.connect(timeout_s=timeout_s, name=name)

        return StreamingClient(self._portal.call(make()), self._portal, owns_portal=False)

    def __enter__(self) -> Self:
        self._portal.call(self._inner.__aenter__())
        self._portal.close_on_exit(self._leave)
        return self

    def close(self) -> None:
        """Stop the service. The end of a ``with`` block calls this method."""
        self._portal.close_handle(self._leave)

    async def _leave(self) -> None:
        if not self._has_left:
            self._has_left = True
            await self._inner.__aexit__(None, None, None)


def _opening[**P](
    method: Callable[
        Concatenate[client_module.StreamingClient, P], Coroutine[Any, Any, channel_module.Channel]
    ],
) -> Callable[Concatenate[StreamingClient, P], Channel]:
    """Return the blocking form of a method of the client that returns a channel."""
    blocking_method = mirror(method)

    def call(self: StreamingClient, /, *args: P.args, **kwargs: P.kwargs) -> Channel:
        return Channel(blocking_method(self, *args, **kwargs), self._portal)

    functools.update_wrapper(call, method)
    return call


class StreamingClient(Shown, Handle):
    """The blocking form of ``woodpecker.streaming.StreamingClient``. It is thread-safe."""

    def __init__(
        self, inner: client_module.StreamingClient, portal: Portal, *, owns_portal: bool
    ) -> None:
        self._inner = inner
        self._portal = portal
        self._owns_portal = owns_portal
        portal.close_on_exit(inner.close)
        self._lock = threading.Lock()

    def open(self) -> Self:
        """Start to discover the service's members. ``with`` calls this method."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    def close(self) -> None:
        """Close the client and its thread. See ``woodpecker.streaming.StreamingClient.close``."""
        with self._lock, suppress(Closed):
            try:
                self._portal.call(self._inner.close())
            finally:
                if self._owns_portal:
                    self._portal.close()

    @property
    def trouble(self) -> str:
        """The reason why a call is being retried, or an empty string if there is none."""
        return self._inner.trouble

    create_channel = _opening(client_module.StreamingClient.create_channel)
    open_channel = _opening(client_module.StreamingClient.open_channel)
    alter_channel = _opening(client_module.StreamingClient.alter_channel)

    def create_channels(
        self,
        names: Iterable[str],
        *,
        exist_ok: bool = False,
        retention_age_s: int | None = None,
        attributes: dict[str, str] | None = None,
        partitions: int = 1,
        own_log: bool = False,
        compact: bool | Compaction = False,
        retention_bytes: int | None = None,
        protected: bool = False,
        mode: str | None = None,
        expire_after_s: int | None = None,
    ) -> list[Channel]:
        """Create many channels. See ``woodpecker.streaming.StreamingClient.create_channels``."""
        work = self._inner.create_channels(
            names,
            exist_ok=exist_ok,
            retention_age_s=retention_age_s,
            attributes=attributes,
            partitions=partitions,
            own_log=own_log,
            compact=compact,
            retention_bytes=retention_bytes,
            protected=protected,
            mode=mode,
            expire_after_s=expire_after_s,
        )
        return [Channel(made, self._portal) for made in self._portal.call(work)]

    list_channels = mirror(client_module.StreamingClient.list_channels)
    describe_channels = mirror(client_module.StreamingClient.describe_channels)
    replicas = mirror(client_module.StreamingClient.replicas)
    delete_channel = mirror(client_module.StreamingClient.delete_channel)
    delete_channels = mirror(client_module.StreamingClient.delete_channels)
    broadcast = mirror(client_module.StreamingClient.broadcast)


class Channel(Shown):
    """The blocking form of ``woodpecker.streaming.Channel``, a handle to a channel."""

    def __init__(self, inner: channel_module.Channel, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def name(self) -> str:
        """The name of the channel."""
        return self._inner.name

    @property
    def attributes(self) -> dict[str, str]:
        """Your own keys and values, as stored with the channel."""
        return self._inner.attributes

    @property
    def partitions(self) -> int:
        """The number of partitions that the handle covers. It rises when the channel grows."""
        return self._inner.partitions

    @property
    def partition_number(self) -> int:
        """The number of the partition, such as 3 for ``orders:3``. It is 0 for a whole channel."""
        return self._inner.partition_number

    @property
    def own_log(self) -> bool:
        """Whether each partition has a log of its own."""
        return self._inner.own_log

    @property
    def mode(self) -> str | None:
        """The mode that the channel was created with, or None if it follows the cluster's."""
        return self._inner.mode

    @property
    def settings_withheld(self) -> bool:
        """Whether settings and attributes appear as unset, for lack of ``describe-configs``."""
        return self._inner.settings_withheld

    @property
    def retention_age_s(self) -> int | None:
        """How long messages are kept, or None if there is no limit."""
        return self._inner.retention_age_s

    @property
    def retention_bytes(self) -> int | None:
        """The size limit of each partition, or None."""
        return self._inner.retention_bytes

    @property
    def compaction(self) -> Compaction | None:
        """The compaction settings, or None if the channel is not compacted."""
        return self._inner.compaction

    @property
    def protected(self) -> bool:
        """Whether the service refuses to delete the channel."""
        return self._inner.protected

    @property
    def expire_after_s(self) -> int | None:
        """The time without a write after which the channel is deleted, or None if it never is."""
        return self._inner.expire_after_s

    @property
    def vcid(self) -> int:
        """The channel's number, which is never given to another channel."""
        return self._inner.vcid

    @property
    def pchannel(self) -> str:
        """The name of the log that holds the channel."""
        return self._inner.pchannel

    def partition(self, number: int) -> Channel:
        """Return a handle to one partition. Partitions are numbered from 0."""
        return Channel(self._inner.partition(number), self._portal)

    def partition_of(self, key: Text) -> int:
        """Return the number of the partition to which the channel's producers send a key."""
        return self._inner.partition_of(key)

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
        snapshots: blocking.Log | None = None,
        skip_barriers: Collection[int] = (),
        accept_growth: bool = False,
    ) -> ChannelReplica:
        """Rebuild your state, and keep it up to date. See ``woodpecker.streaming.Channel.replica``."""
        log, run = log_and_runner(snapshots)
        options = ReplicaOptions(
            name=name, folder=folder, resume=resume, until=until, seed=seed, trim=trim,
            snapshot_every=snapshot_every, snapshot_every_s=snapshot_every_s,
            keep_snapshots=keep_snapshots, keep_history_s=keep_history_s, snapshots=log,
            skip_barriers=skip_barriers, accept_growth=accept_growth, run=run,
        )  # fmt: skip
        functions = FunctionsInThread(apply, save, load, checkpoint=checkpoint, restore=restore)
        inner = channel_module.replica_of(self._inner, functions, options)
        return ChannelReplica(self._portal.call(inner.open()), self._portal)

    def producer(self, name: str | None = None, *, queue_max_bytes: int | None = None) -> Producer:
        """Return a producer to use in ``with``. See ``woodpecker.streaming.Channel.producer``."""
        return Producer(self._inner.producer(name, queue_max_bytes=queue_max_bytes), self._portal)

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
        """Return an iterator over messages. See ``woodpecker.streaming.Channel.consume``."""
        inner = self._inner.consume(
            start, end=end, where=where, ticks=ticks, credit_bytes=credit_bytes
        )
        return Consumption(inner, self._portal)

    @overload
    def consume_batches(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: Literal[False] = False,
        credit_bytes: int | None = None,
    ) -> Consumption[list[Message]]: ...

    @overload
    def consume_batches(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool,
        credit_bytes: int | None = None,
    ) -> Consumption[list[Message] | TickSignal]: ...

    def consume_batches(
        self,
        start: StartsInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool = False,
        credit_bytes: int | None = None,
    ) -> Consumption[Any]:
        """Iterate over lists of messages. See ``woodpecker.streaming.Channel.consume_batches``."""
        inner = self._inner.consume_batches(
            start, end=end, where=where, ticks=ticks, credit_bytes=credit_bytes
        )
        return Consumption(inner, self._portal)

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
        """Return a subscription for ``with``. See ``woodpecker.streaming.Channel.subscribe``."""
        inner = self._inner.subscribe(
            cursor,
            shared=shared,
            start=start,
            where=where,
            ack_wait_s=ack_wait_s,
            max_deliveries=max_deliveries,
            dead_letters=dead_letters,
            ordered=ordered,
            prefetch=prefetch,
        )
        return blocking_subscription(inner, self._portal)

    to_arrow = mirror_stream(channel_module.Channel.to_arrow)
    to_iceberg = mirror(channel_module.Channel.to_iceberg)
    subscriptions = mirror(channel_module.Channel.subscriptions)
    describe_queue = mirror(channel_module.Channel.describe_queue)
    alter_queue = mirror(channel_module.Channel.alter_queue)
    redrive = mirror(channel_module.Channel.redrive)
    lag = mirror(channel_module.Channel.lag)
    reset_subscription = mirror(channel_module.Channel.reset_subscription)
    count = mirror(channel_module.Channel.count)
    last = mirror(channel_module.Channel.last)
    finish = mirror(channel_module.Channel.finish)
    is_finished = mirror(channel_module.Channel.is_finished)
    trim = mirror(channel_module.Channel.trim)
    delete_subscription = mirror(channel_module.Channel.delete_subscription)
    replicas = mirror(channel_module.Channel.replicas)
    delete_replica = mirror(channel_module.Channel.delete_replica)
    read_point = mirror(channel_module.Channel.read_point)
