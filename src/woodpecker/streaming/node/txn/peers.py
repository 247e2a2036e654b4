"""Sends requests about transactions to the leaders of pchannels, on this node or another."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import Request

# A paused member never answers, so the first attempt is short. Later ones allow for a slow log.
FIRST_TIMEOUT_MS, LAST_TIMEOUT_MS = 2_000, 16_000
PAUSE_MAX_MS = 500.0
RELOAD_MS = 100.0  # the least time between two reads of a pchannel's record
_FINAL = (ErrorCode.STALE_PRODUCER, ErrorCode.INVALID)


class Peers:
    """Finds leaders by the records of their pchannels, which it reads again after a failure.

    Args:
        dialer: reaches other members. With None, only this node is asked.
        answer_here: answers a request on this node, or refuses it with MOVED.
    """

    def __init__(
        self,
        runtime: Runtime,
        records: StreamRecords,
        homes: Homes,
        dialer: Dialer | None,
        answer_here: Callable[[Any], Awaitable[Any]],
    ) -> None:
        self._runtime = runtime
        self._records = records
        self._dialer = dialer
        self._answer_here = answer_here
        self._homes = homes
        self._addresses: dict[str, str] = {}
        self._loaded_ms: dict[str, float] = {}
        self._loading = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def home_of(self, name: str) -> str:
        """Return the pchannel that coordinates a transactional id or a consumer group [C35].

        Raises: Refused: UNAVAILABLE.
        """
        try:
            count = await self._homes.find()
        except WoodpeckerError as error:
            raise _unavailable(str(error)) from error
        if not count:
            raise _unavailable("the logs are being created or repaired")
        return f"p{home_of(name, count)}"

    async def ask[Reply](self, pchannel: str, request: Request[Reply]) -> Reply:
        """Ask the pchannel's leader until it answers. The caller limits the time.

        Raises: Refused: STALE_PRODUCER or INVALID.
        """
        backoff, timeout_ms = Backoff(self._runtime, limit_ms=PAUSE_MAX_MS), FIRST_TIMEOUT_MS
        while True:
            try:
                return await self._ask_once(pchannel, request, timeout_ms, backoff.failures)
            except Refused as error:
                if error.refusal.kind in _FINAL:
                    raise
                if error.refusal.kind is ErrorCode.UNKNOWN:
                    timeout_ms = min(2 * timeout_ms, LAST_TIMEOUT_MS)
            await backoff.pause()

    async def _ask_once[Reply](
        self, pchannel: str, request: Request[Reply], timeout_ms: int, failures: int
    ) -> Reply:
        try:
            reply: Reply = await self._answer_here(request)
            return reply
        except Refused as error:
            if error.refusal.kind is not ErrorCode.MOVED or self._dialer is None:
                raise
        if failures or pchannel not in self._addresses:
            await self._reload(pchannel)
        if pchannel not in self._addresses:
            raise _unavailable(f"{pchannel} has no leader now")
        endpoint = self._dialer.endpoint(self._addresses[pchannel])
        return await endpoint.call(request, timeout_ms=timeout_ms)

    async def _reload(self, pchannel: str) -> None:
        async with self._loading[pchannel]:
            if self._runtime.monotonic_ms() < self._loaded_ms.get(pchannel, -RELOAD_MS) + RELOAD_MS:
                return
            try:
                record = (await self._records.load(PCHANNELS.key(pchannel))).record
            except WoodpeckerError:
                return  # the last known address may still be right
            self._loaded_ms[pchannel] = self._runtime.monotonic_ms()
            if record is not None and record.owner is not None:
                self._addresses[pchannel] = record.owner.address


def _unavailable(why: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=why))
