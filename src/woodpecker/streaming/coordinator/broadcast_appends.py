"""Sends the copies of broadcasts to their partitions, in order [C825]. Use it on one event loop."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from operator import attrgetter

from woodpecker.base.runtime.retry import Backoff
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.records import (
    BroadcastRecord,
    BroadcastResult,
    Life,
    partition_number,
)
from woodpecker.streaming.core.refusals import FINISHED, ErrorCode, Refused
from woodpecker.streaming.requests import AppendControl

APPENDS_AT_ONCE = 64
REQUEST_BYTES = 1 << 20
HEALS = (ErrorCode.LATER, ErrorCode.MOVED, ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE)
GONE = (ErrorCode.GONE, ErrorCode.NOT_FOUND)

Outcome = BroadcastResult | Refused

_log = logging.getLogger("woodpecker.streaming")


class _Due:
    """A copy that one partition may still get. It is ready while somebody awaits its outcome."""

    def __init__(self, record: BroadcastRecord, copy: BroadcastCopy) -> None:
        self.id = record.id
        self.orders = broadcasts.orders_of(record)
        self.copy = copy
        # A broadcast that was begun below feature level 10 has no options, and is finished so.
        self.is_bare = record.options is None
        self.outcome: asyncio.Future[Outcome] | None = None

    @property
    def is_ready(self) -> bool:
        return self.outcome is not None


class BroadcastAppends:
    """Keeps one request in flight for each partition, with all the copies that may be written.

    Args:
        floor: returns the lowest unfinished id.
    """

    def __init__(
        self, context: CoordinatorContext, owners: Owners, floor: Callable[[], int]
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._owners = owners
        self._floor = floor
        self._due: dict[tuple[str, int], dict[int, _Due]] = {}  # by target and id
        self._requests = asyncio.Semaphore(APPENDS_AT_ONCE)
        # A partition that is away must not keep others waiting, so only requests are limited.
        self._senders = Jobs(context.runtime, at_once=1 << 30)

    def expect(self, record: BroadcastRecord) -> None:
        """Hold back the copies that must follow those of this broadcast."""
        for target, copy in broadcasts.copies_of(record).items():
            self._due.setdefault(target, {})[record.id] = _Due(record, copy)

    def forget(self, record: BroadcastRecord) -> None:
        """Stop holding them back, because the broadcast is done or has never begun."""
        for target in record.targets:
            if self._remove(target, record.id):
                self._wake(target)

    async def write(self, record: BroadcastRecord) -> dict[str, Outcome]:
        """Append to the targets without a result, retrying for as long as that can help.

        A copy that was refused goes on holding back later ones.
        """
        outcomes: dict[str, asyncio.Future[Outcome]] = {}
        for target in broadcasts.missing(record):
            due = self._due[target][record.id]
            outcomes[target[0]] = due.outcome = asyncio.get_running_loop().create_future()
            self._wake(target)
        return {name: await outcome for name, outcome in outcomes.items()}

    async def stop(self) -> None:
        """Cancel all requests. Cancel the callers of ``write`` first."""
        await self._senders.stop()

    def _remove(self, target: tuple[str, int], number: int) -> bool:
        """Return whether other copies are still due there."""
        waiting = self._due.get(target, {})
        waiting.pop(number, None)
        if not waiting:
            self._due.pop(target, None)
        return bool(waiting)

    def _wake(self, target: tuple[str, int]) -> None:
        self._senders.start(f"broadcasts to {target[0]}, {target[1]}", self._send_all(target))

    async def _send_all(self, target: tuple[str, int]) -> None:
        backoff, is_wary = Backoff(self._runtime, limit_ms=5_000.0), False
        while batch := self._next_batch(target, is_alone=is_wary):
            outcomes: Sequence[Outcome]
            try:
                outcomes = await self._send(*target, batch)
                backoff = Backoff(self._runtime, limit_ms=5_000.0)
            except (WoodpeckerError, Refused) as error:
                if not isinstance(error, Refused) or error.refusal.kind in HEALS:
                    _log.info("broadcasts to %s will continue later: %s", target[0], error)
                    await backoff.pause()
                    continue
                if len(batch) > 1:
                    # Only a request for one copy tells which of them the leader refuses.
                    is_wary = True
                    continue
                outcomes, is_wary = list[Outcome]([error]), False
            for due, outcome in zip(batch, outcomes, strict=True):
                awaited, due.outcome = due.outcome, None
                if awaited is not None and not awaited.done():
                    awaited.set_result(outcome)
                if isinstance(outcome, BroadcastResult):
                    self._remove(target, due.id)

    def _next_batch(self, target: tuple[str, int], *, is_alone: bool) -> list[_Due]:
        waiting = sorted(self._due.get(target, {}).values(), key=attrgetter("id"))
        batch: list[_Due] = []
        size_bytes = 0
        for due in broadcasts.sendable(waiting):
            size_bytes += due.copy.size_bytes
            if batch and (
                is_alone or due.is_bare or batch[0].is_bare or size_bytes > REQUEST_BYTES
            ):
                break
            batch.append(due)
        return batch

    async def _send(self, channel: str, vcid: int, batch: list[_Due]) -> list[BroadcastResult]:
        """Return the position of each copy, or a skip. Raises: Refused, WoodpeckerError."""
        deleted = [BroadcastResult(channel=channel, skipped="the channel was deleted")] * len(batch)
        async with self._requests:
            found = (await self._records.load(VCHANNELS.key(channel))).record
            if found is None or found.vcid != vcid or found.state is Life.DELETED:
                return deleted
            copies = [due.copy for due in batch]
            bare = copies.pop() if batch[0].is_bare else BroadcastCopy(id=0)

            def make(term: int) -> AppendControl:
                return AppendControl(
                    pchannel=found.pchannel,
                    term=term,
                    kind="broadcasts" if copies else "broadcast",
                    vcid=vcid,
                    name=channel,
                    broadcast_floor=self._floor(),
                    broadcasts=copies,
                    broadcast_id=bare.id,
                    payload=bare.payload,
                    type=bare.type,
                )

            try:
                written = await self._owners.call(found.pchannel, make)
            except Refused as error:
                if error.refusal.kind in GONE:
                    return deleted
                # The order of a finish can arrive after its call has failed, and so amid a broadcast.
                if error.refusal.reason == FINISHED and len(batch) == 1:
                    return [BroadcastResult(channel=channel, skipped="the channel was finished")]
                raise
        positions = written.positions or [written.position]
        number = partition_number(found)
        return [
            BroadcastResult(
                channel=channel,
                seq=position.seq,
                tick=position.tick,
                partition=number,
                term=position.term,
            )
            for position in positions
        ]
