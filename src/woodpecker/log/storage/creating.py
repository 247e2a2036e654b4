"""Creates objects through the port: with retries, or with the store's own checks [C920].

The class of a store says which checks it has, so a wrapper that hides them only costs a read-back.
"""

from contextlib import suppress
from functools import partial
from typing import cast

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import AlreadyExists, OutcomeUnknown, Unavailable
from woodpecker.log.storage.base import Buffer, ChecksumStore, ObjectStore, SyncingStore

TRIES = 8


async def ensure_object(store: ObjectStore, runtime: Runtime, key: str, data: Buffer) -> None:
    """Create an object unless it exists. Its key must determine its content.

    Raises: the errors of ``ObjectStore.create`` except AlreadyExists, after several tries.
    """
    create = partial(store.create, key, data)
    with suppress(AlreadyExists):
        await with_retries(runtime, create, OutcomeUnknown, Unavailable, tries=TRIES)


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
