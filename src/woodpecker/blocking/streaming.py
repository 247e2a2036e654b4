"""The streaming service without asyncio: the same calls, each waiting for its answer.

    with woodpecker.blocking.streaming.connect("localhost:7200") as client:
        channel = client.create_channel("orders", exist_ok=True)
        with channel.producer() as producer:
            producer.send(b"paid")
        for message in channel.consume(): ...

One event loop runs in one background thread per client; all handles of a client share it and may be used by
many threads. A ``KeyboardInterrupt`` while waiting cancels the call, as cancelling does there.
"""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from types import TracebackType
from typing import Any, Concatenate, Literal, ParamSpec, Self, overload

from woodpecker import blocking
from woodpecker.app import streaming
from woodpecker.blocking.arrow import mirror_stream
from woodpecker.blocking.facade import Handle, Inbox, Shown, Walk, mirror
from woodpecker.blocking.subscriptions import (
    SharedSubscription,
    Subscription,
    blocking_subscription,
)
from woodpecker.errors import Closed
from woodpecker.runtime.portal import Portal
from woodpecker.streaming import standalone as standalone_module
from woodpecker.streaming.client import channel as channel_module
from woodpecker.streaming.client import client as client_module
from woodpecker.streaming.client import producer as producer_module
from woodpecker.streaming.client import transactions as transaction_module
from woodpecker.streaming.client.messages import (
    Message,
    Payload,
    PropertyInput,
    Text,
    TickSignal,
)
from woodpecker.streaming.client.places import StartInput, StopInput
from woodpecker.streaming.client.policy import Compaction
from woodpecker.streaming.core.values import ANYTHING, Position, Where

__all__ = [
    "Channel",
    "Producer",
    "SharedSubscription",
    "Standalone",
    "StreamingClient",
    "Subscription",
    "Transaction",
    "connect",
]

P = ParamSpec("P")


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
) -> StreamingClient:
    """Connect to a service; use it in ``with``. Arguments and errors: ``woodpecker.streaming.connect``."""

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
        )

    portal = Portal()  # what it is made of may belong to a loop from the start
    try:
        return StreamingClient(portal.call(make()), portal, owns_portal=True)
    except BaseException:
        portal.close()
        raise


class Standalone(Handle):
    """A whole service in this process, over a store; see ``woodpecker.streaming.Standalone``.

    Args:
        store: an open ``woodpecker.blocking.Client``, which stays the caller's.
    """

    def __init__(self, store: blocking.Client, *, mode: str | None = None) -> None:
        self._inner = standalone_module.Standalone(store._inner, mode=mode)  # noqa: SLF001  what it stands for
        self._portal = store._portal  # noqa: SLF001  one loop for all of them
        self._has_left = False

    def connect(
        self, *, timeout_s: float = client_module.TIMEOUT_S, name: str = ""
    ) -> StreamingClient:
        """A client of this service; close it before the service."""

        async def make() -> client_module.StreamingClient:
            return self._inner.connect(timeout_s=timeout_s, name=name)

        return StreamingClient(self._portal.call(make()), self._portal, owns_portal=False)

    def __enter__(self) -> Self:
        self._portal.call(self._inner.__aenter__())
        self._portal.leave_by(self._leave)
        return self

    def close(self) -> None:
        """Stop the service. Called by ``with``."""
        self._portal.let_go(self._leave)

    async def _leave(self) -> None:
        if not self._has_left:
            self._has_left = True
            await self._inner.__aexit__(None, None, None)


