"""Rate-limited logging of refused clients."""

import logging
from collections.abc import Hashable

from woodpecker.base.runtime.runtime import Runtime

AGAIN_MS = 60_000
MOST = 1_000  # things and addresses that are remembered
MOST_OF_ONE = 20  # lines of one address in ``AGAIN_MS``

_log = logging.getLogger("woodpecker.access")


class Seldom:
    """Limits a repeated event to one report per ``AGAIN_MS``, and counts the repeats.

    Its memory is bounded. Use it on one event loop.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._told: dict[Hashable, tuple[float, int]] = {}  # when, and how often since
        self._sources: dict[str, tuple[float, int]] = {}  # since when, and how many lines

    def add(self, source: str, thing: Hashable) -> int:
        """It has happened again. Returns: how often since it was told last; 0: do not tell now."""
        now_ms = self._runtime.monotonic_ms()
        told_ms, count = self._told.pop(thing, (-float(AGAIN_MS), 0))
        if now_ms - told_ms < AGAIN_MS:
            self._told[thing] = told_ms, count + 1
            return 0
        since_ms, lines = self._sources.pop(source, (now_ms, 0))
        if now_ms - since_ms >= AGAIN_MS:
            since_ms, lines = now_ms, 0
        _put(self._sources, source, (since_ms, lines + 1))
        if lines >= MOST_OF_ONE:
            return 0
        _put(self._told, thing, (now_ms, 0))
        return count + 1


def _put[K](found: dict[K, tuple[float, int]], key: K, value: tuple[float, int]) -> None:
    if len(found) >= MOST:
        found.pop(next(iter(found)))
    found[key] = value


class Refusals:
    """Logs refused clients, at most once a minute for each address and reason.

    The reason can contain text that the client sent, so each address is also limited to
    ``MOST_OF_ONE`` lines a minute. Use it on one event loop.
    """

    def __init__(self, runtime: Runtime, what: str) -> None:
        self._seldom = Seldom(runtime)
        self._what = what

    def add(self, host: str, reason: str) -> None:
        """A client at ``host`` was refused."""
        count = self._seldom.add(host, (host, reason))
        if count:
            before = f" ({count - 1} more since the last line)" if count > 1 else ""
            _log.warning("%s refused a client at %s: %s%s", self._what, host, reason, before)
