"""Creates the pchannels of a store. Their number only grows."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from woodpecker.errors import WoodpeckerError
from woodpecker.runtime.retry import Backoff
from woodpecker.streaming.codec.records import COUNTERS, PCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.records import Counters, PchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import Stored

MOST_PCHANNELS = 4096
RETRY_LIMIT_MS = 5_000.0
LOAD_PATIENCE_S = 5.0

_log = logging.getLogger("woodpecker.streaming")


class Pchannels:
    """Loads the records of the pchannels, and creates the missing ones with their logs.

    Use it on one event loop.

    Args:
        adopt: is called once for each pchannel that was loaded or created.
        nodes: returns the number of nodes that may be given a pchannel now.

    Attributes:
        fault: why the last attempt to load or create them failed, or None.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        adopt: Callable[[Stored[PchannelRecord]], None],
        nodes: Callable[[], int],
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._make_log = context.make_log
        self._first_count = context.settings.new_pchannels
        self._is_fixed = context.settings.pchannels is not None
        self._adopt = adopt
        self._nodes = nodes
        self._workers = context.settings.workers
        self._known: set[str] = set()
        self._shared = 0
        self._loaded = asyncio.Event()
        self.fault: WoodpeckerError | None = None

    @property
    def is_loaded(self) -> bool:
        """Whether all pchannels exist and have been adopted."""
        return self._loaded.is_set()

    async def run(self) -> None:
        """Read all, and make those that are missing; again until it has worked."""
        backoff = Backoff(self._runtime, limit_ms=RETRY_LIMIT_MS)
        while True:
            try:
                for name, stored in (await self._records.all(PCHANNELS)).items():
                    self._take(name, stored)
                counters = await self._records.change(COUNTERS, self._wanted)
                await self._make_missing(counters.record.pchannels)
            except WoodpeckerError as error:
                self.fault = error
                if backoff.failures == 0:
                    _log.warning("pchannels cannot be read or made yet: %s", error)
                await backoff.pause()
                continue
            self.fault = None
            self._loaded.set()
            return

    async def grow(self, least: int) -> bool:
        """Add shared pchannels until there are ``least``, and one for each node.

        This is called before new channels are placed, and not when a node joins. A node that only
        replaces another therefore adds no log. If the operator chose a number, nothing is added.

        Returns: whether any were added.
        Raises: Refused (LATER): the pchannels are not loaded yet. Unavailable, OutcomeUnknown.
        """
        if self._is_fixed:
            return False
        try:
            async with asyncio.timeout(LOAD_PATIENCE_S):
                await self._loaded.wait()
        except TimeoutError:
            text = "the pchannels are still being loaded: try again"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=500)) from None
        missing = max(least, self._nodes(), self._workers) - self._shared
        target = min(len(self._known) + missing, MOST_PCHANNELS)
        if target <= len(self._known):
            return False

        def more(before: Counters | None) -> Counters:
            counters = self._wanted(before)
            return replace(counters, pchannels=max(counters.pchannels, target))

        await self._records.change(COUNTERS, more)
        await self._make_missing(target)
        _log.info("there are now %d shared pchannels", self._shared)
        return True

    async def add(self, count: int, *, is_own: bool = False) -> None:
        """So many more; ``is_own``: each for one channel alone. Raises: Refused(INVALID): too many; Unavailable, OutcomeUnknown: ask again."""
        target: int | None = None

        def more(before: Counters | None) -> Counters:
            nonlocal target
            counters = self._wanted(before)
            target = counters.pchannels + count if target is None else target
            if count < 1 or target > MOST_PCHANNELS:
                text = f"{target} pchannels: 1 to {MOST_PCHANNELS} are allowed, and none is ever removed"
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
            return replace(counters, pchannels=max(counters.pchannels, target))

        stored = await self._records.change(COUNTERS, more)
        await self._make_missing(stored.record.pchannels, is_own=is_own)

    def _wanted(self, before: Counters | None) -> Counters:
        before = before or Counters()
        return before if before.pchannels else replace(before, pchannels=self._first_count)

    async def _make_missing(self, count: int, *, is_own: bool = False) -> None:
        for name in (f"p{number}" for number in range(count)):
            if name in self._known:
                continue
            log = f"stream.{name}"
            log_id = await self._make_log(log)
            new = PchannelRecord(name=name, log=log, log_id=log_id, is_own=is_own)
            decide = partial(_made, new)
            self._take(name, await self._records.change(PCHANNELS.key(name), decide))

    def _take(self, name: str, stored: Stored[PchannelRecord]) -> None:
        if name not in self._known:
            self._known.add(name)
            self._shared += not stored.record.is_own
            self._adopt(stored)


def _made(new: PchannelRecord, before: PchannelRecord | None) -> PchannelRecord:
    return before or new
