"""Tracking of the requests that are in flight on one link."""

import asyncio
import heapq
from functools import partial

from msgspec import Struct

from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.formats.messages import Request
from woodpecker.log.rpc.base import Answer, ResponseCallback

COARSE_MS, FINE_MS = 100, 5  # deadlines are rounded up to these, so that many coincide
FINE_BELOW_MS = 1_000


class _Call(Struct, frozen=True):
    told: ResponseCallback
    request: type[Request]
    timeout_ms: int
    ending: dict[int, None]  # the numbers of all calls with the same deadline


class Calls:
    """Numbers requests, matches responses to their callers and times them out with one timer.

    Use it on one event loop.

    Attributes:
        peer: the name of the other side, for error messages.
        next_number: the number that the next request will get.
    """

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, _Call] = {}
        self.next_number = 1
        self._deadlines: dict[int, dict[int, None]] = {}  # in ms of the loop's clock
        self._order: list[int] = []  # a heap of these moments
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def begin(self, request: Request, timeout_ms: int, told: ResponseCallback) -> int:
        """Number a request. ``told`` gets the response, or Unavailable after ``timeout_ms``."""
        number = self.next_number
        self.next_number = number + 1
        ending = self._ending(timeout_ms)
        ending[number] = None
        self._waiting[number] = _Call(told, type(request), timeout_ms, ending)
        return number

    def answered(self, number: int, answer: Answer) -> None:
        """Deliver the response to request ``number``, or ignore it if it is too late."""
        call = self._waiting.pop(number, None)
        if call is None:
            return
        del call.ending[number]
        self._tell(call.told, answer)

    def refuse(self, told: ResponseCallback, error: WoodpeckerError) -> None:
        """Fail a request that cannot be sent.

        Its callback runs in a later iteration of the loop.
        """
        self._loop.call_soon(told, error)

    def fail(self, why: str) -> None:
        """Fail all pending requests. ``why`` says what happened to the link."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting, self._waiting = self._waiting, {}
        self._deadlines.clear()
        self._order.clear()
        for call in waiting.values():
            self._tell(call.told, Unavailable(why))

    def _tell(self, told: ResponseCallback, outcome: Answer | WoodpeckerError) -> None:
        try:
            told(outcome)
        except Exception as bug:  # noqa: BLE001  of one request: the others go on
            self._loop.call_exception_handler(
                {"message": "a callback for a response raised an exception", "exception": bug}
            )

    def _ending(self, timeout_ms: int) -> dict[int, None]:
        step = FINE_MS if timeout_ms < FINE_BELOW_MS else COARSE_MS
        deadline = (int(self._loop.time() * 1000) + timeout_ms) // step * step + step
        ending = self._deadlines.get(deadline)
        if ending is None:
            ending = self._deadlines[deadline] = {}
            heapq.heappush(self._order, deadline)
            if self._order[0] == deadline:
                self._set_timer()
        return ending

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if self._order:
            self._timer = self._loop.call_at(self._order[0] / 1000, self._expire)

    def _expire(self) -> None:
        """Fail the requests with the earliest deadline."""
        for number in self._deadlines.pop(heapq.heappop(self._order)):
            call = self._waiting.pop(number)
            what = str(call.request.__struct_config__.tag)
            why = (
                f"{self.peer} did not answer within {call.timeout_ms} ms ({what}); it is not known whether it took "
                "effect"
            )
            self._tell(call.told, Unavailable(why))
        self._set_timer()


def waiting() -> tuple[asyncio.Future[Answer], ResponseCallback]:
    """Return a future and a callback that completes it."""
    future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
    return future, partial(_resolve, future)


def _resolve(future: asyncio.Future[Answer], outcome: Answer | WoodpeckerError) -> None:
    if future.done():
        return  # the caller is no longer waiting
    if isinstance(outcome, Answer):
        future.set_result(outcome)
    else:
        future.set_exception(outcome)
        future.exception()  # keep asyncio from logging it if nobody awaits the future
