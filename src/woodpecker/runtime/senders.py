"""Tracks writers and producers with unwritten entries, so that none is dropped silently.

A closing client waits a limited time for those entries. Any that remain when the program exits
cause a warning.
"""

from __future__ import annotations

import asyncio
import warnings
import weakref
from contextlib import suppress
from typing import Protocol

from woodpecker.runtime.forks import refuse_after_fork
from woodpecker.runtime.runtime import Runtime, SystemRuntime

LEAVE_S = 10.0


class Sender(Protocol):
    """Takes data and writes it later."""

    @property
    def what(self) -> str:
        """The name of its destination, for warnings."""

    @property
    def unwritten(self) -> int:
        """The number of accepted entries that have no outcome yet."""

    async def flush(self) -> None:
        """Wait until all entries have an outcome. Raises: WoodpeckerError: a write failed."""


class Senders:
    """The open senders of one client. Each removes itself when it is closed.

    Args:
        runtime: with the real runtime, unwritten entries are also reported when the program exits.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._open: dict[int, Sender] = {}
        self._is_real = isinstance(runtime, SystemRuntime)  # simulated programs end all the time
        refuse_after_fork(self)

    def add(self, sender: Sender) -> None:
        """Register a sender that can now accept entries."""
        self._open[id(sender)] = sender
        if self._is_real:
            _in_use.add(self)

    def discard(self, sender: Sender) -> None:
        """Remove a sender that is closed, or that has reported its failure to its callers."""
        self._open.pop(id(sender), None)
        if not self._open:
            _in_use.discard(self)

    def on_fork(self) -> None:
        """Forget all senders, because the parent process writes and reports their entries."""
        self._open = {}
        _in_use.discard(self)

    async def flush_before_close(self) -> None:
        """Wait for unwritten entries before the client closes, and warn about any that remain."""
        waiting = [sender for sender in self._open.values() if sender.unwritten]
        if waiting:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEAVE_S):
                    await asyncio.gather(*(s.flush() for s in waiting), return_exceptions=True)
        self.warn_unwritten()

    def warn_unwritten(self) -> None:
        """Warn about unwritten entries, and forget all senders."""
        senders, self._open = self._open, {}
        _in_use.discard(self)
        for sender in senders.values():
            if count := sender.unwritten:
                what = "1 entry was" if count == 1 else f"{count} entries were"
                warnings.warn(
                    f"{sender.what}: {what} handed over and may not be written; close writers and "
                    "producers, or wait for flush(), before the client or the program ends",
                    RuntimeWarning,
                    stacklevel=2,
                )


_in_use: set[Senders] = set()


def _warn_at_exit() -> None:
    for senders in list(_in_use):
        senders.warn_unwritten()


# Finalizers run in reverse order of creation, so clients with their own thread have closed before
# this one runs.
weakref.finalize(Senders, _warn_at_exit)
