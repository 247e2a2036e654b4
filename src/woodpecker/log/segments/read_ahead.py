"""Reads ahead as far as the link needs, within the memory that the process can spare."""

from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial

from woodpecker.base.host.memory import READ_AHEAD, Loan
from woodpecker.base.runtime.prefetch import PrefetchLoad, Width, closing, in_width
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.rules.window import (
    MOST_READING_SLOTS,
    REQUEST_BYTES,
    USUAL_SLOTS,
    Window,
    after_request,
)


class ReadAhead:
    """The window of one reader. A reader that keeps it from segment to segment keeps its speed.

    The window widens only while the reader waits for the store, so a slow reader holds little memory.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._window = Window(most_slots=MOST_READING_SLOTS)

    @property
    def is_wide(self) -> bool:
        """Whether the window has already grown, so that the reader can skip the slow start."""
        return self._window.slots > USUAL_SLOTS

    async def in_order[T](
        self, loads: Iterable[PrefetchLoad[T]], size_of: Callable[[T], int] | None = None
    ) -> AsyncIterator[T]:
        """Yield the results of ``loads`` in their order, as ``prefetch.in_order`` does.

        ``size_of`` gives the size of a result, where that of its load is only a guess.
        """
        loan, width = Loan(), Width(loads=0, bytes=0, starts_gently=not self.is_wide)
        usual_loan, is_waiting = Loan(READ_AHEAD), True

        def fit() -> None:
            usual = 1 + usual_loan.resize((USUAL_SLOTS - 1) * REQUEST_BYTES) // REQUEST_BYTES
            extra = loan.resize(self._window.extra_bytes) // REQUEST_BYTES
            width.loads = min(self._window.slots, usual + extra)
            width.bytes = width.loads * REQUEST_BYTES

        async def timed(load: PrefetchLoad[T]) -> T:
            begin_ms, slots = self._runtime.monotonic_ms(), self._window.slots
            result = await load.start()
            self._window = after_request(
                self._window,
                latency_ms=self._runtime.monotonic_ms() - begin_ms,
                size_bytes=load.size_bytes if size_of is None else size_of(result),
                slots_then=slots,
                is_limit=is_waiting,
            )
            return result

        timed_loads = (
            PrefetchLoad(size_bytes=load.size_bytes, start=partial(timed, load)) for load in loads
        )
        try:
            fit()
            async with closing(in_width(self._runtime, timed_loads, width)) as results:
                async for result in results:
                    is_waiting = False
                    yield result
                    del result
                    is_waiting = True
                    fit()
        finally:
            loan.resize(0)
            usual_loan.resize(0)


class ReadsAhead:
    """The base of sources whose reader may replace ``ahead`` with the window it has used so far."""

    def __init__(self, runtime: Runtime) -> None:
        self.ahead = ReadAhead(runtime)
