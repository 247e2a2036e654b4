"""The blocking forms of a channel's readers and subscriptions."""

# ruff: noqa: SLF001  the asynchronous classes keep these calls from their users

import inspect
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NoReturn, Self

from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.blocking.iterators import Taking, Walk, call_or_undo
from woodpecker.blocking.runner import NEEDS_ASYNCIO, Runs, run_in_threads
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.queues import shared
from woodpecker.streaming.client.queues.runner import MAX_RETRY_DELAY_S, RETRY_DELAY_S, Plan, Taken
from woodpecker.streaming.client.queues.worker import SharedMessage
from woodpecker.streaming.client.read import deliveries
from woodpecker.streaming.client.subscriptions import subscription as subscription_module
from woodpecker.streaming.core.values import Boundary, Position


class Consumption[T](Walk[T]):
    """The blocking form of ``woodpecker.streaming.Consumption`` and ``BatchConsumption``.

    One thread at a time may iterate, and any other may call ``catch_up``.
    """

    def catch_up(
        self, point: Position | str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the loop over this reader has handled every message before a read point."""
        assert isinstance(self._inner, deliveries.Consumption | deliveries.BatchConsumption)
        self._portal.call(self._inner.catch_up(point, timeout_s=timeout_s))

    def positions(self) -> list[Boundary]:
        """Return a boundary for each partition, directly after all that the iterator has yielded."""
        assert isinstance(self._inner, deliveries.Consumption | deliveries.BatchConsumption)
        return self._portal.call(self._inner.positions())


class Subscription(Shown, Handle, Taking[Message]):
    """The blocking form of ``woodpecker.streaming.Subscription``.

    Only one thread may iterate, but any number may acknowledge. It stays usable after a
    ``KeyboardInterrupt``.
    """

    def __init__(self, inner: subscription_module.Subscription, portal: Portal) -> None:
        super().__init__(portal, inner._take)
        self._inner = inner

    # Type checkers would accept every misspelt attribute if they saw this method.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            # A copy that is being made has no attributes yet.
            raise subscription_module.missing_attribute(vars(self).get("_inner"), name)

    def open(self) -> Self:
        """Create the subscription if it is new, and take it over. ``with`` calls this method."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    def _fetch(self) -> Message | None:
        if not self._portal.call(self._inner._fill()):
            raise StopIteration
        return self._take()

    @property
    def name(self) -> str:
        """The name of the subscription."""
        return self._inner.name

    @property
    def position(self) -> Boundary:
        """The position below which everything is acknowledged. The next consumer starts there."""

        async def look() -> Boundary:
            return self._inner.position

        return self._portal.call(look())

    @property
    def lag(self) -> int:
        """The number of log entries between ``position`` and the latest known end of the log."""

        async def look() -> int:
            return self._inner.lag

        return self._portal.call(look())

    def ack(self, message: Message | Position | str) -> None:
        """Acknowledge one message. See ``woodpecker.streaming.Subscription.ack``."""
        part = self._inner._part_of(message)
        if key := part.plain_key(message):
            self._portal.defer(part.record, key)
        else:
            self._portal.call(self._inner.ack(message))

    def ack_through(self, message: Message | Position | str) -> None:
        """Acknowledge a message and all earlier ones in its partition. It works like ``ack``."""
        part = self._inner._part_of(message)
        if key := part.plain_key(message):
            self._portal.defer(partial(part.record, is_through=True), key)
        else:
            self._portal.call(self._inner.ack_through(message))

    wait_until = mirror(subscription_module.Subscription.wait_until)
    catch_up = mirror(subscription_module.Subscription.catch_up)

    def close(self) -> None:
        """Store the acknowledgements and close the subscription. A second call has no effect."""
        self._portal.close_handle(self._inner.close)


class SharedSubscription(Shown, Handle, Taking[SharedMessage]):
    """One worker of a shared subscription, see ``woodpecker.streaming.SharedSubscription``.

    Any number of threads may iterate and acknowledge. The client's own thread keeps the connection
    alive and sends acknowledgements, however long a job takes.
    """

    def __init__(self, inner: shared.SharedSubscription, portal: Portal) -> None:
        super().__init__(portal, inner._take)
        self._inner = inner
        self._runs = Runs()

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

    def _fetch(self) -> SharedMessage:
        for message in call_or_undo(self._portal, self._inner._take_and_lend, self._inner._release):
            return message
        raise StopIteration

    def run(
        self,
        function: Callable[[SharedMessage], object],
        *,
        concurrency: int = 1,
        processes: int | None = None,
        timeout_s: float | None = None,
        retry_delay_s: float = RETRY_DELAY_S,
        max_retry_delay_s: float = MAX_RETRY_DELAY_S,
    ) -> None:
        """Call ``function`` with each message. See ``woodpecker.streaming.SharedSubscription.run``.

        With ``concurrency=1``, jobs run in the calling thread. Otherwise they run in a pool of
        threads, and a ``KeyboardInterrupt`` stops the subscription and waits for them. With
        ``processes``, it kills them. ``timeout_s`` always needs ``processes``.
        """
        inner, portal = self._inner, self._portal
        if processes is not None:
            work = inner.run(
                function,
                concurrency=concurrency,
                processes=processes,
                timeout_s=timeout_s,
                retry_delay_s=retry_delay_s,
                max_retry_delay_s=max_retry_delay_s,
            )
            portal.call(work)
            return
        plan = Plan(function, concurrency, timeout_s=timeout_s)
        if inspect.iscoroutinefunction(function):
            raise InvalidRequest(NEEDS_ASYNCIO)
        with self._runs.running():
            runner = portal.call(inner._start_runner(retry_delay_s, max_retry_delay_s))
            try:
                run_in_threads(portal, runner, self, plan.function, plan.concurrency)
            finally:
                portal.call(inner._end_runner(runner))
            self.flush()

    def stop(self) -> None:
        """Take no more messages, and let the running jobs finish. It is safe in a signal handler."""
        self._inner.stop()

    @property
    def is_stopped(self) -> bool:
        """Whether ``stop`` has been called, or the last job of a finished channel is done."""
        return self._inner.is_stopped

    def take(
        self, max_messages: int = 100, *, timeout_s: float | None = None
    ) -> list[SharedMessage]:
        """Return up to ``max_messages``. See ``woodpecker.streaming.SharedSubscription.take``."""
        take = partial(self._inner.take, max_messages, timeout_s=timeout_s)
        return call_or_undo(self._portal, take, self._inner._release)

    def ack(self, messages: Taken) -> None:
        """Acknowledge messages. See ``woodpecker.streaming.SharedSubscription.ack``."""
        if self._inner._is_plain(messages):
            self._portal.defer(self._inner._record_ack, messages)
        else:
            self._portal.call(self._inner.ack(messages))

    nack = mirror(shared.SharedSubscription.nack)
    extend = mirror(shared.SharedSubscription.extend)
    reject = mirror(shared.SharedSubscription.reject)
    flush = mirror(shared.SharedSubscription.flush)

    def close(self) -> None:
        """Wait until the acknowledgements are durable, and hand back all unfinished messages.

        If another thread is in ``run``, the call first stops that and waits for its jobs.
        """
        error = sys.exception()
        try:
            if self._portal.is_open and not self._portal.is_inside:
                self._runs.end(self.stop)
        finally:
            self._portal.close_handle(lambda: self._inner._close_after(error))


def blocking_subscription(
    inner: subscription_module.Subscription | shared.SharedSubscription, portal: Portal
) -> Subscription | SharedSubscription:
    """Wrap a subscription of either kind."""
    if isinstance(inner, shared.SharedSubscription):
        return SharedSubscription(inner, portal)
    return Subscription(inner, portal)
