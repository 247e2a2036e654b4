"""The time limits, retries and throttling that all requests to one bucket share.

``log/rules/request_limits.py`` has the rules. A write whose outcome is unknown is never repeated here,
because it may still take effect and only its caller can recognise that. The policy remembers the
key instead, so that the caller's next try gets the longer pause and the longer time limit.
"""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.rules.request_limits import (
    Slowness,
    ThrottleWindow,
    first_try_ms,
    time_limit_ms,
)
from woodpecker.log.storage.cloud_errors import SDK_ERRORS, take_apart
from woodpecker.log.storage.names import is_record

TRIES = 5
FIRST_PAUSE_MS = 50.0
# The pauses between the tries must outlast the second for which GCS and R2 block a written key.
FIRST_THROTTLED_PAUSE_MS = 250.0
REMEMBERED_WRITES = 1024
# The limit for a part cannot grow from try to try, so it is longer than that of a first try.
PART_LIMIT_FACTOR = 2
# For this long after an upload has run out of time, parts get the full timeout.
SLOW_UPLOADS_MS = 3_600_000.0

Operation = Literal["read", "write", "list", "delete"]


@dataclass(slots=True)
class BucketRequest:
    """One request, and how its tries have ended so far."""

    operation: Operation
    key: str
    size_bytes: int = 0
    failures: int = 0
    timeouts: int = 0
    not_before_ms: float | None = None
    timer: asyncio.Timeout | None = None


