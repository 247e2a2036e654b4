"""The blocking form of a replica, whose functions run in a thread of their own."""

import asyncio
import inspect
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from functools import partial
from typing import Any

from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.threads import Threads
from woodpecker.blocking.facade import Handle, Shown, mirror
from woodpecker.errors import InvalidRequest
from woodpecker.log.replicas import replica
from woodpecker.log.replicas.replica_base import StateFunctions, UseFile, UseFolder

# A call that a thread hands to the event loop runs in a copy of that thread's context.
_running = ContextVar["FunctionsInThread | None"]("the replica that owns this thread", default=None)


class FunctionsInThread(StateFunctions):
    """Keeps slow functions from delaying the client's appends and heartbeats."""

    def __init__(
        self,
        apply: Callable[[Any], object],
        save: UseFile | None,
        load: UseFile | None,
        *,
        checkpoint: UseFolder | None = None,
        restore: UseFolder | None = None,
    ) -> None:
        super().__init__(apply, save, load, checkpoint=checkpoint, restore=restore)
        self.loads_in_thread = True
        # One thread keeps the calls in order, even if the caller of one has been interrupted.
        self._thread = Threads("woodpecker-replica", 1)
        self._is_stopped = False

    @property
    def is_caller(self) -> bool:
        return _running.get() is self

    async def apply_all(self, items: Iterable[object]) -> object:
        try:
            return await self._thread.run(partial(self._apply_all, items))
        except asyncio.CancelledError:
            # The replica is closing, and must not change the state after that.
            self._is_stopped = True
            await self._thread.run(lambda: None)
            raise

    async def use_file(self, function: Callable[[Any], object], file: object) -> object:
        try:
            return await self._thread.run(partial(self._use_file, function, file))
        except asyncio.CancelledError:
            # The file must stay open until the function has returned.
            await self._thread.run(lambda: None)
            raise

    def _use_file(self, function: Callable[[Any], object], file: object) -> object:
        _running.set(self)
        return _call(function, file)

    def _apply_all(self, items: Iterable[object]) -> object:
        _running.set(self)
        result = None
        for item in items:
            if self._is_stopped:
                break
            result = _call(self.apply, item)
        return result


def _call[T](function: Callable[[T], object], argument: T) -> object:
    try:
        result = function(argument)
    except (StopIteration, SystemExit) as error:
        # A future cannot carry the first, and the second would stop the client's event loop.
        raise RuntimeError(f"{function!r} raised {error!r}") from error
    if result is not None and inspect.iscoroutine(result):
        result.close()
        raise InvalidRequest(
            f"the blocking API cannot await {function!r}: pass a plain function, or use "
            "woodpecker.connect"
        )
    return result


class Replica(Shown, Handle):
    """The blocking form of ``woodpecker.Replica``. It is thread-safe.

    Your functions run one at a time in a background thread. Use a lock of your own if other threads
    must not see the state in the middle of a call.
    """

    def __init__(self, inner: replica.Replica, portal: Portal) -> None:
        self._inner = inner
        self._portal = portal

    @property
    def next_seq(self) -> int:
        """The seq of the next entry to apply. The state contains all earlier entries."""
        return self._inner.next_seq

    @property
    def ended_by(self) -> BaseException | None:
        """The error that ended this replica, or None if there has been none."""
        return self._inner.ended_by

    @property
    def snapshot_error(self) -> Exception | None:
        """The error of the last automatic snapshot, or None if a snapshot has succeeded since."""
        return self._inner.snapshot_error

    wait_for = mirror(replica.Replica.wait_for)
    catch_up = mirror(replica.Replica.catch_up)
    snapshot = mirror(replica.Replica.snapshot)

    def close(self) -> None:
        """Finish an automatic snapshot that has begun, and stop. A second call has no effect."""
        self._portal.close_handle(self._inner.close)
