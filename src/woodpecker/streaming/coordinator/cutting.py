"""The coordinator's part in the cut of a backup. ``core/backup/cut.py`` has the rules."""

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.records import CUT
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.owners import PATIENCE_MS, Owners
from woodpecker.streaming.core.backup.cut import ATTEMPTS, CutRecord, CutState, moved, pause_ms
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.cuts import wait_for_cut
from woodpecker.streaming.metadata.store import Seen
from woodpecker.streaming.requests.backup import PauseLog
from woodpecker.streaming.settings import slow_ttl_ms

POLL_MS = 1_000
# Where requests cost money, it polls less often. A backup rarely asks anything of an idle service.
BUSY_POLLS, IDLE_POLLS = 5, 30
# Producers get this long to catch up between two pauses.
RETRY_MS = 1_000
# A backup that has not read the records by then is taken for dead.
READING_MS = 10 * 60_000

_log = logging.getLogger("woodpecker.backup")


class Cuts:
    """Makes the cuts that backups ask for, one at a time.

    Args:
        pchannels: returns the names of all pchannels.
        is_writing: returns whether any log has just been written to.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        pchannels: Callable[[], Collection[str]],
        is_writing: Callable[[], bool],
    ) -> None:
        self._context = context
        self._records = context.records
        self._runtime = context.runtime
        self._owners = owners
        self._pchannels = pchannels
        self._is_writing = is_writing

    async def run(self) -> None:
        """Answer requests until the task is cancelled."""
        while True:
            await self._wait()
            try:
                seen = await self._records.load(CUT)
                while seen.record and seen.record.state in (CutState.WANTED, CutState.READ):
                    await self._answer(seen, seen.record)
                    seen = await self._records.load(CUT)
            except WoodpeckerError as error:
                _log.debug("a backup's request cannot be read or answered: %s", error)

    async def _wait(self) -> None:
        is_billed = slow_ttl_ms(self._context.settings, self._records.store.url)
        was_writing = False
        for number in range(1, IDLE_POLLS + 1):
            await self._runtime.sleep_ms(POLL_MS)
            was_writing = was_writing or self._is_writing()
            if not is_billed or (was_writing and number >= BUSY_POLLS):
                return

    async def _answer(self, seen: Seen[CutRecord], asked: CutRecord) -> None:
        failed = CutRecord(state=CutState.DONE, token=asked.token)
        if asked.state is CutState.READ:
            await self._reply(seen, replace(failed, problem="the coordinator has changed"))
            return
        try:
            ends = await self._find_ends()
            made = replace(asked, state=CutState.MADE, epoch=self._context.epoch, ends=ends)
            await self._reply(seen, made)
            await self._return_earlier_values(made)
        except Refused as error:
            await self._reply(seen, replace(failed, problem=str(error)))
        finally:
            self._records.earlier = None

    async def _return_earlier_values(self, made: CutRecord) -> None:
        seen = await wait_for_cut(
            self._records, self._runtime, lambda record: record != made, READING_MS
        )
        if seen.record != replace(made, state=CutState.READ):
            return
        done = replace(made, state=CutState.DONE)
        try:
            await self._reply(seen, replace(done, earlier=dict(self._records.earlier or {})))
        except StoreRefused:
            raise
        except InvalidRequest:
            await self._reply(seen, replace(done, problem="too many channels were being changed"))

    async def _reply(self, seen: Seen[CutRecord], answer: CutRecord) -> None:
        """Write an answer, unless another backup has taken the record meanwhile."""
        await self._records.change(
            CUT, lambda found: answer if found is None or found == seen.record else found, seen=seen
        )

    async def _find_ends(self) -> dict[str, int]:
        """Return the ends of a cut, and keep the records' values of that moment. Raises: Refused."""
        late: list[str] = []
        for attempt in range(ATTEMPTS):
            names = list(self._pchannels())
            # Nobody pauses until all leaders are known to answer.
            await self._round(names, 0, PATIENCE_MS)
            first: dict[str, int] = {}
            with suppress(TimeoutError, Refused):
                async with asyncio.timeout(pause_ms(attempt) / 1000):
                    first = await self._round(names, pause_ms(attempt), 0)
            self._records.earlier = {}
            second = await self._round(names, 0, PATIENCE_MS)
            if not (late := moved(first, second)):
                return second
            self._records.earlier = None
            await self._runtime.sleep_ms(RETRY_MS)
        text = f"the leaders of {', '.join(late[:5])} answered too slowly"
        raise Refused(Refusal(kind=ErrorCode.LATER, message=text))

    async def _round(self, names: list[str], for_ms: int, patience_ms: int) -> dict[str, int]:
        async def ask(name: str) -> int:
            request = PauseLog(pchannel=name, pause_ms=for_ms)
            return (await self._owners.call(name, lambda _: request, patience_ms=patience_ms)).seq

        return dict(zip(names, await together(ask, names), strict=True))
