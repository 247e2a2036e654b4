"""Lets the readers of a large message share its bytes, for as long as any of them holds it."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from weakref import WeakValueDictionary

# A block of the archive from this size on is decoded once for all its readers.
LARGE_BYTES = 1 << 20


class _Shared[T](list[T]):
    """Unlike bytes or a plain list, this can be the target of a weak reference."""

    def __init__(self) -> None:
        self.making = asyncio.Lock()


class SharedLists[T]:
    """Finds the lists that readers still hold. It keeps nothing alive, so it needs no limit."""

    def __init__(self) -> None:
        self._held: WeakValueDictionary[Hashable, _Shared[T]] = WeakValueDictionary()

    async def get(self, key: Hashable, make: Callable[[], Awaitable[Sequence[T]]]) -> list[T]:
        """Return the list with a key. If the reader that makes it fails, the next one tries."""
        shared = self._held.setdefault(key, _Shared())
        async with shared.making:
            if not shared:
                shared += await make()
        return shared

    def adopt(self, key: Hashable, items: Sequence[T]) -> list[T]:
        """Return the list with a key, which gets these items unless it exists."""
        shared = self._held.setdefault(key, _Shared())
        if not shared:
            shared += items
        return shared
