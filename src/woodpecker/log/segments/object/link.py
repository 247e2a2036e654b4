"""Sends the PUTs of one log, and learns from them how wide the window is and when to hedge."""

import asyncio
from collections.abc import Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import AlreadyExists, OutcomeUnknown
from woodpecker.log.rules import hedging
from woodpecker.log.rules.window import MOST_WRITING_SLOTS, Window, after_request
from woodpecker.log.storage.base import Buffer, ObjectStore


class BucketLink:
    """A writer's link to its bucket. It outlives segments, so its measurements survive a roll."""

    def __init__(self, objects: ObjectStore, runtime: Runtime) -> None:
        self.window = Window(most_slots=MOST_WRITING_SLOTS)
        self._hedging = hedging.Hedging()
        self._objects = objects
        self._runtime = runtime
        self._next_start_ms = 0.0

    async def create(self, key: str, data: Buffer, may_repeat: Callable[[], bool]) -> float:
        """Create an object, with a second request if the first is late. Return the latency in ms.

        Raises: as ``ObjectStore.create``. Of two failed requests, one that may have taken effect decides.
        """
        if gap_ms := self.window.gap_ms(len(data)):
            await self._wait_for_turn(gap_ms)
        begin_ms = self._runtime.monotonic_ms()
        delay_ms = hedging.delay_ms(self._hedging, len(data))
        # A second write would only make a slow disk slower.
        if delay_ms is None or self._objects.local_path(key) is not None:
            await self._objects.create(key, data)
        else:
            await self._create_hedged(key, data, delay_ms, may_repeat)
        latency_ms = self._runtime.monotonic_ms() - begin_ms
        self._hedging = hedging.after_put(
            self._hedging, latency_ms=latency_ms, size_bytes=len(data)
        )
        return latency_ms

    def stored(
        self, *, latency_ms: float, size_bytes: int, slots_then: int, in_flight: int
    ) -> None:
        """Adjust the window after a block of ``size_bytes``, before compression, was stored."""
        # Acknowledgements come in bursts, so even a window that is the limit is not always full.
        is_limit = in_flight >= self.window.slots * 3 // 4
        self.window = after_request(
            self.window,
            latency_ms=latency_ms,
            size_bytes=size_bytes,
            slots_then=slots_then,
            is_limit=is_limit,
        )

    async def _wait_for_turn(self, gap_ms: float) -> None:
        now_ms = self._runtime.monotonic_ms()
        start_ms = max(now_ms, self._next_start_ms)
        self._next_start_ms = start_ms + gap_ms
        await self._runtime.sleep_ms(start_ms - now_ms)

    async def _create_hedged(
        self, key: str, data: Buffer, delay_ms: float, may_repeat: Callable[[], bool]
    ) -> None:
        scope = Scope(self._runtime)
        requests: list[asyncio.Task[str]] = []
        has_news = asyncio.Event()

        def send() -> None:
            requests.append(scope.task(self._objects.create(key, data), f"create {key}"))
            requests[-1].add_done_callback(mark_error_seen)
            requests[-1].add_done_callback(lambda _: has_news.set())

        def hedge() -> None:
            paid = hedging.after_hedge(self._hedging)
            if paid is not None and may_repeat() and not requests[0].done():
                self._hedging = paid
                send()

        send()
        timer = asyncio.get_running_loop().call_later(delay_ms / 1000, hedge)
        try:
            while not _has_succeeded(requests):
                await has_news.wait()
                has_news.clear()
        finally:
            timer.cancel()
            await scope.close()


def _has_succeeded(requests: list[asyncio.Task[str]]) -> bool:
    """Whether one request has succeeded. Raises: the key is known to be taken, or all have failed."""
    results = [request.exception() for request in requests if request.done()]
    errors = [error for error in results if error is not None]
    if len(errors) < len(results):
        return True
    if len(errors) == len(requests) or any(isinstance(error, AlreadyExists) for error in errors):
        unclear = [error for error in errors if isinstance(error, AlreadyExists | OutcomeUnknown)]
        raise (unclear or errors)[0]
    return False
