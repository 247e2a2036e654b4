"""The blocking form of a channel's replica."""

from collections.abc import Callable
from typing import Any

from woodpecker import blocking
from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.errors import InvalidRequest
from woodpecker.log.handle import Log
from woodpecker.log.replicas.part_store import Run, run_here
from woodpecker.streaming.client.messages import Message, Payload, PropertyInput, Text
from woodpecker.streaming.client.replicas import replica
from woodpecker.streaming.client.replicas.transacting import Writes
from woodpecker.streaming.client.write.conditions import Reads
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.values import Boundary, Position


def log_and_runner(log: blocking.Log | None) -> tuple[Log | None, Run]:
    """Unwrap the log for snapshots, whose client has an event loop of its own."""
    if log is None:
        return None, run_here
    if not isinstance(log, blocking.Log):
        raise InvalidRequest(
            f"snapshots={log!r}: give a log, as create_log of woodpecker.blocking.connect returns it"
        )
    return log._inner, log._portal.wait  # noqa: SLF001  a class of this package


class ChannelReplica(Shown, Handle):
    """The blocking form of ``woodpecker.streaming.ChannelReplica``. It is thread-safe.

    Your functions run one at a time in a background thread. Use a lock of your own if other threads
    must not see the state in the middle of a call.
    """

    def __init__(self, inner: replica.ChannelReplica, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def positions(self) -> list[Boundary]:
        """A boundary for each partition. The state contains all messages below them."""
        return self._inner.positions

    @property
    def bookmark(self) -> str:
        """A string with those boundaries, which every replica of the channel accepts."""
        return self._inner.bookmark

    @property
    def is_finished(self) -> bool:
        """Whether the channel is finished, and its last message has been applied."""
        return self._inner.is_finished

    @property
    def ended_by(self) -> BaseException | None:
        """The error that ended this replica, or None if there has been none."""
        return self._inner.ended_by

    @property
    def snapshot_error(self) -> Exception | None:
        """The error of the last automatic snapshot, or None if a snapshot has succeeded since."""
        return self._inner.snapshot_error

    wait_for = mirror(replica.ChannelReplica.wait_for)
    catch_up = mirror(replica.ChannelReplica.catch_up)
    wait_finished = mirror(replica.ChannelReplica.wait_finished)
    snapshot = mirror(replica.ChannelReplica.snapshot)

    def execute(
        self,
        producer: blocking.streaming.Producer,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        timeout_s: float | None = None,
    ) -> Any:  # noqa: ANN401  it is whatever the user's function returns
        """Send one message, wait until it has been applied, and return its result.

        See ``woodpecker.streaming.ChannelReplica``.
        """
        inner = self._unwrap("execute", producer)
        call = self._inner.execute(
            inner, payload, key=key, properties=properties, type=type, timeout_s=timeout_s
        )
        return self._portal.call(call)

    def transact(
        self,
        producer: blocking.streaming.Producer,
        keys: Reads,
        function: Callable[[], Writes],
        *,
        timeout_s: float | None = None,
    ) -> list[Position]:
        """Write what ``function`` returns, unless its keys have changed. Then run it again.

        The function runs in the thread of ``apply``. See ``woodpecker.streaming.ChannelReplica``.
        """
        inner = self._unwrap("transact", producer)
        return self._portal.call(self._inner.transact(inner, keys, function, timeout_s=timeout_s))

    def _unwrap(self, method: str, producer: blocking.streaming.Producer) -> Producer:
        # Another client's producer belongs to another event loop.
        if getattr(producer, "_portal", None) != self._portal:
            raise InvalidRequest(f"{method} needs a producer of the same client, not {producer!r}")
        return producer._inner  # noqa: SLF001  a class of this package

    def close(self) -> None:
        """Finish an automatic snapshot that has begun, and stop. A second call has no effect."""
        self._portal.close_handle(self._inner.close)
