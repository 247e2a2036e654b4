"""The limit of an object store: plain PUTs by the same SDK, settings and concurrency."""

import asyncio
import os
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

import obstore

from woodpecker.base.host.machine import cpu_seconds, now
from woodpecker.bench.figures import Slice
from woodpecker.log.storage import cloud_config
from woodpecker.log.storage.url import StoreSettings

PUT_BYTES = 4 << 20
AT_ONCE = 8
DELETED_AT_ONCE = 64


class RawStore:
    """The SDK's store for the same bucket; keys under a prefix of its own."""

    def __init__(self, settings: StoreSettings, env: Mapping[str, str]) -> None:
        self._store = cloud_config.open_store(settings, env, retries=0)
        self._prefix = "/".join(part for part in (settings.path, "raw") if part)
        self._bodies = [os.urandom(PUT_BYTES) for _ in range(AT_ONCE)]
        self._small = os.urandom(1024)
        self._number = self._deleted = 0

    async def puts(self, seconds: float, *, at_once: int = AT_ONCE, keep_bytes: int = 0) -> Slice:
        """PUTs of 4 MiB, several at once. With ``keep_bytes``, the oldest objects are deleted."""

        async def one(lane: int) -> int:
            await self._put(self._bodies[lane % AT_ONCE])
            while 0 < keep_bytes <= (self._number - self._deleted - DELETED_AT_ONCE) * PUT_BYTES:
                self._deleted += DELETED_AT_ONCE
                keys = [f"{self._prefix}/{self._deleted - n}" for n in range(DELETED_AT_ONCE)]
                await obstore.delete_async(self._store, keys)
            return PUT_BYTES

        return await repeated(one, at_once, seconds)

    async def small_puts(self, seconds: float) -> Slice:
        """PUTs of 1 KiB, one at a time."""

        async def one(_lane: int) -> int:
            await self._put(self._small)
            return len(self._small)

        return await repeated(one, 1, seconds)

    async def _put(self, body: bytes) -> None:
        self._number += 1
        key = f"{self._prefix}/{self._number}"
        await obstore.put_async(self._store, key, body, mode="create", use_multipart=False)


async def repeated(
    one: Callable[[int], Coroutine[Any, Any, int]], at_once: int, seconds: float
) -> Slice:
    """Repeat ``one(lane)`` (returns bytes) in lanes until the time is over; what began is finished."""
    done, cpu, begin = Slice(), cpu_seconds(), now()

    async def lane(number: int) -> None:
        last = begin
        while last - begin < seconds:
            # Not in one statement with +=: that reads the sum before it waits.
            size = await one(number)
            end = now()
            done.bytes += size
            done.entries += 1
            done.latencies.append(end - last)
            last = end

    await asyncio.gather(*(lane(number) for number in range(at_once)))
    done.seconds, done.cpu_seconds = now() - begin, cpu_seconds() - cpu
    return done
