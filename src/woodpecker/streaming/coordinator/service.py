"""A coordinator process: stand-by until it is elected, leader until somebody else is.

Any number of them may run. Those that do not lead refuse with NOT_LEADER and the leader's address.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import (
    Conflict,
    Corrupt,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.rules.membership import GAP_LIMIT_MS, Sighting, looked
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.observability.base import SILENT, Observer
from woodpecker.streaming import requests
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.coordinator.context import (
    CoordinatorContext,
    Journals,
    MakeLog,
    ModeProblem,
    Refuses,
    never,
    no_journals,
    no_problem,
)
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLogs
from woodpecker.streaming.coordinator.term import CoordinatorTerm
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.cluster import clocks, election
from woodpecker.streaming.core.cluster.reachability import SILENT_MS
from woodpecker.streaming.core.features import level_problem
from woodpecker.streaming.core.records import CoordinatorRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import DiscoverDown, DiscoverUp
from woodpecker.streaming.metadata.features import find_level
from woodpecker.streaming.metadata.heartbeat_session import HeartbeatSession
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import Seen, StreamRecords
from woodpecker.streaming.ports import Dialer, Stream
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.requests import Request
from woodpecker.streaming.settings import StreamSettings, slow_ttl_ms

LOOK_MS = 1_000
AGAIN_MS = 250  # after a refusal: two in a row are a process that has ended
LOOKS_PER_TTL = 3
SOONEST_MS = 50  # between checks of the leader that clients' requests cause
READS = (requests.Locate, requests.ListChannels, requests.DescribeCluster)


_log = logging.getLogger("woodpecker.streaming")


class Coordinator:
    """Implements ``AssignmentServer``; see the module. One event loop.

    Args:
        store: of the metadata. dialer: reaches the nodes.
        make_log: makes the log of that name for a pchannel, or finds it made; its id.
        hidden_logs: stores the replicas of channels.
        stamps: tells whether the metadata is old. Nobody leads while it is [C452].
        address: where this process serves, for others to be sent to.
        refuses: tells that a leader or node is surely gone.
        mode_problem: says why the store cannot serve a mode.
        journals: reads the records of the LogStore nodes.
        rules: returns the current quotas, for broadcasts.
        audit: records in the audit trail what the coordinator does unasked.
        should_replace: returns whether the coordinator of that epoch has asked for a successor.

    Attributes:
        fault: why its last attempt to take part in an election failed, or None.
        has_stood_by: whether it has ever had to wait for another coordinator.
    """

    def __init__(
        self,
        store: MetadataStore,
        runtime: Runtime,
        dialer: Dialer,
        make_log: MakeLog,
        *,
        hidden_logs: HiddenLogs,
        stamps: Stamps,
        address: str,
        settings: StreamSettings,
        observer: Observer = SILENT,
        refuses: Refuses = never,
        mode_problem: ModeProblem = no_problem,
        journals: Journals = no_journals,
        rules: Callable[[], Rules | None] = Rules,
        audit: Callable[[Event], None] = lambda _: None,
        should_replace: Callable[[int], bool] = lambda _: False,
        scheduler: Callable[[], Scheduler] = Scheduler,
    ) -> None:
        self._records = StreamRecords(store, runtime)
        self._runtime = runtime
        self._dialer = dialer
        self._make_log = make_log
        self._hidden_logs = hidden_logs
        self._stamps = stamps
        self._address = address
        self._settings = settings
        self._observer = observer
        self._token = runtime.token()
        self._seen: Seen[CoordinatorRecord] = Seen(record=None, version=None)
        self._sighting: Sighting | None = None
        self._level_problem = ""
        self._probe = ReachabilityProbe(self._records, dialer, address)
        self._refuses = refuses
        self._mode_problem = mode_problem
        self._journals = journals
        self._rules = rules
        self._audit = audit
        self._scheduler = scheduler
        self._should_replace = should_replace
        self._refusals = 0  # of the leader's address, in a row
        self._missed_ms: float | None = None  # since when it is silent
        self._asked_ms = self._early_ms = -math.inf
        self._is_missed = asyncio.Event()  # set when a client looks for the leader here
        self._leadership: CoordinatorTerm | None = None
        self._has_resigned = False
        # The last term that it has given up because of its clock, and when.
        self._yielded_epoch: int | None = None
        self._yielded_ms = -math.inf
        self._term_ends = asyncio.Event()
        self._scope = Scope(self._runtime)
        self.fault: WoodpeckerError | None = None
        self.has_stood_by = False

    @property
    def leadership(self) -> CoordinatorTerm | None:
        """What it does as leader; None: it is a stand-by."""
        return self._leadership

    @property
    def is_leader(self) -> bool:
        """Whether it leads, and may decide now."""
        return self._leadership is not None and self._leadership.may_decide()

    def start(self) -> None:
        """Stand, and lead when elected, until ``stop``."""
        self._stamps.listeners.append(self._end_term)
        self._scope.loop(self._run, f"coordinator at {self._address}")

    def resign(self) -> None:
        """Abdicate and never stand again, but keep telling clients who leads."""
        self._has_resigned = True
        self._end_term()

    def _yield(self, epoch: int, reason: str) -> None:
        """Abdicate because of a wrong clock, and let others stand first [C1703]."""
        now_ms = self._runtime.monotonic_ms()
        may_resign = clocks.may_resign(
            epoch, resigned_epoch=self._yielded_epoch, since_ms=now_ms - self._yielded_ms
        )
        if may_resign and not self._term_ends.is_set():
            _log.warning("coordinator %d at %s steps down: %s", epoch, self._address, reason)
            self._yielded_epoch, self._yielded_ms = epoch, now_ms
            self._end_term()

    @property
    def _is_yielding(self) -> bool:
        return self._runtime.monotonic_ms() - self._yielded_ms < clocks.YIELD_MS

    def _end_term(self) -> None:
        self._term_ends.set()

    async def stop(self) -> None:
        """End in good order: a leader abdicates, and a stand-by follows at once."""
        await self._scope.clear()

    # --- what it answers ---

    async def discover(self, stream: Stream[DiscoverDown, DiscoverUp]) -> None:
        """Serve one Discover stream while it leads. Raises: Refused(NOT_LEADER), Refused(UNKNOWN)."""
        await self._notice_repair()
        leadership = self._leading()
        await leadership.publisher.serve(stream)
        self._leading()

    async def assign[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a unary request. Raises: Refused."""
        await self._notice_repair()
        leadership = self._leading()
        is_read = isinstance(request, READS) or (
            isinstance(request, requests.SyncCatalog) and leadership.may_describe()
        )
        if not leadership.may_decide() and not is_read:
            raise _refused(
                ErrorCode.UNAVAILABLE,
                "the metadata store does not answer the coordinator: nothing was changed, try again",
            )
        handler = leadership.handlers.get(type(request))
        if handler is None:
            raise _refused(ErrorCode.INVALID, f"{type(request).__name__} is not served here")
        try:
            return cast("Reply", await handler(request))
        except WoodpeckerError as error:
            raise _refused(_class_of(error), str(error)) from error

    async def _notice_repair(self) -> None:
        # Clients do not retry a refusal for old metadata, so it must not outlast the repair.
        if self._stamps.problem:
            with suppress(StaleMetadata):
                await self._check_stamps()

    def _leading(self) -> CoordinatorTerm:
        if self._stamps.problem:
            raise _refused(ErrorCode.CORRUPT, self._stamps.problem)
        if self._leadership is None:
            self._is_missed.set()
            record = self._seen.record
            is_other = record is not None and record.holder not in (election.NOBODY, self._token)
            address = record.address if record is not None and is_other else ""
            if address == self._address:  # of the process that was here before: nobody is there now
                address = ""
            where = f"the leader is at {address}" if address else "there is none yet"
            raise Refused(
                Refusal(
                    kind=ErrorCode.NOT_LEADER,
                    message=f"the coordinator at {self._address} does not lead: {where}",
                    address=address,
                )
            )
        return self._leadership

    # --- election ---

    async def _run(self) -> None:
        while True:
            try:
                if self._stamps.problem:
                    await self._stamps.check()
                await self._look()
                self.fault = None
                is_free = await self._may_stand()
                may_stand = not self._is_yielding and (is_free or await self._may_stand_early())
                if may_stand and await self._knows_features() and not self._has_resigned:
                    await self._lead(beats_count=is_free)
            except _Overtaken:
                continue
            except WoodpeckerError as error:
                _log.debug("the coordinator's record cannot be read or taken: %s", error)
                self._sighting, self.fault = None, error
                await self._runtime.sleep_ms(LOOK_MS)
                continue
            self.has_stood_by = True
            await self._wait()

    async def _wait(self) -> None:
        """Until the record is worth a look. Where that costs money, one that says that it leads is not looked at often."""
        record = self._seen.record
        look_ms = AGAIN_MS if self._refusals else LOOK_MS
        if record is None or not record.ttl_ms:
            await self._records.store.wait_change(COORDINATOR.path, self._seen.version, look_ms)
            return
        until_ms = self._runtime.monotonic_ms() + record.ttl_ms / LOOKS_PER_TTL
        while self._runtime.monotonic_ms() < until_ms:
            await self._pause(look_ms)
            if self._should_replace(record.epoch) or not await self._ask_leader(record.address):
                return

    async def _pause(self, look_ms: float) -> None:
        """Sleep until the next check of the leader, which is due early if a client has lost it."""
        # Refused connections prove that a process has ended only if they are far enough apart.
        least_ms = look_ms if self._refusals else SOONEST_MS
        await self._runtime.sleep_ms(least_ms)
        with suppress(TimeoutError):
            async with asyncio.timeout((look_ms - least_ms) / 1000):
                await self._is_missed.wait()
        self._is_missed.clear()

    async def _look(self) -> None:
        seen, before = await self._records.load(COORDINATOR), self._seen.record
        if before is None or seen.record is None or seen.record.holder != before.holder:
            self._refusals, self._missed_ms = 0, None  # they were of another leader
        self._seen = seen
        if seen.version is None:
            self._sighting = None
        else:
            ttl_ms = 0 if seen.record is None else seen.record.ttl_ms
            self._sighting = looked(
                self._sighting,
                seen.version,
                self._runtime.monotonic_ms(),
                gap_limit_ms=max(GAP_LIMIT_MS, ttl_ms / 2),
            )

    async def _may_stand(self) -> bool:
        ttl_ms, record = self._settings.session_ttl_ms, self._seen.record
        if not election.is_free(record, self._sighting, ttl_ms):
            return False
        if record is None or record.holder == election.NOBODY:
            return True
        return await self._records.announced(COORDINATOR.path) != record.holder

    async def _may_stand_early(self) -> bool:
        """Return whether the leader is sick or surely gone, although its record is still fresh."""
        record = self._seen.record
        if record is None:
            return False
        if self._should_replace(record.epoch):
            return True
        if self._runtime.monotonic_ms() - self._asked_ms >= AGAIN_MS / 2:
            await self._ask_leader(record.address)
        now_ms = self._runtime.monotonic_ms()
        silent_ms = 0.0 if self._missed_ms is None else now_ms - self._missed_ms
        words: Sequence[bool | None] = ()
        if silent_ms >= SILENT_MS:
            words = await self._probe.others_reach(record.address)
        may_stand = election.may_stand_early(
            self._refusals,
            silent_ms,
            words,
            since_early_ms=now_ms - self._early_ms,
            ttl_ms=max(self._settings.session_ttl_ms, record.ttl_ms),
        )
        if may_stand:
            self._refusals, self._missed_ms, self._early_ms = 0, None, now_ms
        return may_stand

    async def _ask_leader(self, address: str) -> bool:
        """Whether it says that it leads. Counts refusals, and for how long it is silent. To be called ``AGAIN_MS`` apart."""
        self._asked_ms = now_ms = self._runtime.monotonic_ms()
        if address == self._address:  # there was the process before this one
            self._refusals += self._refuses is not never
            return False
        reached = await self._probe.reach(address)
        if reached.is_there:
            self._refusals, self._missed_ms = 0, None
            return reached.leads
        self._missed_ms = now_ms if self._missed_ms is None else self._missed_ms
        self._refusals = self._refusals + 1 if await self._refuses(address) else 0
        return False

    async def _knows_features(self) -> bool:
        """Whether this version can lead a service at its level of features."""
        level, _ = await asyncio.gather(find_level(self._records), self._check_stamps())
        # A repair of old metadata can also leave the level too low, until a member starts.
        if problem := level_problem(level):
            self.fault = InvalidRequest(problem)
            if problem != self._level_problem:
                _log.error("the coordinator at %s cannot lead: %s", self._address, problem)
        self._level_problem = problem
        return not problem

    async def _check_stamps(self) -> None:
        """Raise StaleMetadata if the metadata is known to be old.

        An unreachable bucket must not prevent an election. Each change and each leader checks again.
        """
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(LOOK_MS / 1000):
                await self._stamps.check()
        if self._stamps.problem:
            raise StaleMetadata(self._stamps.problem)

    async def _lead(self, *, beats_count: bool) -> None:
        """Take the record as it was seen, and lead until it is somebody else's. Raises: _Overtaken.

        ``beats_count``: a beat of its holder since then keeps it. Not if nobody hears that one, though it may write.
        """
        seen, deposed = self._seen, asyncio.Event()
        ends = self._term_ends = asyncio.Event()
        epoch = 1 if seen.record is None else seen.record.epoch + 1

        def end(reason: str) -> None:
            if not deposed.is_set():
                _log.warning("coordinator %d at %s steps down: %s", epoch, self._address, reason)
            deposed.set()
            ends.set()

        hold = self._new_session(epoch, end)
        won = await hold.take(lambda before: self._elected(before, epoch, beats_count=beats_count))
        self._seen = Seen(record=won, version=None)
        if self._has_resigned or self._stamps.problem:
            await hold.stop(election.abdicated)
            return
        context = CoordinatorContext(
            records=self._records,
            stamps=self._stamps,
            runtime=self._runtime,
            dialer=self._dialer,
            make_log=self._make_log,
            hidden_logs=self._hidden_logs,
            settings=self._settings,
            observer=self._observer,
            address=self._address,
            epoch=epoch,
            may_decide=lambda: (
                not deposed.is_set()
                and election.may_decide(
                    hold.proof_age_ms, max(hold.ttl_ms, self._settings.session_ttl_ms)
                )
            ),
            on_deposed=end,
            on_outvoted=partial(self._yield, epoch),
            probe=self._probe,
            refuses=self._refuses,
            mode_problem=self._mode_problem,
            journals=self._journals,
            rules=self._rules,
            audit=self._audit,
            scheduler=self._scheduler(),
        )
        leadership = CoordinatorTerm(context)
        _log.info("coordinator %d at %s leads", epoch, self._address)
        self._leadership = leadership
        leadership.start()
        try:
            await ends.wait()
        finally:
            self._leadership, self._sighting = None, None
            try:
                await leadership.stop()
            finally:  # the end of the process may come while an office is laid down
                await hold.stop(None if deposed.is_set() else election.abdicated)

    def _new_session(
        self, epoch: int, on_lost: Callable[[str], None]
    ) -> HeartbeatSession[CoordinatorRecord]:
        return HeartbeatSession(
            self._records,
            self._runtime,
            COORDINATOR,
            what=f"coordinator {epoch} at {self._address}",
            holder=self._token,
            ttl_ms=self._settings.session_ttl_ms,
            is_mine=lambda record: self._is_mine(record, epoch),
            beaten=election.beaten,
            on_change=lambda _: None,
            on_lost=on_lost,
            beat_ms=self._settings.beat_ms,
            slow_ttl_ms=slow_ttl_ms(self._settings, self._records.store.url),
        )

    def _elected(
        self, before: CoordinatorRecord | None, epoch: int, *, beats_count: bool
    ) -> CoordinatorRecord:
        """What to write over the record that is there. Raises: _Overtaken."""
        seen = self._seen.record
        if before is not None and self._is_mine(before, epoch):
            return before
        is_same = before == seen
        if not beats_count and before is not None and seen is not None:
            is_same = (before.holder, before.epoch) == (seen.holder, seen.epoch)
        if not is_same:
            raise _Overtaken
        return election.elected(before, self._token, self._address)

    def _is_mine(self, record: CoordinatorRecord, epoch: int) -> bool:
        return record.holder == self._token and record.epoch == epoch


class _Overtaken(Exception):
    """Somebody else has written the record since it was seen."""


def _class_of(error: WoodpeckerError) -> ErrorCode:
    match error:
        case Unavailable() | StoreRefused():
            return ErrorCode.UNAVAILABLE
        case InvalidRequest():
            return ErrorCode.INVALID
        case Corrupt():
            return ErrorCode.CORRUPT
        case OutcomeUnknown() | Conflict():
            return ErrorCode.UNKNOWN
    return ErrorCode.UNKNOWN


def _refused(kind: ErrorCode, message: str) -> Refused:
    return Refused(Refusal(kind=kind, message=message))
