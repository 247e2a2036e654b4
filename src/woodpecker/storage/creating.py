"""Creates objects for which it does not matter which try wrote them."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from woodpecker.errors import AlreadyExists, OutcomeUnknown, Unavailable
from woodpecker.runtime.retry import with_retries
from woodpecker.runtime.runtime import Runtime
from woodpecker.storage.base import Buffer, ObjectStore

TRIES = 8


async def ensure_object(store: ObjectStore, runtime: Runtime, key: str, data: Buffer) -> None:
    """Create an object unless it exists. Its key must determine its content.

    Raises: the errors of ``ObjectStore.create`` except AlreadyExists, after several tries.
    """
    create = partial(store.create, key, data)
    with suppress(AlreadyExists):
        await with_retries(runtime, create, OutcomeUnknown, Unavailable, tries=TRIES)
