"""Writers and producers with something on its way: nothing they were given is dropped in silence.

A client that closes waits for it, but not for ever. What is left when the program ends is told.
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
        """Where it writes to, in words."""

    @property
    def unwritten(self) -> int:
        """Entries that were put in and have no outcome yet."""

    async def flush(self) -> None:
        """Wait until they have one. Raises: WoodpeckerError: a failure."""


class Senders:
    """The open senders of one client; each one leaves when it is closed.

    Args:
        runtime: where it is the real one, what is left when the program ends is told too.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._open: dict[int, Sender] = {}
        self._is_real = isinstance(runtime, SystemRuntime)  # simulated programs end all the time
        refuse_after_fork(self)

    def add(self, sender: Sender) -> None:
        """It may be given something from now on."""
        self._open[id(sender)] = sender
        if self._is_real:
            _in_use.add(self)

    def discard(self, sender: Sender) -> None:
        """It is closed, or has told its callers how it ended."""
        self._open.pop(id(sender), None)
        if not self._open:
            _in_use.discard(self)

    def on_fork(self) -> None:
        """What is on its way is the parent's to write, and to tell of."""
        self._open = {}
        _in_use.discard(self)

    async def see_off(self) -> None:
        """Before the client closes: wait for what is on its way, and tell what is left."""
        waiting = [sender for sender in self._open.values() if sender.unwritten]
        if waiting:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEAVE_S):
                    await asyncio.gather(*(s.flush() for s in waiting), return_exceptions=True)
        self.tell()

    def tell(self) -> None:
        """Say what was not written, and forget it."""
        senders, self._open = self._open, {}
        _in_use.discard(self)
        for sender in senders.values():
            if count := sender.unwritten:
                warnings.warn(
                    f"{sender.what}: {count} entries were handed over and may not be written; close writers and "
                    "producers, or wait for flush(), before the client or the program ends",
                    RuntimeWarning,
                    stacklevel=2,
                )


_in_use: set[Senders] = set()


def _tell_all() -> None:
    for senders in list(_in_use):
        senders.tell()


# What was made first is finalized last: clients with a thread of their own have closed themselves by then.
weakref.finalize(Senders, _tell_all)
