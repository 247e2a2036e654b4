"""The blocking forms of a producer and of its transactions."""

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from types import EllipsisType, TracebackType
from typing import Self

from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.blocking.inbox import Inbox
from woodpecker.streaming.client.messages import (
    Keyed,
    Message,
    Payload,
    PropertyInput,
    Text,
    item_of,
)
from woodpecker.streaming.client.write import producer as producer_module
from woodpecker.streaming.client.write.conditions import Reads, Since, condition_of
from woodpecker.streaming.client.write.delays import with_delay
from woodpecker.streaming.core.values import Position


class Producer(Shown, Handle):
    """The blocking form of ``woodpecker.streaming.Producer``. It is thread-safe."""

    def __init__(self, inner: producer_module.Producer, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal
        self._inbox = Inbox(portal, inner._submissions, inner.ready)  # noqa: SLF001  not for users
        self._submit: Callable[..., None] = inner._submit  # noqa: SLF001  the same
        self._readiness, self._settings = inner._readiness, inner._settings  # noqa: SLF001  the same
        self._failed_keys = inner._failed_keys  # noqa: SLF001  the same

    @property
    def name(self) -> str | None:
        """The name that was given to ``Channel.producer``, or None."""
        return self._inner.name

    def open(self) -> Self:
        """Register the producer with the channel's leader. ``with`` calls this method."""
        self._portal.call(self._inner.open())
        return self

    def __enter__(self) -> Self:
        return self.open()

    send = mirror(producer_module.Producer.send)
    send_many = mirror(producer_module.Producer.send_many)
    delete = mirror(producer_module.Producer.delete)
    flush = mirror(producer_module.Producer.flush)

    def submit(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        unchanged_since: Since | EllipsisType = ...,
        reads: Reads = (),
        deliver_after_s: float | None = None,
    ) -> Future[Position]:
        """Queue one message, and return a future that gives its position once it is durable.

        If the queue is full, the call waits for room. It raises ``NotWritten`` while nobody has seen
        the failure of an earlier message with this key. Other errors are set on the future.
        """
        try:
            message, submit = item_of(payload, key, properties, type), self._submit
            if deliver_after_s is not None:
                (message,) = with_delay([message], deliver_after_s)
            if isinstance(message, Keyed):
                size_bytes = len(message.payload) + len(message.key) + message.pairs_bytes
            else:
                size_bytes = len(message) if isinstance(message, bytes) else message.size_bytes
            if unchanged_since is not ... or reads != ():
                condition = condition_of(unchanged_since, reads, 1, self._settings)
                submit = partial(submit, condition=condition)
                size_bytes += condition.size_bytes
        except Exception as error:  # noqa: BLE001  passed to whoever waits for the future
            return self._inbox.refuse(error)
        # A program that never looks at its futures would otherwise lose this key for good.
        if self._failed_keys.by_key and (unseen := self._failed_keys.error_for(message)):
            raise unseen
        return self._inbox.put(submit, message, size_bytes)

    def ready(self) -> None:
        """Wait until the queue has room. If the producer has ended, raise the reason.

        ``submit`` waits by itself, and does not need this call.
        """
        self._inbox.ready(is_doubtful=self._readiness.is_doubtful)

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """Return a transaction for ``with``. See ``woodpecker.streaming.Producer.transaction``."""
        return Transaction(self._inner.transaction(keep_alive_s=keep_alive_s), self._portal)

    def close(self) -> None:
        """Wait for all queued messages, and close. See ``woodpecker.streaming.Producer.close``."""
        self._portal.close_handle(self._inner.close)


class Transaction(Shown):
    """The blocking form of ``woodpecker.streaming.Transaction``. Use it in ``with``."""

    def __init__(self, inner: producer_module.Transaction, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def position(self) -> Position | None:
        """The position of the transaction's first message once it has committed, or None."""
        return self._inner.position

    send = mirror(producer_module.Transaction.send)
    send_many = mirror(producer_module.Transaction.send_many)

    def __enter__(self) -> Self:
        self._portal.call(self._inner.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._portal.close_handle(lambda: self._inner.__aexit__(kind, error, trace))