def _opening(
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
    """A connection to a service, see ``woodpecker.streaming.StreamingClient``. Safe from many threads."""

    def __init__(
        self, inner: client_module.StreamingClient, portal: Portal, *, owns_portal: bool
    ) -> None:
        self._inner = inner
        self._portal = portal
        self._owns_portal = owns_portal
        portal.leave_by(inner.close)
        self._lock = threading.Lock()

    def open(self) -> Self:
        """Begin to follow who serves what; called by ``with``. Idempotent."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    def close(self) -> None:
        """Let go of everything, end its thread. Idempotent. Close producers before."""
        with self._lock, suppress(Closed):
            try:
                self._portal.call(self._inner.close())
            finally:
                if self._owns_portal:
                    self._portal.close()

    @property
    def trouble(self) -> str:
        """What keeps a call from its answer, in words, while it is tried again; "": nothing now."""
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
    ) -> list[Channel]:
        """Create many channels, see ``woodpecker.streaming.StreamingClient.create_channels``."""
        work = self._inner.create_channels(
            names,
            exist_ok=exist_ok,
            retention_age_s=retention_age_s,
            attributes=attributes,
            partitions=partitions,
            own_log=own_log,
            compact=compact,
            retention_bytes=retention_bytes,
        )
        return [Channel(made, self._portal) for made in self._portal.call(work)]

    list_channels = mirror(client_module.StreamingClient.list_channels)
    delete_channel = mirror(client_module.StreamingClient.delete_channel)
    broadcast = mirror(client_module.StreamingClient.broadcast)


class Channel(Shown):
    """One named channel, see ``woodpecker.streaming.Channel``."""

    def __init__(self, inner: channel_module.Channel, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def name(self) -> str:
        """Its name."""
        return self._inner.name

    @property
    def attributes(self) -> dict[str, str]:
        """Free-form text kept with it."""
        return self._inner.attributes

    @property
    def partitions(self) -> int:
        """How many there were when it was opened."""
        return self._inner.partitions

    @property
    def partition_number(self) -> int:
        """3 for the partition ``orders:3``, and 0 for a whole channel."""
        return self._inner.partition_number

    @property
    def own_log(self) -> bool:
        """Whether each partition has a log to itself."""
        return self._inner.own_log

    @property
    def retention_age_s(self) -> int | None:
        """How long messages are kept; None means without limit."""
        return self._inner.retention_age_s

    @property
    def retention_bytes(self) -> int | None:
        """The size limit of each partition, or None."""
        return self._inner.retention_bytes

    @property
    def compaction(self) -> Compaction | None:
        """The settings by which it is compacted, or None."""
        return self._inner.compaction

    @property
    def vcid(self) -> int:
        """Its number, which is never used again."""
        return self._inner.vcid

    @property
    def pchannel(self) -> str:
        """The log that it shares with other channels."""
        return self._inner.pchannel

    def partition(self, number: int) -> Channel:
        """One of them, as a channel."""
        return Channel(self._inner.partition(number), self._portal)

    def producer(self, name: str | None = None) -> Producer:
        """A producer, for ``with``; see ``woodpecker.streaming.Channel.producer``."""
        return Producer(self._inner.producer(name), self._portal)

    @overload
    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: Literal[False] = False,
        credit_bytes: int | None = None,
    ) -> Walk[Message]: ...

    @overload
    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool,
        credit_bytes: int | None = None,
    ) -> Walk[Message | TickSignal]: ...

    def consume(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        ticks: bool = False,
        credit_bytes: int | None = None,
    ) -> Walk[Any]:
        """Messages one by one, see ``woodpecker.streaming.Channel.consume``."""
        inner = self._inner.consume(
            start, end=end, where=where, ticks=ticks, credit_bytes=credit_bytes
        )
        return Walk(inner, self._portal)

    def consume_batches(
        self,
        start: StartInput = "earliest",
        *,
        end: StopInput = None,
        where: Where = ANYTHING,
        credit_bytes: int | None = None,
    ) -> Walk[list[Message]]:
        """Messages in lists, see ``woodpecker.streaming.Channel.consume_batches``."""
        inner = self._inner.consume_batches(start, end=end, where=where, credit_bytes=credit_bytes)
        return Walk(inner, self._portal)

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
        """Consume under a name, for ``with``; see ``woodpecker.streaming.Channel.subscribe``."""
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
    subscriptions = mirror(channel_module.Channel.subscriptions)
    describe_queue = mirror(channel_module.Channel.describe_queue)
    alter_queue = mirror(channel_module.Channel.alter_queue)
    redrive = mirror(channel_module.Channel.redrive)
    lag = mirror(channel_module.Channel.lag)
    reset_subscription = mirror(channel_module.Channel.reset_subscription)
    count = mirror(channel_module.Channel.count)
    trim = mirror(channel_module.Channel.trim)
    delete_subscription = mirror(channel_module.Channel.delete_subscription)
    read_point = mirror(channel_module.Channel.read_point)


class Producer(Shown, Handle):
    """A producer of one channel, see ``woodpecker.streaming.Producer``. Safe from many threads."""

    def __init__(self, inner: producer_module.Producer, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal
        self._inbox = Inbox(portal)

    @property
    def name(self) -> str | None:
        """Its name, if it was given one."""
        return self._inner.name

    def open(self) -> Self:
        """Get a session; called by ``with``. Idempotent."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    send = mirror(producer_module.Producer.send)
    send_many = mirror(producer_module.Producer.send_many)
    delete = mirror(producer_module.Producer.delete)
    flush = mirror(producer_module.Producer.flush)
    ready = mirror(producer_module.Producer.ready)

    def submit(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
    ) -> Future[Position]:
        """Put one message in the queue; the future gives its position once it is durable.

        What ``woodpecker.streaming.Producer.submit`` would raise, the future raises here: Overloaded for a
        full queue too (``ready()`` waits for room).
        """
        submit = functools.partial(
            self._inner.submit, payload, key=key, properties=properties, type=type
        )
        return self._inbox.put(submit)

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """A transaction, for ``with``; see ``woodpecker.streaming.Producer.transaction``."""
        return Transaction(self._inner.transaction(keep_alive_s=keep_alive_s), self._portal)

    def close(self) -> None:
        """Wait for all that was put in, and let go. Idempotent."""
        self._portal.let_go(self._inner.close)


class Transaction(Shown):
    """Messages that stand or fall together, see ``woodpecker.streaming.Transaction``."""

    def __init__(self, inner: transaction_module.Transaction, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def position(self) -> Position | None:
        """Of its first message, once committed."""
        return self._inner.position

    send = mirror(transaction_module.Transaction.send)
    send_many = mirror(transaction_module.Transaction.send_many)

    def __enter__(self) -> Self:
        self._portal.call(self._inner.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._portal.let_go(lambda: self._inner.__aexit__(kind, error, trace))