class _Traffic:
    """The requests of one operation. Buckets limit reads and writes separately, as links do."""

    def __init__(self, runtime: Runtime) -> None:
        self.slowness = Slowness()
        self.window = ThrottleWindow()
        self.in_flight = 0
        self._runtime = runtime
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def enter(self) -> None:
        """Take a slot in the window, in the order of the calls."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        self._admit()
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():
                self.leave()
            raise

    def leave(self) -> None:
        """Give a slot back."""
        self.in_flight -= 1
        self._admit()

    def _admit(self) -> None:
        width = self.window.width_at(self._runtime.monotonic_ms())
        while self._waiting and self.in_flight + 1 <= width:
            turn = self._waiting.popleft()
            if not turn.cancelled():
                self.in_flight += 1
                turn.set_result(None)


class RequestPolicy:
    """Sends the requests to one bucket. Use it on one event loop.

    Args:
        first_timeout_ms: the limit for the first try of a small request.
        timeout_ms: no try takes longer than this.
    """

    def __init__(self, runtime: Runtime, *, first_timeout_ms: float, timeout_ms: float) -> None:
        self._runtime = runtime
        self._first_timeout_ms = first_timeout_ms
        self._timeout_ms = timeout_ms
        # Records have windows of their own. A heartbeat must not wait behind large uploads, and a
        # record that is rewritten too often must not slow down the blocks.
        self._traffic: defaultdict[tuple[Operation, bool], _Traffic] = defaultdict(
            lambda: _Traffic(runtime)
        )
        self._failed_writes: dict[str, BucketRequest] = {}
        self._slow_uploads_until_ms = -math.inf

    async def send[T](
        self,
        request: BucketRequest,
        attempt: Callable[[], Awaitable[T]],
        may_repeat: Callable[[Exception], bool],
    ) -> T:
        """Call ``attempt`` until it succeeds, or until the request has failed ``TRIES`` times.

        Raises: the SDK's error of the last try, or TimeoutError, which is one of ``SDK_ERRORS``.
        """
        while True:
            try:
                return await self._try(request, attempt)
            except SDK_ERRORS as error:
                if request.failures >= TRIES or not may_repeat(error):
                    raise

    async def write[T](self, key: str, size_bytes: int, attempt: Callable[[], Awaitable[T]]) -> T:
        """Send a conditional write. Only a 429 is repeated, because it proves that nothing changed.

        Raises: as ``send``.
        """
        request = self._failed_writes.pop(key, None) or BucketRequest("write", key)
        request.size_bytes = size_bytes
        try:
            return await self.send(request, attempt, lambda error: take_apart(error).status == 429)
        except SDK_ERRORS as error:
            failure = take_apart(error)
            if failure.is_throttled or (failure.may_pass and request.timeouts):
                self._failed_writes[key] = request
                if len(self._failed_writes) > REMEMBERED_WRITES:
                    del self._failed_writes[next(iter(self._failed_writes))]
            raise

    def part_limit_ms(self, key: str, part_bytes: int) -> int:
        """Return how long a request of a multipart upload may stay silent, or 0 on a slow link."""
        limit_ms = PART_LIMIT_FACTOR * first_try_ms(part_bytes, self._first_timeout_ms)
        is_slow = (
            self._runtime.monotonic_ms() < self._slow_uploads_until_ms
            or self._limit_ms(BucketRequest("write", key, part_bytes)) > limit_ms
        )
        return 0 if is_slow or limit_ms >= self._timeout_ms else round(limit_ms)

    def note_slow_upload(self) -> None:
        """Remember that ``part_limit_ms`` may have been too short for this link."""
        self._slow_uploads_until_ms = self._runtime.monotonic_ms() + SLOW_UPLOADS_MS

    def expect_body(self, request: BucketRequest, size_bytes: int) -> None:
        """Restart the running try's time limit, now that the size of its response is known."""
        request.size_bytes = size_bytes
        assert request.timer is not None
        request.timer.reschedule(asyncio.get_running_loop().time() + self._limit_ms(request) / 1000)

    async def _try[T](self, request: BucketRequest, attempt: Callable[[], Awaitable[T]]) -> T:
        clock, traffic = self._runtime.monotonic_ms, self._traffic_of(request)
        if request.not_before_ms is not None:
            await self._runtime.sleep_ms(max(0.0, request.not_before_ms - clock()))
        await traffic.enter()
        sent_ms = clock()
        try:
            result = await self._within_limit(request, attempt)
        except SDK_ERRORS as error:
            first_ms = FIRST_PAUSE_MS
            if take_apart(error).is_throttled:
                first_ms = FIRST_THROTTLED_PAUSE_MS
                traffic.window = traffic.window.after_throttle(
                    in_flight=traffic.in_flight, sent_ms=sent_ms, now_ms=clock()
                )
            request.failures += 1
            pause_ms = delay_ms(request.failures, self._runtime.random(), first_ms=first_ms)
            request.not_before_ms = clock() + pause_ms
            raise
        else:
            traffic.window = traffic.window.after_success()
            traffic.slowness = traffic.slowness.after_success(
                latency_ms=clock() - sent_ms,
                usual_ms=first_try_ms(request.size_bytes, self._first_timeout_ms),
                now_ms=clock(),
            )
            return result
        finally:
            traffic.leave()

    async def _within_limit[T](
        self, request: BucketRequest, attempt: Callable[[], Awaitable[T]]
    ) -> T:
        timer = request.timer = asyncio.timeout(self._limit_ms(request) / 1000)
        try:
            async with timer:
                return await attempt()
        except TimeoutError:
            if not timer.expired():
                raise
            text = f"the request timed out after {self._limit_ms(request):.0f} ms"
            request.timeouts += 1
            raise TimeoutError(text) from None

    def _limit_ms(self, request: BucketRequest) -> float:
        slowness = self._traffic_of(request).slowness.factor_at(self._runtime.monotonic_ms())
        limit_ms = time_limit_ms(
            request.size_bytes,
            base_ms=self._first_timeout_ms,
            timeouts=request.timeouts,
            slowness=slowness,
        )
        return min(limit_ms, self._timeout_ms)

    def _traffic_of(self, request: BucketRequest) -> _Traffic:
        return self._traffic[request.operation, is_record(request.key)]
