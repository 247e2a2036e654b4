"""Requests to a store, counted by operation and result, and timed."""

from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Counter, Histogram


class Requests:
    """Tells ``observer`` of each one."""

    def __init__(
        self, observer: Observer, runtime: Runtime, count: Counter, latency: Histogram
    ) -> None:
        self._observer = observer
        self._runtime = runtime
        self._count = count
        self._latency = latency

    @contextmanager
    def one(self, op: str) -> Iterator[None]:
        """Around one request."""
        begin_ms, result = self._runtime.monotonic_ms(), "failed"
        try:
            yield
            result = "ok"
        except WoodpeckerError as error:
            result = error.code
            raise
        finally:
            self._observer.count(self._count, op=op, result=result)
            took_ms = self._runtime.monotonic_ms() - begin_ms
            self._observer.observe(self._latency, took_ms, op=op)
