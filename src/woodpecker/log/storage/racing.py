"""Races conditional writes, to find a bucket that checks first and writes afterwards [C470].

Such a bucket passes ``probing.py``, whose writes come one after another. A race can expose the
fault, but cannot rule it out.
"""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import AlreadyExists, Conflict, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.storage.base import ObjectStore

# Each key has only two writers, because SeaweedFS makes each further one wait another second.
PAIRS = 8
BODY_BYTES = 4 << 10


async def race_writes(store: ObjectStore, runtime: Runtime, *, swaps: bool) -> str | None:
    """Return what is wrong if a race of creates, or of ``swaps``, has two winners.

    Raises:
        Unavailable: no race had a definite result.
        InvalidRequest, NotFound: the credentials or the bucket were refused.
    """

    def body() -> bytes:
        # With equal bodies the etag would stay the same, and a second swap would rightly succeed.
        return runtime.token().encode().ljust(BODY_BYTES)

    async def prepare(key: str) -> tuple[str, str | None]:
        return key, await store.create(key, body())

    async def write(key: str, etag: str | None) -> str | None:
        """Return the key if the write has succeeded."""
        with suppress(AlreadyExists, Conflict):
            if etag is None:
                await store.create(key, body())
            else:
                await store.replace(key, body(), etag=etag)
            return key
        return None

    new = [f"probe/race-{runtime.token()}" for _ in range(PAIRS)]
    old = [f"{key}-swap" for key in new if swaps]
    try:
        races = [*((key, None) for key in new), *await _definite(map(prepare, old))]
        won = await _definite(write(key, etag) for key, etag in races for _ in range(2))
    finally:
        # An error of the cleanup must not replace what the race has found.
        with suppress(WoodpeckerError):
            await store.delete([*new, *old])
    for header, keys in (("If-None-Match", new), ("If-Match", old)):
        if any(won.count(key) > 1 for key in keys):
            return (
                f"{store.url} accepted two simultaneous writes of one key with {header}, although "
                "only one may succeed. It can lose acknowledged data: upgrade that server or use "
                "another, and move an existing store with `woodpecker backup`"
            )
    return None


async def _definite[T](writes: Iterable[Awaitable[T]]) -> list[T]:
    """Run writes together, and return the results of those that got a definite answer."""
    outcomes = await asyncio.gather(*writes, return_exceptions=True)
    results = [result for result in outcomes if not isinstance(result, BaseException)]
    for outcome in outcomes:
        # Correct buckets also answer a rival with 409 or 429, which proves nothing.
        if isinstance(outcome, OutcomeUnknown | Unavailable):
            if not results:
                raise Unavailable(f"conditional writes could not be tested: {outcome}") from outcome
        elif isinstance(outcome, BaseException):
            raise outcome
    return results
