"""Keeps an ordinary and a shared subscription of one name from being created at the same time."""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary


class NameLocks:
    """One leader's locks on the names of subscriptions. A lock exists only while it is in use.

    The two kinds are stored in different places, so no single write could check for the other.
    """

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[tuple[int, str], asyncio.Lock] = WeakValueDictionary()

    def of(self, vcid: int, name: str) -> asyncio.Lock:
        """Return the lock to hold from the check for the other kind until the creation."""
        return self._locks.setdefault((vcid, name), asyncio.Lock())
