"""Has the coordinator bring about the agreement that a partition's conditions need [C1239]."""

import asyncio
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.refusals import CONDITIONAL, ErrorCode, Refusal, Refused
from woodpecker.streaming.node.catalog import NodeCatalog
from woodpecker.streaming.requests.keys import AgreeOnKeys

# A small channel is checked while its first condition waits. Longer waits would hold up the other
# producers of the stream, so the client is told to send its batch again.
WAIT_S = 0.25
RETRY_MS = 100
KEPT_MS = 1_000.0  # the refusal, for the batches that are sent again


class KeyAgreements:
    """Asks once at a time for each partition of one leader.

    Attributes:
        checked: by vcid and number of partitions, the offset below which no key is stray.
    """

    def __init__(self, catalog: NodeCatalog, runtime: Runtime) -> None:
        self.checked: dict[tuple[int, int], int] = {}
        self._catalog, self._runtime, self._scope = catalog, runtime, Scope(runtime)
        self._asking: dict[int, asyncio.Event] = {}
        self._refusals: dict[int, tuple[float, Refusal]] = {}

    async def ask(self, vcid: int, name: str, count: int) -> Refusal:
        """Ask for the agreement, and return what a batch is told if it is still missing then."""
        if vcid not in self._asking and not self._final(vcid):
            request = AgreeOnKeys(name=name, vcid=vcid, partitions=count)
            answered = self._asking[vcid] = asyncio.Event()
            self._scope.background(self._ask(request), f"check the keys of {name}")
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await answered.wait()
        _, last = self._refusals.get(vcid, (0, None))
        text = (
            f"before its first condition, all partitions of {name!r} are checked for keys that "
            f"belong elsewhere{f' ({last.message})' if last else ''}; try again later"
        )
        return self._final(vcid) or Refusal(kind=ErrorCode.LATER, message=text, after_ms=RETRY_MS)

    def forget(self, vcid: int) -> None:
        """Drop what is known of a deleted partition."""
        self._refusals.pop(vcid, None)
        for key in [key for key in self.checked if key[0] == vcid]:
            del self.checked[key]

    async def close(self) -> None:
        """Stop asking."""
        await self._scope.close()

    def _final(self, vcid: int) -> Refusal | None:
        until_ms, refusal = self._refusals.get(vcid, (0, None))
        is_final = refusal is not None and refusal.reason == CONDITIONAL
        return refusal if is_final and self._runtime.monotonic_ms() < until_ms else None

    async def _ask(self, request: AgreeOnKeys) -> None:
        try:
            await self._catalog.ask_coordinator(request)
            self._refusals.pop(request.vcid, None)
        except Refused as error:
            self._refusals[request.vcid] = self._runtime.monotonic_ms() + KEPT_MS, error.refusal
        finally:
            self._asking.pop(request.vcid).set()
