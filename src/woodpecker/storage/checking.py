"""Uses a store's own checks of a write, and does without them if it has none [C920].

The class of a store decides, so a wrapper that does not pass the checks on only costs a read-back.
"""

from __future__ import annotations

from typing import cast

from woodpecker.storage.base import Buffer, ChecksumStore, ObjectStore, SyncingStore


async def checks_writes(store: ObjectStore) -> bool:
    """Return whether the success of any ``create`` or ``write_stream`` proves what is stored."""
    is_able = issubclass(type(store), SyncingStore)
    return is_able and await cast("SyncingStore", store).checks_writes()


async def create_checked(
    store: ObjectStore, key: str, data: Buffer, *, long_lived: bool = False
) -> bool:
    """Create an object, and return whether the store has compared it with a checksum."""
    if issubclass(type(store), ChecksumStore):
        return await cast("ChecksumStore", store).create_checked(key, data, long_lived=long_lived)
    await store.create(key, data, long_lived=long_lived)
    return False
