"""The lifecycle that the server sides of Produce, Consume and Work streams share."""

import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from math import inf

from woodpecker.base.runtime.scheduler import Account, Kind
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.frames import Closed, Moved
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.ports import PromptStream, Stream

# A turn takes several iterations of the event loop, so one frame in each would be too slow. A stream
# that needs its next turn within this time also pays for further frames, up to that cost.
BUSY_MS, MOST_AHEAD_US = 50, 1_000

_log = logging.getLogger("woodpecker.streaming")


class ServedStream[Down, Up](ABC):
    """A client's stream to a leader. One task receives its frames while another sends the outbox."""

    def __init__(
        self, leader: PchannelLeader, stream: Stream[Down | Moved | Closed, Up], kind: str
    ) -> None:
        self._leader = leader
        self._stream = stream
        self._kind = kind
        self._channel_authorizer = ChannelAuthorizer(leader.context.authorizer)
        self._outbox = Outbox(stream, leader.context.budget.memory)
        self._scope = Scope(leader.runtime, on_failure=lambda _: self._abort())
        self._scheduler, self._account = leader.context.scheduler, Account()
        self._prepaid_us = self._ahead_us = 0
        self._turn_ms = -inf  # when its last turn began

    def leave(self, last: Moved) -> None:
        """End the stream because the leader has stopped."""
        self._outbox.end(last, Closed())

    def tell_rate(self, rate_bytes_s: int) -> None:  # noqa: B027  most streams have no rate
        """Ignore the produce rate, which concerns only Produce streams."""

    async def _run(self, ready: Down) -> None:
        """Send ``ready`` and serve until the outbox ends. The caller then cancels ``_receiving``."""
        self._outbox.put(ready)
        number = self._leader.join(self)
        name = f"receive a {self._kind} stream"
        self._scope.background(self._receive_to_the_end(), name)
        try:
            await self._outbox.run()
        finally:
            self._leader.part(number)

    async def _receive_to_the_end(self) -> None:
        try:
            await self._receive_all()
        except Exception as error:  # noqa: BLE001  the log says why, the client sees a cut
            self._fail(error)

    def _abort(self) -> None:
        """End the stream after a bug in one of its tasks, so that the client opens another."""
        self._stream.cut()
        self._outbox.end()

    def _fail(self, error: Exception) -> None:
        # A refusal means that the client has disconnected.
        if not isinstance(error, Refused):
            _log.error("a %s stream of %s failed", self._kind, self._leader.name, exc_info=error)
            self._stream.cut()
        self._outbox.end()

    def _start_at_once(self, kind: Kind, cost_us: int) -> bool:
        """Pay for a frame if it need not wait for a turn. Otherwise return False."""
        if self._scheduler.has_room:
            self._scheduler.charge(kind, cost_us, self._account)
        elif self._prepaid_us >= cost_us:
            self._prepaid_us -= cost_us
        else:
            return False
        return True

    async def _wait_for_turn(self, kind: Kind, cost_us: int) -> None:
        """Wait until a frame may be handled that could not start at once."""
        clock = self._leader.runtime.monotonic_ms
        is_busy = clock() - self._turn_ms < BUSY_MS
        self._ahead_us = min(2 * self._ahead_us + cost_us, MOST_AHEAD_US) if is_busy else 0
        await self._scheduler.turn(kind, cost_us + self._ahead_us, self._account)
        self._prepaid_us, self._turn_ms = self._ahead_us, clock()

    def _receiver(self) -> Callable[[], Awaitable[Up | None]]:
        """Return the function that gives the next frame which ``_take_at_once`` has not taken."""
        if not isinstance(self._stream, PromptStream):
            return self._stream.receive
        # The transport's callbacks do not run with this stream's principal.
        run: Callable[..., bool] = copy_context().run
        handle = partial(run, self._try_at_once)
        return partial(self._stream.receive_or_pass, handle)

    def _try_at_once(self, frame: Up) -> bool:
        try:
            return self._take_at_once(frame)
        except Exception as error:  # noqa: BLE001  the log says why, the client sees a cut
            self._stream.cut()
            self._fail(error)
            return True

    def _take_at_once(self, frame: Up) -> bool:
        """Handle a frame if that needs no wait. Otherwise do nothing, and return False."""
        del frame
        return False

    @abstractmethod
    async def _receive_all(self) -> None:
        """Handle the client's frames until it closes the stream, and see that the outbox ends."""
