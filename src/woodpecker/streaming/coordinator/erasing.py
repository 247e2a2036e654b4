"""Serves the deletions that ask for erasure, and runs their passes. ``core/erasure.py`` has the rules."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import NamedTuple

from woodpecker.base.runtime.shared import SharedCall
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.metadata.base import scrub_records
from woodpecker.log.rules.service_logs import may_be_hidden, may_be_used
from woodpecker.log.upkeep.scrubbing import scrub_deleted, scrub_journals
from woodpecker.streaming.codec.records import (
    BROADCASTS,
    CATALOG,
    CUT,
    ERASURE,
    PCHANNELS,
    VCHANNELS,
)
from woodpecker.streaming.coordinator.broadcasting import BroadcastManager
from woodpecker.streaming.coordinator.channels import ChannelManager
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.replicas.service import Replicas
from woodpecker.streaming.core import erasure
from woodpecker.streaming.core.erasure import Stage
from woodpecker.streaming.core.features import GUARDED_DELETIONS, needs_level
from woodpecker.streaming.core.records import ErasureRecord, Life
from woodpecker.streaming.core.refusals import ERASING, ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.layout import holders_of, log_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.requests import DeleteChannel, Done
from woodpecker.streaming.requests.erasure import ScrubLog, ScrubState

ASK_AGAIN_MS = 2_000  # for callers
FIRST_LOOK_MS, LOOK_GROWTH, LAST_LOOK_MS = 500.0, 1.25, 10_000.0
LOGS_AT_ONCE = 16
WITH_CONTENTS = (VCHANNELS.prefix, CATALOG, CUT.path, BROADCASTS.prefix)
NOT_BEGUN = "the next pass has not begun yet"

_log = logging.getLogger("woodpecker.streaming")


class _Call(NamedTuple):
    """A call that is finished once ``done`` reaches its number, and its answer unless that is Done."""

    number: int
    refusal: Refusal | None


class Erasures:
    """Counts calls in the stored record, and runs passes until none is left. Use it on one event loop.

    A new coordinator runs an unfinished pass again. It does not know the waiting calls, so it counts
    each once more when the caller repeats it.

    Args:
        level: returns the store's feature level.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        channels: ChannelManager,
        replicas: Replicas,
        broadcasts: BroadcastManager,
        level: Callable[[], Awaitable[int]],
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._address = context.address
        self._hidden_logs = context.hidden_logs
        self._owners = owners
        self._channels = channels
        self._replicas = replicas
        self._broadcasts = broadcasts
        self._level = level
        self._record = ErasureRecord()
        self._calls: dict[tuple[str, str], _Call] = {}  # by channel and request id, oldest first
        self._count_call = SharedCall(self._count)
        self._wake = asyncio.Event()
        self._obstacle = NOT_BEGUN
        self._scrubbed_logs: set[str] = set()  # deleted ones, whose tombstones stay for a month

    # --- what is shown ---

    @property
    def waiting(self) -> int:
        """The number of calls that this coordinator has counted and not finished."""
        return sum(call.number > self._record.done for call in self._calls.values())

    @property
    def waited_ms(self) -> int:
        """For how long the oldest unfinished erasure has waited."""
        return erasure.waited_ms(self._record, self._runtime.now_us())

    @property
    def fault(self) -> str:
        """What keeps an erasure from finishing, if it is overdue."""
        return self._obstacle if self.waited_ms >= erasure.PROMISED_MS else ""

    # --- calls ---

    async def delete(self, request: DeleteChannel) -> Done:
        """Delete a channel. With ``erase``, succeed only once its bytes have left the store.

        Raises: Refused: LATER with the reason ``ERASING`` until then, and as ``Deletions.delete``.
        """
        if not request.erase:
            return await self._channels.deletions.delete(request)
        key = request.name, request.request
        if key not in self._calls:
            await self._admit(request)
            self._calls.setdefault(key, await self._begin(request))
        call = self._calls[key]
        if call.number > self._record.done:
            raise self._not_yet(self._obstacle)
        if call.refusal is not None:
            raise Refused(call.refusal)
        return Done()

    async def _admit(self, request: DeleteChannel) -> None:
        if await self._level() < GUARDED_DELETIONS:
            raise _refused(ErrorCode.INVALID, needs_level("erase", GUARDED_DELETIONS))
        if not request.request:
            text = "erase needs a request id, by which the repeats that wait for it are recognized"
            raise _refused(ErrorCode.INVALID, text)
        while len(self._calls) >= erasure.MOST_WAITING:
            oldest = next(iter(self._calls))
            if self._calls[oldest].number > self._record.done:
                text = f"{erasure.MOST_WAITING:,} erasures are waiting, so nothing was deleted: try later"
                raise _refused(ErrorCode.LATER, text, after_ms=ASK_AGAIN_MS)
            del self._calls[oldest]

    async def _begin(self, request: DeleteChannel) -> _Call:
        refusal = None
        try:
            await self._channels.deletions.delete(request)
        except Refused as error:
            # The channel may have been deleted long ago, and its bytes may still be there.
            if error.refusal.kind is not ErrorCode.NOT_FOUND:
                raise
            refusal = error.refusal
        record = self._channels.catalog.channels.get(request.name)
        if record is not None and record.state is Life.DELETING:
            raise self._not_yet("its deletion is not finished")
        try:
            await self._count_call()
        except WoodpeckerError as error:
            raise self._not_yet(f"the erasure cannot be recorded: {error}") from error
        return _Call(self._record.asked, refusal)

    async def _count(self) -> None:
        await self._change(partial(erasure.with_call, now_us=self._runtime.now_us()))
        self._wake.set()

    async def _change(self, decide: Callable[[ErasureRecord | None], ErasureRecord]) -> None:
        self._note((await self._records.change(ERASURE, decide)).record)

    def _note(self, record: ErasureRecord) -> None:
        """Keep the newest form of the record, since the replies to two changes can cross."""
        self._record = max(self._record, record, key=lambda one: one.asked + one.done)

    def _not_yet(self, obstacle: str) -> Refused:
        return Refused(
            Refusal(
                kind=ErrorCode.LATER,
                message=f"the channel is deleted, but not erased yet: {obstacle}",
                address=self._address,
                after_ms=ASK_AGAIN_MS,
                reason=ERASING,
            )
        )

    # --- passes ---

    async def run(self) -> None:
        """Run a pass whenever a call is unfinished, until cancelled. Otherwise it makes no request."""
        await self._until(self._load)
        while True:
            self._obstacle = NOT_BEGUN
            while self._record.done >= self._record.asked:
                self._wake.clear()
                await self._wake.wait()
            asked, began_us = self._record.asked, self._runtime.now_us()
            began_ms = self._runtime.monotonic_ms()
            moved_bytes = await self._pass()
            note = partial(erasure.with_pass, asked=asked, began_us=began_us)
            await self._until(partial(self._change, note))
            took_ms = self._runtime.monotonic_ms() - began_ms
            _log.info("an erasure took %.0f s, and rewrote %d bytes", took_ms / 1000, moved_bytes)
            self._obstacle = NOT_BEGUN
            await self._runtime.sleep_ms(max(0.0, erasure.spacing_ms(moved_bytes) - took_ms))

    async def _load(self) -> None:
        self._note((await self._records.load(ERASURE)).record or ErasureRecord())

    async def _pass(self) -> int:
        """Remove all that deleted channels have left, and return how many bytes that rewrote."""
        self._obstacle = "the logs are being scrubbed"
        while (moved_bytes := await self._scrub_logs()) is None:
            _log.info("an erasure begins again, because a log was split meanwhile")
        await self._until(self._scrub_deleted_logs)
        await self._until(partial(scrub_journals, self._hidden_logs.env, self._runtime.token()))
        await self._until(self._channels.purge_deleted)
        await self._until(self._broadcasts.end_those_without_channels)
        await self._until(partial(scrub_records, self._records.store, WITH_CONTENTS))
        return moved_bytes

    async def _until[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an attempt until it succeeds. Its errors say what keeps bytes in the store."""
        pause_ms = FIRST_LOOK_MS
        while True:
            try:
                return await attempt()
            except (WoodpeckerError, Refused) as error:
                self._obstacle = str(error)
            await self._runtime.sleep_ms(pause_ms)
            pause_ms = min(pause_ms * LOOK_GROWTH, LAST_LOOK_MS)

    async def _scrub_logs(self) -> int | None:
        """Return the rewritten bytes, or None if a split has made a log that was left out."""
        layout, token = partial(load_layout, self._records), self._runtime.token()
        holders = holders_of(await self._until(layout))
        logs = {*await self._until(self._stored_logs), *(one.child for one in holders.cessions)}
        states = await self._reach(logs, token, Stage.LOOK)
        needing = {
            relative for log in logs if states[log].is_needed for relative in holders.family(log)
        }
        for stage in (Stage.COPY, Stage.MOVE, Stage.FREE):
            states = await self._reach(needing, token, stage)
        if holders_of(await self._until(layout)) != holders:
            return None
        return sum(state.moved_bytes for state in states.values())

    async def _stored_logs(self) -> Iterable[str]:
        found = await self._records.all(PCHANNELS)
        for path in self._records.unreadable:
            if (
                path.startswith(PCHANNELS.prefix)
                and path.removeprefix(PCHANNELS.prefix) not in found
            ):
                raise Unavailable(f"the record {path} is damaged: run `woodpecker repair`")
        return found

    async def _reach(self, logs: set[str], token: str, stage: Stage) -> dict[str, ScrubState]:
        """Return once all these logs have finished a stage."""
        finished: dict[str, ScrubState] = {}

        async def ask(log: str) -> str:
            state = await self._ask(ScrubLog(pchannel=log, token=token, stage=int(stage)))
            if not state.obstacle:
                finished[log] = state
            return state.obstacle

        async def ask_all() -> None:
            obstacles = await in_pool(ask, sorted(logs.difference(finished)), LOGS_AT_ONCE)
            if obstacle := next(filter(None, obstacles), ""):
                raise Unavailable(obstacle)

        await self._until(ask_all)
        return finished

    async def _ask(self, request: ScrubLog) -> ScrubState:
        try:
            return await self._owners.call(request.pchannel, lambda _: request)
        except Refused as error:
            # A log that was removed meanwhile is scrubbed with the other deleted ones.
            manifest = (await self._hidden_logs.env.catalog.load(log_of(request.pchannel))).manifest
            is_removed = manifest is not None and (manifest.is_tombstone or manifest.deleting)
            return ScrubState(obstacle="" if is_removed else str(error))

    async def _scrub_deleted_logs(self) -> None:
        """Scrub the logs that had the snapshots of deleted channels, or only such channels."""
        await self._channels.catalog.wait_loaded()
        if self._replicas.may_keep_deleted():
            raise Unavailable("the snapshots of a deleted channel stay while a backup copies them")
        dead = set(
            filter(may_be_used, await self._hidden_logs.env.catalog.names(log_of(""), dead=True))
        )
        self._scrubbed_logs &= dead

        async def scrub(name: str) -> None:
            await scrub_deleted(self._hidden_logs.env, name)
            # The name of a channel's hidden log is never used again.
            if may_be_hidden(name):
                self._scrubbed_logs.add(name)

        await in_pool(scrub, sorted(dead - self._scrubbed_logs), LOGS_AT_ONCE)


def _refused(kind: ErrorCode, message: str, *, after_ms: int = 0) -> Refused:
    return Refused(Refusal(kind=kind, message=message, after_ms=after_ms))
