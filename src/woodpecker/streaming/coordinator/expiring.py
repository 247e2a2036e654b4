"""Deletes the channels that have been idle for their ``expire_after_s``.

The coordinator keeps for each such channel the earliest time at which it can expire, and only then
asks its leader. Writes tell it nothing, so a busy channel costs one question in each such period.
"""

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from heapq import heapify, heappop, heappush
from itertools import islice

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.observability.names import Counter, Gauge
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.access.grants import MEMBER
from woodpecker.streaming.core.channels.expiry import MOST_S, due_after_s, interval_ms
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests.deleting import HELD, MeasureIdleness

LOOK_MS = 1_000.0
RETRY_MS = 5_000.0
LOGS_AT_ONCE, ASKED_AT_ONCE, DELETED_AT_ONCE = 16, 1_000, 32
CHANNELS_A_TURN = 2_000
SPARE_ENTRIES = 64

_log = logging.getLogger("woodpecker.streaming")


class Expiries:
    """Has an entry for each channel that can expire. All times are monotonic. Use it on one loop.

    Args:
        expire: deletes a channel if it has been idle for so many seconds.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        catalog: ChannelCatalog,
        expire: Callable[[VchannelRecord, int], Awaitable[None]],
    ) -> None:
        self._runtime, self._observer = context.runtime, context.observer
        self._audit = context.audit
        self._owners = owners
        self._catalog = catalog
        self._expire = expire
        self._begun_ms = context.runtime.monotonic_ms()
        self._changed: dict[str, None] = {}
        self._waiting = _Timetable()
        self._held: set[str] = set()
        self._due = defaultdict[str, dict[str, None]](dict)  # the names by log
        # By log and by the power of two of an expiry, until when the log must record its time.
        self._timed = defaultdict[str, dict[int, float]](dict)
        self._asked_ms: dict[str, float] = {}
        catalog.watchers.append(self.note)

    def note(self, record: VchannelRecord) -> None:
        """Look at a channel again, because its record or its log has changed."""
        if record.attributes:
            self._changed[record.name] = None

    async def run(self) -> None:
        """Keep deleting idle channels until cancelled."""
        jobs = Jobs(self._runtime, at_once=LOGS_AT_ONCE)
        try:
            while not self._catalog.is_loaded:
                await self._runtime.sleep_ms(LOOK_MS)
            for record in self._catalog.channels.values():
                self.note(record)
            while True:
                await self._gather()
                for log in sorted({*self._due, *self._timed}):
                    is_timed = self._since_asked_ms(log) >= self._interval_ms(log)
                    if log in self._due or (is_timed and log in self._timed):
                        jobs.start(f"expire the channels of {log}", self._visit(log))
                self._show(len(self._waiting) - len(self._held), len(self._held), self._count_due())
                await self._runtime.sleep_ms(LOOK_MS)
        finally:
            self._show(0, 0, 0)
            await jobs.stop()

    async def _gather(self) -> None:
        """Give each log the channels that have changed, or whose time has come."""
        names, self._changed = self._changed, {}
        names |= dict.fromkeys(self._waiting.until(self._runtime.monotonic_ms()))
        for number, name in enumerate(names, 1):
            self._waiting.discard(name)
            self._held.discard(name)
            if (record := self._catalog.channels.get(name)) and (after_s := due_after_s(record)):
                log = self._owners.holder(record)
                self._due[log][name] = None
                self._keep_timing(log, after_s, 0)
            if number % CHANNELS_A_TURN == 0:
                await self._runtime.sleep_ms(0)

    async def _visit(self, log: str) -> None:
        while True:
            due = self._due.pop(log, {})
            names = list(islice(due, ASKED_AT_ONCE))
            for name in names:
                del due[name]
            if due:
                self._due[log] = due
            found = filter(None, map(self._catalog.channels.get, names))
            await self._ask(log, {one: after_s for one in found if (after_s := due_after_s(one))})
            if not due:
                return

    async def _ask(self, log: str, channels: dict[VchannelRecord, int]) -> None:
        """Ask a leader about channels, and delete those that are idle. It also records its time."""
        self._asked_ms[log] = self._runtime.monotonic_ms()
        # Unless something else becomes of them, they are asked about again.
        for record, after_s in channels.items():
            self._wait(log, record, after_s, RETRY_MS)
        request = MeasureIdleness(
            pchannel=log,
            record_after_ms=self._interval_ms(log) // 2,
            vcids=[record.vcid for record in channels],
            idle_s=list(channels.values()),
        )
        reply = await self._owners.call(log, lambda _: request, patience_ms=LOOK_MS)
        idle = []
        for (record, after_s), left_ms in zip(channels.items(), reply.left_ms, strict=True):
            if self._catalog.channels.get(record.name) != record:
                continue
            if left_ms == 0:
                idle.append((record, after_s))
            elif left_ms == HELD:
                self._wait(log, record, after_s, interval_ms(after_s, self._age_ms))
                self._held.add(record.name)
            elif left_ms > 0:
                self._wait(log, record, after_s, left_ms)
        await in_pool(lambda pair: self._delete(*pair), idle, DELETED_AT_ONCE)

    async def _delete(self, record: VchannelRecord, after_s: int) -> None:
        try:
            await self._expire(record, after_s)
        except (Refused, WoodpeckerError) as error:
            _log.debug("channel %r has not expired yet: %s", record.name, error)
        else:
            self._observer.count(Counter.STREAM_EXPIRED_CHANNELS)
            _log.info("channel %r has expired after %d idle seconds", record.name, after_s)
            why = f"it has expired after {after_s} idle seconds"
            self._audit(Event(who=str(MEMBER), what="delete channel", name=record.name, reason=why))

    def _wait(self, log: str, record: VchannelRecord, after_s: int, wait_ms: float) -> None:
        self._waiting.put(record.name, self._runtime.monotonic_ms() + wait_ms)
        self._keep_timing(log, after_s, wait_ms)

    def _keep_timing(self, log: str, after_s: int, for_ms: float) -> None:
        timed, power = self._timed[log], after_s.bit_length() - 1
        timed[power] = max(timed.get(power, 0), self._runtime.monotonic_ms() + for_ms + RETRY_MS)

    def _interval_ms(self, log: str) -> int:
        """Return how often a log must record its time, and forget it once no channel needs that."""
        now_ms = self._runtime.monotonic_ms()
        powers = [power for power, until in self._timed.get(log, {}).items() if until >= now_ms]
        if not powers:
            self._timed.pop(log, None)
        return interval_ms(1 << min(powers) if powers else MOST_S, self._age_ms)

    @property
    def _age_ms(self) -> float:
        return self._runtime.monotonic_ms() - self._begun_ms

    def _since_asked_ms(self, log: str) -> float:
        return self._runtime.monotonic_ms() - self._asked_ms.get(log, self._begun_ms)

    def _count_due(self) -> int:
        return sum(map(len, self._due.values()))

    def _show(self, waiting: int, held: int, due: int) -> None:
        for state, count in (("waiting", waiting), ("held", held), ("due", due)):
            self._observer.gauge(Gauge.STREAM_EXPIRING_CHANNELS, count, state=state)


class _Timetable:
    """Names, each with one time."""

    def __init__(self) -> None:
        self._times: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []  # also has entries that ``_times`` has dropped

    def __len__(self) -> int:
        return len(self._times)

    def put(self, name: str, at_ms: float) -> None:
        self._times[name] = at_ms
        heappush(self._heap, (at_ms, name))

    def discard(self, name: str) -> None:
        self._times.pop(name, None)

    def until(self, now_ms: float) -> Iterator[str]:
        """Yield the names whose time has come."""
        if len(self._heap) > 2 * len(self._times) + SPARE_ENTRIES:
            # A dictionary gives its memory back only when it is rebuilt.
            self._times = dict(self._times.items())
            self._heap = [(at_ms, name) for name, at_ms in self._times.items()]
            heapify(self._heap)
        while self._heap and self._heap[0][0] <= now_ms:
            at_ms, name = heappop(self._heap)
            if self._times.get(name) == at_ms:
                yield name
