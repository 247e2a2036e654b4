"""The blocking forms of ordinary and shared subscriptions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Self

from woodpecker.blocking.facade import Handle, Over, Shown, mirror, next_of
from woodpecker.runtime.portal import Portal
from woodpecker.streaming.client import shared
from woodpecker.streaming.client import subscriptions as subscription_module
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.worker import SharedMessage
from woodpecker.streaming.core.values import Position


class Subscription(Shown, Handle, Iterator[Message]):
    """The blocking form of ``woodpecker.streaming.Subscription``.

    Only one thread may iterate, but any number may acknowledge. It stays usable after a
    ``KeyboardInterrupt``.
    """

    def __init__(self, inner: subscription_module.Subscription, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    def open(self) -> Self:
        """Create the subscription if it is new, and take it over. ``with`` calls this method."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    def __next__(self) -> Message:
        try:
            return self._portal.call(next_of(self._inner))
        except Over:
            raise StopIteration from None

    @property
    def name(self) -> str:
        """The name of the subscription."""
        return self._inner.name

    @property
    def position(self) -> Position:
        """The position below which everything is acknowledged. The next consumer starts there."""

        async def look() -> Position:
            return self._inner.position

        return self._portal.call(look())

    @property
    def lag(self) -> int:
        """The number of log entries between ``position`` and the latest known end of the log."""

        async def look() -> int:
            return self._inner.lag

        return self._portal.call(look())

    ack = mirror(subscription_module.Subscription.ack)
    ack_through = mirror(subscription_module.Subscription.ack_through)
    wait_until = mirror(subscription_module.Subscription.wait_until)

    def close(self) -> None:
        """Store the acknowledgements and close the subscription. A second call has no effect."""
        self._portal.let_go(self._inner.close)


class SharedSubscription(Shown, Handle, Iterator[SharedMessage]):
    """One worker of a shared subscription, see ``woodpecker.streaming.SharedSubscription``.

    Any number of threads may iterate and acknowledge. The client's own thread keeps the connection
    alive and sends acknowledgements, however long a job takes.
    """

    def __init__(self, inner: shared.SharedSubscription, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def name(self) -> str:
        """The name of the subscription."""
        return self._inner.name

    def open(self) -> Self:
        """Create the subscription if it is new, and join it. ``with`` calls this method."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    def __next__(self) -> SharedMessage:
        return self._portal.call(next_of(self._inner))

    take = mirror(shared.SharedSubscription.take)
    ack = mirror(shared.SharedSubscription.ack)
    nack = mirror(shared.SharedSubscription.nack)
    extend = mirror(shared.SharedSubscription.extend)
    reject = mirror(shared.SharedSubscription.reject)
    flush = mirror(shared.SharedSubscription.flush)

    def close(self) -> None:
        """Wait until the acknowledgements are durable, and hand back all unfinished messages."""
        self._portal.let_go(self._inner.close)


def blocking_subscription(
    inner: subscription_module.Subscription | shared.SharedSubscription, portal: Portal
) -> Subscription | SharedSubscription:
    """Wrap a subscription of either kind."""
    if isinstance(inner, shared.SharedSubscription):
        return SharedSubscription(inner, portal)
    return Subscription(inner, portal)
