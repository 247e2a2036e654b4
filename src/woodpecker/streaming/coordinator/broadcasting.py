"""The coordinator's side of broadcasts. Use it on one event loop."""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import compress, takewhile
from typing import Any

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec import records as keys
from woodpecker.streaming.codec.records import BROADCAST_KEYS, COUNTERS, VCHANNELS
from woodpecker.streaming.coordinator.broadcast_appends import BroadcastAppends, Outcome
from woodpecker.streaming.coordinator.broadcast_expiry import BroadcastExpirer
from woodpecker.streaming.coordinator.broadcast_ids import BroadcastIds
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.finishing import FinishGate, check_unfinished
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.access.grants import Rules, quotas_of
from woodpecker.streaming.core.access.quotas import CHECK_QUOTA, QUOTA
from woodpecker.streaming.core.channels import broadcasts, recovered_broadcasts
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.queues import delays
from woodpecker.streaming.core.records import (
    BroadcastKey,
    BroadcastOptions,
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
from woodpecker.streaming.core.values import TYPE_MAX_CHARS, PartitionId, Position
from woodpecker.streaming.core.write.admission import read_only
from woodpecker.streaming.metadata.store import Seen, Stored
from woodpecker.streaming.requests import (
    AppendControl,
    Broadcast,
    BroadcastInfo,
    BroadcastList,
    GetBroadcast,
    GetReadPoint,
    ListBroadcasts,
    ResumeBroadcast,
)
from woodpecker.streaming.requests.broadcasts import BroadcastChecked, CheckBroadcast, SendBroadcast

AT_ONCE = 256  # broadcasts
AGAIN_MS = 1_000.0

_log = logging.getLogger("woodpecker.streaming")

CHECKS_AT_ONCE = 64


class _Task:
    """The state of one broadcast in progress."""

    def __init__(self, ticket: int, record: BroadcastRecord) -> None:
        self.ticket = ticket
        self.key = record.key
        self.targets = dict(record.targets)  # their vcids by name
        self.number = 0  # the broadcast's id, or 0 if it has none yet
        self.record: BroadcastRecord | None = None
        self.version: str | None = None
        self.error: Exception | None = None
        self.settled = asyncio.Event()  # set when it is done, parked or has failed to begin

    def store(self, stored: Stored[BroadcastRecord]) -> None:
        """Note what the store has."""
        self.record, self.version = stored.record, stored.version


class BroadcastManager:
    """Starts broadcasts and finishes them, also those of a departed caller or coordinator."""

    def __init__(self, context: CoordinatorContext, owners: Owners) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._owners = owners
        self._settings = context.settings
        self._rules = context.rules
        self._ids = BroadcastIds(context)
        self._appends = BroadcastAppends(
            context, owners, lambda: broadcasts.floor(self._ids.counters)
        )
        self._expirer = BroadcastExpirer(context)
        self._channel = SharedQuestions(context.runtime, self._load_channel)
        self._tasks: dict[int, _Task] = {}  # by ticket
        self._by_key: dict[str, _Task] = {}
        self._tickets = 0
        self._is_ready = False
        self._has_recovered = False  # whether a repair has stored keys, which costs a further read
        self._jobs = Jobs(context.runtime, at_once=AT_ONCE)
        self._upkeep = Jobs(context.runtime, at_once=2)
        self.gate = FinishGate(context.runtime, self._is_due)

    def states(self) -> Counter[str]:
        """Count the broadcasts by state. Those that have not begun count as "waiting"."""
        records = [task.record for task in self._tasks.values()]
        return Counter("waiting" if record is None else str(record.state) for record in records)

    @property
    def expiring(self) -> int:
        """The number of finished broadcasts whose records wait to expire."""
        return self._expirer.waiting

    # --- requests ---

    async def broadcast(self, request: Broadcast) -> BroadcastInfo:
        """Start a broadcast, or join the one with this key, and wait until it is done or parked.

        Raises: Refused: INVALID, NOT_FOUND or LATER if nothing was started.
        Cancellation: the broadcast continues.
        """
        self._check(request)
        with self.gate.broadcasting(request.targets):
            return await self._broadcast(request)

    def _is_due(self, name: str) -> bool:
        return not self._is_ready or any(name in task.targets for task in self._tasks.values())

    async def _broadcast(self, request: Broadcast) -> BroadcastInfo:
        found, targets = await asyncio.gather(
            self._find(request.key), self._targets(request.targets), return_exceptions=True
        )
        if isinstance(found, BaseException):
            raise found
        if recovered := await self._recovered(request, found, targets):
            found, targets = recovered
        elif found is not None:
            targets = await self._still_lacking(found, request, targets)
        if found is not None and not targets:
            return _as_named(_told(found), request.targets)
        if isinstance(targets, BaseException):
            raise targets
        await check_unfinished(self._owners, targets)
        await wait_for_quotas(self._owners, self._rules(), targets)
        task = self._by_key.get(request.key)
        if task is None:
            # Each must get a job, or a resumed one could wait for those that wait for it.
            if len(self._tasks) >= AT_ONCE:
                raise _refused(ErrorCode.LATER, f"{AT_ONCE} broadcasts are under way: try again")
            record = BroadcastRecord(
                id=0,
                key=request.key,
                targets=tuple((target.name, target.vcid) for target in targets),
                payload=request.payload,
                type=request.type,
                resources=tuple(sorted(set(request.resources))),
                options=_options_of(request, targets),
            )
            if found is not None:
                record = broadcasts.continued(found, record, targets)
            task = self._add(record)
            self._start(task, self._begin(task, record, 0 if found is None else found.id))
        outcome = await self._follow(task)
        if outcome.state is BroadcastState.DONE and broadcasts.successors(outcome, targets):
            text = f"broadcast {request.key!r} is just ending in a deleted channel: try again"
            raise _refused(ErrorCode.LATER, text)
        return _as_named(_told(outcome), request.targets)

    async def get(self, request: GetBroadcast) -> BroadcastInfo:
        """Return the stored state of a broadcast. Raises: Refused: NOT_FOUND."""
        record = await self._load(request.key)
        if record is None:
            raise _refused(ErrorCode.NOT_FOUND, f"there is no broadcast {request.key!r}")
        return _told(record)

    async def check(self, request: CheckBroadcast) -> BroadcastChecked:
        """Say whether a broadcast can still reach a partition [C829]."""
        # A deposed coordinator does not know the ids that its successor has listed.
        counters = (await self._records.load(COUNTERS)).record or Counters()
        return BroadcastChecked(is_finished=request.id not in counters.unfinished)

    async def list(self, request: ListBroadcasts) -> BroadcastList:
        """Return the broadcasts that have begun and are not done, sorted by id."""
        self._check_ready()
        records = filter(None, (task.record for task in self._tasks.values()))
        begun = [record for record in records if record.state is not BroadcastState.DONE]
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
        await self._resume(task, skip=request.skip)
        return _told(await self._follow(task))

    async def end_those_without_channels(self) -> None:
        """Return once no broadcast keeps a payload that is only for deleted channels.

        Raises: Refused: LATER while one is unfinished. WoodpeckerError.
        """
        self._check_ready()
        left = []
        for task in [*self._tasks.values()]:
            exist = await in_waves(self._exists, [*task.targets.items()], CHECKS_AT_ONCE)
            state = task.record and task.record.state
            if any(exist) or state is BroadcastState.DONE:
                continue
            left.append(task.number)
            if state is BroadcastState.PARKED:
                await self._resume(task, skip=False)  # which skips deleted channels
        if left:
            text = f"broadcast {left[0]} is unfinished: see `woodpecker broadcast list`"
            raise _refused(ErrorCode.LATER, text)

    async def _exists(self, target: tuple[str, int]) -> bool:
        found = await self._channel(target[0])
        return found is not None and found.vcid == target[1] and found.state is not Life.DELETED

    async def _resume(self, task: _Task, *, skip: bool) -> None:
        parked, decide = task.record, partial(_resumed, skip=skip)
        stored = await self._records.change(keys.broadcast(task.number), decide)
        # Another request may have resumed it meanwhile.
        if task.record is parked:
            task.store(stored)
            task.settled.clear()
            self._start(task, self._finish(task))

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
        times = [request.generated_key_s]
        if isinstance(request, SendBroadcast):
            times.append(request.remember_s)
            if problem := broadcasts.problem_of(request.properties):
                raise _refused(ErrorCode.INVALID, problem)
            if delays.any_delayed([request.properties]):
                raise _refused(ErrorCode.INVALID, delays.IN_BROADCAST)
        if not all(0 <= seconds <= broadcasts.REMEMBER_MAX_S for seconds in times):
            text = f"a key can be remembered for 1 to {broadcasts.REMEMBER_MAX_S} seconds"
            raise _refused(ErrorCode.INVALID, text)

    def _check_ready(self) -> None:
        if not self._is_ready:
            raise _refused(
                ErrorCode.LATER,
                "the coordinator is still looking for unfinished broadcasts: try again",
            )

    async def _find(self, key: str) -> BroadcastRecord | None:
        """Return the outcome of the broadcast with this key, or None if none has begun."""
        task = self._by_key.get(key)
        if task is not None:
            return await self._follow(task)
        record = await self._load(key)
        if record is not None and record.state is not BroadcastState.DONE:
            raise _refused(ErrorCode.LATER, f"broadcast {key!r} is being taken over: try again")
        return record

    async def _load(self, key: str) -> BroadcastRecord | None:
        found = (await self._records.load(BROADCAST_KEYS.key(key))).record
        for number in () if found is None else broadcasts.ids_of(found):
            record = (await self._records.load(keys.broadcast(number))).record
            if record is not None and not broadcasts.is_tombstone(record):
                return record
        return None

    async def _recovered(
        self,
        request: Broadcast,
        own: BroadcastRecord | None,
        targets: Sequence[VchannelRecord] | BaseException,
    ) -> tuple[BroadcastRecord, Sequence[VchannelRecord]] | None:
        """Return the broadcast that a repair has found for this key, and where it must still go."""
        if not self._has_recovered or request.generated_key_s or isinstance(targets, BaseException):
            return None
        shown_key = request.key.removeprefix(request.user_prefix)
        record = await self._load(recovered_broadcasts.key_for(shown_key))
        if record is None or (own is not None and own.id > record.id):
            return None
        if record.state is not BroadcastState.DONE:
            text = f"broadcast {request.key!r} is being finished after a repair: try again"
            raise _refused(ErrorCode.LATER, text)
        is_barrier = isinstance(request, SendBroadcast) and request.barrier
        return recovered_broadcasts.as_repeated(record, request.key, targets, is_barrier=is_barrier)

    async def _still_lacking(
        self,
        done: BroadcastRecord,
        request: Broadcast,
        targets: Sequence[VchannelRecord] | BaseException,
    ) -> Sequence[VchannelRecord]:
        """Return where a repeat must go: to channels that have replaced its targets [C890]."""
        # A generated key is repeated only within one call.
        if done.state is not BroadcastState.DONE or request.generated_key_s:
            return ()
        if isinstance(targets, Refused):
            # A repeat gets the first result for a target that has been deleted since.
            heads = await in_waves(self._named, request.targets, CHECKS_AT_ONCE)
            targets = await self._targets(
                [
                    name
                    for name, head in zip(request.targets, heads, strict=True)
                    if head and head.state is Life.ACTIVE and broadcasts.successors(done, [head])
                ]
            )
        if isinstance(targets, BaseException):
            raise targets
        successors = broadcasts.successors(done, targets)
        held = await in_waves(partial(self._has_copy, done), successors, CHECKS_AT_ONCE)
        channels = set(map(broadcasts.channel_of, successors))
        channels -= set(map(broadcasts.channel_of, compress(successors, held)))
        reached = set(done.targets)
        return [
            target
            for target in targets
            if broadcasts.channel_of(target) in channels
            and (target.name, target.vcid) not in reached
        ]

    async def _has_copy(self, done: BroadcastRecord, successor: VchannelRecord) -> bool:
        request = GetReadPoint(pchannel=successor.pchannel, vcid=successor.vcid)
        try:
            point = await self._owners.call(successor.pchannel, lambda _: request)
        except Refused as error:
            text = f"the broadcast to {successor.name!r} has not begun: {error}"
            raise _refused(ErrorCode.LATER, text) from None
        return broadcasts.has_copy(done, successor, point.originals, point.created_tick)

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

    async def _load_channel(self, name: str) -> VchannelRecord | None:
        return (await self._records.load(VCHANNELS.key(name))).record

    async def _follow(self, task: _Task) -> BroadcastRecord:
        await task.settled.wait()
        if task.error is not None:
            raise task.error
        assert task.record is not None
        return task.record

    # --- the steps of one broadcast ---

    def _add(self, record: BroadcastRecord) -> _Task:
        self._tickets += 1
        task = _Task(self._tickets, record)
        self._tasks[task.ticket] = self._by_key[task.key] = task
        return task

    def _start(self, task: _Task, work: Coroutine[Any, Any, None]) -> None:
        if not self._jobs.start(f"broadcast {task.key}, {task.ticket}", work):
            _abandon(task)  # the coordinator has stepped down

    def _drop(self, task: _Task) -> None:
        """Forget a broadcast that has ended."""
        del self._tasks[task.ticket], self._by_key[task.key]
        task.settled.set()

    async def _begin(self, task: _Task, record: BroadcastRecord, before: int) -> None:
        """Take an id and the key, then write the PENDING record, which begins it.

        Args:
            before: the id of the broadcast that this one continues, or 0.
        """

        def take(number: int) -> None:
            nonlocal record
            task.number, record = number, replace(record, id=number)
            self._appends.expect(record)

        try:
            await self._stamps.check(needs_bucket=False)
            await self._ids.take(take)
            if await self._take_key(record, before):
                task.store(await self._write_first(record))
        except (WoodpeckerError, Refused) as error:
            task.error = error
        if task.record is None or broadcasts.is_tombstone(task.record):
            text = f"broadcast {task.key!r} was begun by another coordinator: try again"
            task.error = task.error or _refused(ErrorCode.LATER, text)
            self._appends.forget(record)
            self._drop(task)
            return
        await self._finish(task)

    async def _write_first(self, record: BroadcastRecord) -> Stored[BroadcastRecord]:
        """Write the PENDING record, and return it, or the tombstone that has taken its place.

        If the write may have taken effect, this waits until that is known. Giving up its place
        earlier would let a later broadcast reach some channels before this one, and others after.
        """
        try:
            decide = partial(_unless_there, record)
            absent: Seen[BroadcastRecord] = Seen(record=None, version=None)
            return await self._records.change(keys.broadcast(record.id), decide, seen=absent)
        except OutcomeUnknown:
            backoff = Backoff(self._runtime, limit_ms=5_000.0)
        while True:
            with suppress(Unavailable, StoreRefused, OutcomeUnknown):
                return await self._of_id(record.id)
            await backoff.pause()

    async def _take_key(self, record: BroadcastRecord, before: int) -> bool:
        """Point the key at this id. Return False if it stands for another than ``before``."""
        key, wanted = BROADCAST_KEYS.key(record.key), BroadcastKey(id=record.id, before=before)
        # Most keys are new, so this does not read first.
        seen: Seen[BroadcastKey] = Seen(record=None, version=None)
        while True:
            decide = partial(_instead, seen.record, wanted)
            stored = await self._records.change(key, decide, seen=seen)
            if stored.record == wanted:
                return True
            for number in takewhile(before.__ne__, broadcasts.ids_of(stored.record)):
                if not await self._is_void(number):
                    return False
            seen = Seen(record=stored.record, version=stored.version)

    async def _is_void(self, number: int) -> bool:
        """Return whether a broadcast has expired, or will never begin."""
        # This comes before the read, or a record that is written in between would seem expired.
        is_finished = broadcasts.is_finished(self._ids.counters, number)
        record = (await self._records.load(keys.broadcast(number))).record
        return is_finished if record is None else broadcasts.is_tombstone(record)

    async def _finish(self, task: _Task) -> None:
        """Bring a PENDING broadcast to DONE or PARKED, however long that takes."""
        assert task.record is not None
        if task.record.state is BroadcastState.PENDING:
            # Logs ignore an id that they know, so it must never be given out again [C450].
            await self._persist(task, partial(self._stamps.stamp, needs_bucket=False))
            outcomes = await self._appends.write(task.record)
            await self._persist(task, partial(self._settle, task, outcomes))
        # The caller need not wait until the id is released.
        task.settled.set()
        if task.record.state is BroadcastState.PARKED:
            # It keeps its places, or later broadcasts would overtake it.
            _log.error("broadcast %s is parked: %s", task.key, task.record.reason)
            return
        self._appends.forget(task.record)
        await self._persist(task, partial(self._release, task.record))
        self._drop(task)

    async def _persist(self, task: _Task, step: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(self._runtime, limit_ms=5_000.0)
        while True:
            try:
                return await step()
            except (WoodpeckerError, Refused) as error:
                _log.info("broadcast %s will continue later: %s", task.key, error)
            await backoff.pause()

    async def _settle(self, task: _Task, outcomes: Mapping[str, Outcome]) -> None:
        results = [outcome for outcome in outcomes.values() if isinstance(outcome, BroadcastResult)]
        faults = {
            name: str(outcome) for name, outcome in outcomes.items() if isinstance(outcome, Refused)
        }
        decide = partial(_settled, results=results, faults=faults)
        # Leaders refuse a broadcast that a successor has finished. If its record has expired too,
        # MinIO would ignore the version and bring it back parked, so this reads it first.
        seen = None if faults else Seen(record=task.record, version=task.version)
        task.store(await self._records.change(keys.broadcast(task.number), decide, seen=seen))

    async def _release(self, record: BroadcastRecord) -> None:
        # If the id were released first, a crash could leave the records for ever.
        await self._expirer.note(record)
        await self._ids.release(record.id)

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
            has_any = self._ids.counters.next_broadcast > 1
            self._upkeep.start("expired broadcasts", self._expirer.run(may_have_some=has_any))
            while True:
                await self._runtime.sleep_ms(AGAIN_MS)
                # This has no effect unless a bug has ended the job.
                self._upkeep.start("expired broadcasts", self._expirer.run(may_have_some=True))
                self._upkeep.start("unused broadcast ids", self._take_over_unused())
        finally:
            await self._upkeep.stop()
            await self._jobs.stop()
            await self._appends.stop()
            for task in self._tasks.values():
                _abandon(task)

    async def _rebuild(self) -> None:
        """Fence older coordinators, then take over their broadcasts in order of id [C26]."""
        await self._ids.fence()
        if self._ids.counters.next_broadcast > 1:
            prefix = BROADCAST_KEYS.prefix + recovered_broadcasts.PREFIX
            self._has_recovered = bool(await self._records.store.list(prefix, limit=1))
        await self._take_over(self._ids.counters.unfinished)
        self._is_ready = True

    async def _take_over(self, numbers: Sequence[int]) -> None:
        """Continue the broadcasts of listed ids that no task here uses, or release the ids."""
        found = await in_waves(self._of_id, numbers, CHECKS_AT_ONCE)
        done = [
            broadcast.record for broadcast in found if broadcast.record.state is BroadcastState.DONE
        ]
        for stored in found:
            record = stored.record
            # If a task here has the same key, the id is taken over after that task has given up.
            if record.state is not BroadcastState.DONE and record.key not in self._by_key:
                task = self._add(record)
                task.number = record.id
                task.store(stored)
                self._appends.expect(record)
                if record.state is BroadcastState.PARKED:
                    task.settled.set()
                else:
                    self._start(task, self._finish(task))
        await in_waves(self._release, done, AT_ONCE)

    async def _of_id(self, number: int) -> Stored[BroadcastRecord]:
        """Return the record of a listed id, writing a tombstone if there is none."""
        decide = partial(_unless_there, broadcasts.tombstone(number))
        return await self._records.change(keys.broadcast(number), decide)

    async def _take_over_unused(self) -> None:
        """Resolve the ids left listed by a lost response or by a broadcast that never began."""
        used = {task.number for task in self._tasks.values()}
        await self._take_over(
            [
                broadcast_id
                for broadcast_id in self._ids.counters.unfinished
                if broadcast_id not in used
            ]
        )


def _abandon(task: _Task) -> None:
    """Notify the waiting callers that another coordinator may continue the broadcast."""
    text = f"the coordinator is stepping down: its successor continues {task.key!r}, so send the request there"
    if task.record is None or task.record.state is not BroadcastState.DONE:
        task.error = task.error or _refused(ErrorCode.UNKNOWN, text)
    task.settled.set()


def _options_of(request: Broadcast, targets: Sequence[VchannelRecord]) -> BroadcastOptions:
    options = BroadcastOptions(
        shown_key="" if request.generated_key_s else request.key.removeprefix(request.user_prefix),
        remember_s=request.generated_key_s,
    )
    if not isinstance(request, SendBroadcast):
        return options
    return replace(
        options,
        properties=request.properties,
        partitions=broadcasts.partitions_of(targets) if request.barrier else (),
        remember_s=max(request.remember_s, request.generated_key_s),
    )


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
    if before is None:
        raise _refused(ErrorCode.LATER, "a newer coordinator has finished it, and it has expired")
    return broadcasts.settled(before, results, faults)


def _told(record: BroadcastRecord) -> BroadcastInfo:
    vcids = dict(record.targets)
    return BroadcastInfo(
        id=record.id,
        key=record.key,
        state=record.state,
        positions={
            result.channel: Position(seq=result.seq, tick=result.tick, term=result.term)
            for result in record.results
            if not result.skipped
        },
        skipped={result.channel: result.skipped for result in record.results if result.skipped},
        reason=record.reason,
        origins={
            result.channel: PartitionId(vcids[result.channel], result.partition)
            for result in record.results
            if result.partition >= 0
        },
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
        positions={renamed.get(name, name): position for name, position in info.positions.items()},
        skipped={renamed.get(name, name): why for name, why in info.skipped.items()},
        origins={renamed.get(name, name): origin for name, origin in info.origins.items()},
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
            text = f"the broadcast to {target.name!r} has not begun: {error}"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from None

    if rules is not None and rules.quotas:
        await in_waves(
            check, [target for target in targets if _is_limited(rules, target)], CHECKS_AT_ONCE
        )


def _is_limited(rules: Rules, target: VchannelRecord) -> bool:
    quotas = quotas_of(rules, target.name, target.topic)
    return any(quota.bytes_s or quota.bytes_kept for _, quota in quotas)
