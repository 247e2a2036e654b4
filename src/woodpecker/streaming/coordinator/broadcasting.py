"""The coordinator's side of broadcasts. Use it on one event loop."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from woodpecker.core.ids import check_name
from woodpecker.core.store_errors import StoreRefused
from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.runtime.retry import Backoff
from woodpecker.runtime.waves import in_waves
from woodpecker.streaming.codec import records as keys
from woodpecker.streaming.codec.records import BROADCAST_KEYS, COUNTERS, VCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.access.grants import Rules, quotas_of
from woodpecker.streaming.core.access.quotas import CHECK_QUOTA, QUOTA
from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.channels.broadcasts import Deposed, Locks
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.records import (
    BroadcastKey,
    BroadcastRecord,
    BroadcastResult,
    BroadcastState,
    Counters,
    Life,
    VchannelRecord,
    partition_name,
    topic_if_first,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import TYPE_MAX_CHARS, Position
from woodpecker.streaming.core.write.admission import read_only
from woodpecker.streaming.requests import (
    AppendControl,
    Broadcast,
    BroadcastInfo,
    BroadcastList,
    GetBroadcast,
    ListBroadcasts,
    ResumeBroadcast,
)

AT_ONCE = 256  # broadcasts
APPENDS_AT_ONCE = 64
AGAIN_MS = 1_000.0
HEALS = (ErrorCode.LATER, ErrorCode.MOVED, ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE)
GONE = (ErrorCode.GONE, ErrorCode.NOT_FOUND)

_log = logging.getLogger("woodpecker.streaming")

CHECKS_AT_ONCE = 64


class _Task:
    """The state of one broadcast in progress."""

    def __init__(self, ticket: int, key: str) -> None:
        self.ticket = ticket
        self.key = key
        self.number = 0  # the broadcast's id, or 0 if it has none yet
        self.record: BroadcastRecord | None = None
        self.error: Exception | None = None
        self.turn = asyncio.Event()  # set when the locks should be checked again
        self.settled = asyncio.Event()  # set when it is done, parked or has failed to begin


class BroadcastManager:
    """Starts broadcasts and finishes them, also those of a departed caller or coordinator."""

    def __init__(self, context: CoordinatorContext, owners: Owners) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._owners = owners
        self._settings = context.settings
        self._rules = context.rules
        self._epoch = context.epoch
        self._on_deposed = context.on_deposed
        self._counters = Counters()
        self._locks = Locks()
        self._tasks: dict[int, _Task] = {}  # by ticket
        self._by_key: dict[str, _Task] = {}
        self._tickets = 0
        self._is_ready = False
        self._turn = asyncio.Lock()  # serializes changes of the counters
        self._appends = asyncio.Semaphore(APPENDS_AT_ONCE)
        self._jobs = Jobs(context.runtime, at_once=AT_ONCE)

    def states(self) -> Counter[str]:
        """Count the broadcasts by state. Those that have not begun count as "waiting"."""
        records = [task.record for task in self._tasks.values()]
        return Counter("waiting" if record is None else str(record.state) for record in records)

    # --- requests ---

    async def broadcast(self, request: Broadcast) -> BroadcastInfo:
        """Start a broadcast, or join the one with this key, and wait until it is done or parked.

        Raises: Refused: INVALID, NOT_FOUND or LATER if nothing was started.
        Cancellation: the broadcast continues.
        """
        self._check(request)
        found = await self._find(request.key)
        if found is not None:
            return _as_named(found, request.targets)
        targets = await self._targets(request.targets)
        await wait_for_quotas(self._owners, self._rules(), targets)
        task = self._by_key.get(request.key)
        if task is None:
            record = BroadcastRecord(
                id=0,
                key=request.key,
                targets=tuple((target.name, target.vcid) for target in targets),
                payload=request.payload,
                type=request.type,
                resources=tuple(sorted(set(request.resources))),
            )
            task = self._add(request.key, record.resources)
            self._start(task, self._begin(task, record))
        return _as_named(await self._follow(task), request.targets)

    async def get(self, request: GetBroadcast) -> BroadcastInfo:
        """Return the stored state of a broadcast. Raises: Refused: NOT_FOUND."""
        record = await self._load(request.key)
        if record is None:
            raise _refused(ErrorCode.NOT_FOUND, f"there is no broadcast {request.key!r}")
        return _told(record)

    async def list(self, request: ListBroadcasts) -> BroadcastList:
        """Return the broadcasts that have begun and are not done, sorted by id."""
        self._check_ready()
        begun = [task.record for task in self._tasks.values() if task.record is not None]
        return BroadcastList(
            broadcasts=[_told(record) for record in sorted(begun, key=lambda record: record.id)]
        )

    async def resume(self, request: ResumeBroadcast) -> BroadcastInfo:
        """Resume a parked broadcast. Raises: Refused: NOT_FOUND, or INVALID if not parked."""
        self._check_ready()
        task = self._by_key.get(request.key)
        if task is None or task.record is None or task.record.state is not BroadcastState.PARKED:
            info = await self.get(GetBroadcast(key=request.key))
            raise _refused(
                ErrorCode.INVALID, f"broadcast {request.key!r} is {info.state}, not parked"
            )
        decide = partial(_resumed, skip=request.skip)
        stored = await self._records.change(keys.broadcast(task.number), decide)
        task.record = stored.record
        task.settled.clear()
        self._start(task, self._finish(task))
        return await self._follow(task)

    def _check(self, request: Broadcast) -> None:
        self._check_ready()
        check_name(request.key, "broadcast key")
        most = self._settings.broadcast_targets
        if not 1 <= len(request.targets) <= most or len(set(request.targets)) < len(
            request.targets
        ):
            raise _refused(
                ErrorCode.INVALID, f"a broadcast has 1 to {most} targets, each named once"
            )
        # Check this now, because the leaders would reject it only after the broadcast has begun.
        if len(request.type) > TYPE_MAX_CHARS:
            raise _refused(
                ErrorCode.INVALID,
                f"a type of {len(request.type)} characters; the limit is {TYPE_MAX_CHARS}",
            )
        limit = self._settings.broadcast_payload_bytes
        if len(request.payload) > limit:
            size = len(request.payload)
            raise _refused(
                ErrorCode.INVALID,
                f"a payload of {size} bytes: a broadcast may carry {limit}; store a larger payload elsewhere and send "
                "a reference to it",
            )
        if len(self._tasks) >= AT_ONCE:
            raise _refused(ErrorCode.LATER, f"{AT_ONCE} broadcasts are under way: try again")

    def _check_ready(self) -> None:
        if not self._is_ready:
            raise _refused(
                ErrorCode.LATER,
                "the coordinator is still looking for unfinished broadcasts: try again",
            )

    async def _find(self, key: str) -> BroadcastInfo | None:
        """Return the outcome of the broadcast with this key, or None if none has begun."""
        task = self._by_key.get(key)
        if task is not None:
            return await self._follow(task)
        record = await self._load(key)
        if record is not None and record.state is not BroadcastState.DONE:
            raise _refused(ErrorCode.LATER, f"broadcast {key!r} is being taken over: try again")
        return None if record is None else _told(record)

    async def _load(self, key: str) -> BroadcastRecord | None:
        found = (await self._records.load(BROADCAST_KEYS.key(key))).record
        if found is None:
            return None
        record = (await self._records.load(keys.broadcast(found.id))).record
        return None if record is None or broadcasts.is_tombstone(record) else record

    async def _targets(self, names: Sequence[str]) -> Sequence[VchannelRecord]:
        """Return the partitions that these names stand for. Raises: Refused: NOT_FOUND, INVALID."""
        heads = await self._active(names)
        # A mirror's leader would refuse too, but only after other targets have got the broadcast.
        topics = await self._active(sorted({head.topic for head in heads if head.topic}))
        for topic in (*heads, *topics):
            if source_of(topic.attributes) is not None:
                raise Refused(read_only(topic.name))
        parts = [
            partition_name(name, at)
            for name, head in zip(names, heads, strict=True)
            if head.name == name
            for at in range(1, head.partitions)
        ]
        heads = list({head.vcid: head for head in heads}.values())
        others = await self._active([name for name in parts if name not in names])
        most = self._settings.broadcast_targets
        if len(heads) + len(others) > most:
            text = f"these channels have {len(heads) + len(others)} partitions; a broadcast reaches {most}"
            raise _refused(ErrorCode.INVALID, text)
        return [*heads, *others]

    async def _active(self, names: Sequence[str]) -> Sequence[VchannelRecord]:
        found = await in_waves(self._named, names, CHECKS_AT_ONCE)
        missing = [
            name
            for name, record in zip(names, found, strict=True)
            if record is None or record.state is not Life.ACTIVE
        ]
        if missing:
            text = (
                f"there is no channel {', '.join(missing)}; `woodpecker channel create` makes one"
            )
            raise _refused(ErrorCode.NOT_FOUND, text)
        return [record for record in found if record is not None]

    async def _named(self, name: str) -> VchannelRecord | None:
        """Return the record of this name, or that of ``orders`` if the name means ``orders:0``."""
        found = await self._channel(name)
        if (found is None or found.state is not Life.ACTIVE) and (topic := topic_if_first(name)):
            first = await self._channel(topic)
            return None if first is None or first.topic else first
        return found

    async def _channel(self, name: str) -> VchannelRecord | None:
        return (await self._records.load(VCHANNELS.key(name))).record

    async def _follow(self, task: _Task) -> BroadcastInfo:
        await task.settled.wait()
        if task.error is not None:
            raise task.error
        assert task.record is not None
        return _told(task.record)

    # --- the steps of one broadcast ---

    def _add(self, key: str, resources: Sequence[str]) -> _Task:
        self._tickets += 1
        task = _Task(self._tickets, key)
        self._tasks[task.ticket] = self._by_key[key] = task
        self._locks.join(task.ticket, resources)
        return task

    def _start(self, task: _Task, work: Coroutine[Any, Any, None]) -> None:
        if not self._jobs.start(f"broadcast {task.key}, {task.ticket}", work):
            _abandon(task)  # the coordinator has stepped down

    def _drop(self, task: _Task) -> None:
        """Forget a broadcast that has ended, and wake those that wait for resources."""
        self._locks.leave(task.ticket)
        del self._tasks[task.ticket], self._by_key[task.key]
        task.settled.set()
        for other in self._tasks.values():
            other.turn.set()

    async def _begin(self, task: _Task, record: BroadcastRecord) -> None:
        """Take the locks, an id and the key, then write the PENDING record, which begins it."""
        try:
            while not self._locks.may_go(task.ticket):
                task.turn.clear()
                await task.turn.wait()
            await self._stamps.check(needs_bucket=False)
            task.number = await self._take_id()
            record = replace(record, id=task.number)
            if await self._take_key(record):
                task.record = await self._write_first(record)
        except (WoodpeckerError, Refused) as error:
            task.error = error
        if task.record is None or broadcasts.is_tombstone(task.record):
            text = f"broadcast {task.key!r} was begun by another coordinator: try again"
            task.error = task.error or _refused(ErrorCode.LATER, text)
            self._drop(task)
            return
        await self._finish(task)

    async def _write_first(self, record: BroadcastRecord) -> BroadcastRecord:
        """Write the PENDING record, and return it, or the tombstone that has taken its place.

        If the write may have taken effect, this waits until that is known. Releasing the locks
        earlier would let a later broadcast reach some channels before this one, and others after.
        """
        try:
            decide = partial(_unless_there, record)
            return (await self._records.change(keys.broadcast(record.id), decide)).record
        except OutcomeUnknown:
            backoff = Backoff(self._runtime, limit_ms=5_000.0)
        while True:
            with suppress(Unavailable, StoreRefused, OutcomeUnknown):
                return await self._of_id(record.id)
            await backoff.pause()

    async def _take_id(self) -> int:
        async with self._turn:
            stored = await self._change(partial(_listed, self._epoch))
            return stored.unfinished[-1]

    async def _take_key(self, record: BroadcastRecord) -> bool:
        """Point the key at this id. Return False if it belongs to a broadcast that has begun."""
        key = BROADCAST_KEYS.key(record.key)
        while True:
            seen = await self._records.load(key)
            if seen.record is not None and seen.record.id != record.id:
                other = (await self._records.load(keys.broadcast(seen.record.id))).record
                if other is None or not broadcasts.is_tombstone(other):
                    return False
            before, wanted = seen.record, BroadcastKey(id=record.id)
            stored = await self._records.change(key, partial(_instead, before, wanted), seen=seen)
            if stored.record == wanted:
                return True

    async def _finish(self, task: _Task) -> None:
        """Retry a PENDING broadcast until it is done or parked, however long that takes."""
        backoff = Backoff(self._runtime, limit_ms=5_000.0)
        while True:
            try:
                if await self._try_to_finish(task):
                    return
            except (WoodpeckerError, Refused) as error:
                _log.info("broadcast %s will continue later: %s", task.key, error)
            await backoff.pause()

    async def _try_to_finish(self, task: _Task) -> bool:
        """Append to each target that has no result yet. Return False if some must be retried."""
        assert task.record is not None
        record, results, faults = task.record, [], {}
        is_whole = True
        if record.state is BroadcastState.PENDING:
            # Logs ignore an id that they know, so it must never be given out again [C450].
            await self._stamps.stamp(needs_bucket=False)
            targets = broadcasts.missing(record)
            found = await asyncio.gather(*[self._append(record, *target) for target in targets])
            for (channel, _), outcome in zip(targets, found, strict=True):
                if isinstance(outcome, BroadcastResult):
                    results.append(outcome)
                elif outcome.refusal.kind in HEALS:
                    is_whole = False
                else:
                    faults[channel] = str(outcome)
        if not is_whole:
            return False
        decide = partial(_settled, results=results, faults=faults)
        stored = await self._records.change(keys.broadcast(record.id), decide)
        task.record = stored.record
        if stored.record.state is BroadcastState.PARKED:
            _log.error("broadcast %s is parked: %s", task.key, stored.record.reason)
            # It keeps its locks, or later broadcasts that need them would overtake it.
            task.settled.set()
            return True
        await self._unlist(record.id)
        self._drop(task)
        return True

    async def _append(
        self, record: BroadcastRecord, channel: str, vcid: int
    ) -> BroadcastResult | Refused:
        """Append to one target. Return the position, a skip if it was deleted, or the error."""
        async with self._appends:
            found = await self._channel(channel)
            if found is None or found.vcid != vcid or found.state is Life.DELETED:
                return BroadcastResult(channel=channel, skipped="the channel was deleted")

            def make(term: int) -> AppendControl:
                return AppendControl(
                    pchannel=found.pchannel,
                    term=term,
                    kind="broadcast",
                    vcid=vcid,
                    name=channel,
                    broadcast_id=record.id,
                    broadcast_floor=broadcasts.floor(self._counters),
                    payload=record.payload,
                    type=record.type,
                )

            try:
                position = (await self._owners.call(found.pchannel, make)).position
            except Refused as error:
                if error.refusal.kind in GONE:
                    return BroadcastResult(channel=channel, skipped="the channel was deleted")
                return error
        return BroadcastResult(channel=channel, seq=position.seq, tick=position.tick)

    # --- counters ---

    async def _change(self, decide: Callable[[Counters | None], Counters]) -> Counters:
        try:
            self._counters = (await self._records.change(COUNTERS, decide)).record
        except Deposed:
            text = "a newer coordinator takes the ids of broadcasts"
            self._on_deposed(text)
            raise _refused(ErrorCode.LATER, text) from None
        return self._counters

    async def _unlist(self, number: int) -> None:
        async with self._turn:
            await self._change(partial(_ended, number))

    # --- recovery after a change of coordinator or a lost response ---

    async def run(self) -> None:
        """Take over unfinished broadcasts, then keep resolving unused ids until cancelled."""
        try:
            backoff = Backoff(self._runtime)
            while not self._is_ready:
                try:
                    await self._rebuild()
                except (WoodpeckerError, Refused) as error:
                    _log.debug("unfinished broadcasts cannot be listed yet: %s", error)
                    await backoff.pause()
            while True:
                await self._runtime.sleep_ms(AGAIN_MS)
                self._jobs.start("unused broadcast ids", self._take_over_unused())
        finally:
            await self._jobs.stop()
            for task in self._tasks.values():
                _abandon(task)

    async def _rebuild(self) -> None:
        """Fence older coordinators, then take over their broadcasts in order of id [C26]."""
        await self._change(partial(_fenced, self._epoch))
        for number in self._counters.unfinished:
            await self._take_over(number)
        self._is_ready = True

    async def _take_over(self, number: int) -> None:
        """Continue the broadcast of a listed id that no task here uses, or release the id."""
        record = await self._of_id(number)
        if record.state is BroadcastState.DONE:
            await self._unlist(number)
        # If a task here has the same key, the id is taken over after that task has given up.
        elif record.key not in self._by_key:
            task = self._add(record.key, record.resources)
            task.number, task.record = number, record
            if record.state is BroadcastState.PARKED:
                task.settled.set()
            else:
                self._start(task, self._finish(task))

    async def _of_id(self, number: int) -> BroadcastRecord:
        """Return the record of a listed id, writing a tombstone if there is none."""
        decide = partial(_unless_there, broadcasts.tombstone(number))
        return (await self._records.change(keys.broadcast(number), decide)).record

    async def _take_over_unused(self) -> None:
        """Resolve the ids left listed by a lost response or by a broadcast that never began."""
        async with self._turn:
            used = {task.number for task in self._tasks.values()}
            unused = [number for number in self._counters.unfinished if number not in used]
        for number in unused:
            await self._take_over(number)


def _abandon(task: _Task) -> None:
    """Notify the waiting callers that another coordinator may continue the broadcast."""
    text = f"the coordinator is stepping down: its successor continues {task.key!r}, so send the request there"
    task.error = task.error or _refused(ErrorCode.UNKNOWN, text)
    task.settled.set()


def _listed(epoch: int, before: Counters | None) -> Counters:
    return broadcasts.listed(before or Counters(), epoch)


def _fenced(epoch: int, before: Counters | None) -> Counters:
    return broadcasts.fenced(before or Counters(), epoch)


def _ended(number: int, before: Counters | None) -> Counters:
    return broadcasts.ended(before or Counters(), number)


def _instead(
    expected: BroadcastKey | None, wanted: BroadcastKey, before: BroadcastKey | None
) -> BroadcastKey:
    """Return ``wanted`` if the key is absent or as ``expected``, or else leave it unchanged."""
    return wanted if before is None or before == expected else before


def _unless_there(new: BroadcastRecord, before: BroadcastRecord | None) -> BroadcastRecord:
    return before or new


def _resumed(before: BroadcastRecord | None, *, skip: bool) -> BroadcastRecord:
    assert before is not None
    return broadcasts.resumed(before, skip=skip)


def _settled(
    before: BroadcastRecord | None, *, results: list[BroadcastResult], faults: dict[str, str]
) -> BroadcastRecord:
    assert before is not None
    return broadcasts.settled(before, results, faults)


def _told(record: BroadcastRecord) -> BroadcastInfo:
    return BroadcastInfo(
        id=record.id,
        key=record.key,
        state=record.state,
        positions={
            result.channel: Position(seq=result.seq, tick=result.tick)
            for result in record.results
            if not result.skipped
        },
        skipped={result.channel: result.skipped for result in record.results if result.skipped},
        reason=record.reason,
    )


def _as_named(info: BroadcastInfo, names: Sequence[str]) -> BroadcastInfo:
    """Report partition 0 as ``orders:0`` if the caller has named it so."""
    reported, given = {*info.positions, *info.skipped}, set(names)
    renamed = {
        topic: name
        for name in given - reported
        if (topic := topic_if_first(name)) and topic not in given
    }
    return replace(
        info,
        positions={renamed.get(name, name): one for name, one in info.positions.items()},
        skipped={renamed.get(name, name): why for name, why in info.skipped.items()},
    )


def _refused(kind: ErrorCode, message: str) -> Refused:
    return Refused(Refusal(kind=kind, message=message))


async def wait_for_quotas(
    owners: Owners, rules: Rules | None, targets: Sequence[VchannelRecord]
) -> None:
    """Wait until the quotas on the rate and the stored bytes let each target be written.

    A broadcast that has begun must reach all its targets, so their leaders cannot refuse it then.

    Raises: Refused: INVALID if a storage quota is full; LATER if the wait takes too long.
    """

    async def check(target: VchannelRecord) -> None:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=target.pchannel, term=term, kind=CHECK_QUOTA, vcid=target.vcid
            )

        try:
            await owners.call(target.pchannel, make)
        except Refused as error:
            if error.refusal.reason == QUOTA:
                raise
            # INVALID comes from a leader of an earlier version, which does not know the check.
            if error.refusal.kind is not ErrorCode.INVALID:
                text = f"the broadcast to {target.name!r} has not begun: {error}"
                raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from None

    if rules is not None and rules.quotas:
        await in_waves(check, [one for one in targets if _is_limited(rules, one)], CHECKS_AT_ONCE)


def _is_limited(rules: Rules, target: VchannelRecord) -> bool:
    quotas = quotas_of(rules, target.name, target.topic)
    return any(quota.bytes_s or quota.bytes_kept for _, quota in quotas)
