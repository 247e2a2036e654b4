"""A node's background maintenance: sealing its segments and releasing obsolete copies.

The rules are in ``log/rules/keeping.py`` and ``log/rules/silent_writers.py``.
"""

import asyncio
import contextlib
import heapq
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, Fenced, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.integrity.noting import note_journals_patiently
from woodpecker.log.integrity.sealed_objects import sealed_key
from woodpecker.log.journal.base import Holder, held_copy
from woodpecker.log.journal.objects import ObjectProxy
from woodpecker.log.journal.silence import SilenceWatch
from woodpecker.log.metadata.proofs import ProofDesk
from woodpecker.log.rules import silent_writers
from woodpecker.log.rules.commands import Command, OpenWriter, Ownership
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.keeping import (
    ABSENT_MS,
    SEAL_STEP_MS,
    closed_here,
    ensemble_index,
    first_closed,
    floor_of,
    may_close,
    seal_delay_ms,
)
from woodpecker.log.rules.manifest import End, Manifest, Segment
from woodpecker.log.rules.membership import Load, NodeState
from woodpecker.log.rules.proofs import Proof
from woodpecker.log.rules.staleness import is_damage
from woodpecker.log.segments.quorum.base import Nodes
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log, write_sealed
from woodpecker.log.write.takeover import close_for_writer, close_open_segment
from woodpecker.observability.names import Counter, Event

CONCURRENT_READS = 8  # manifests read at the same time
JOBS = 8  # segments sealed at the same time
LARGE_JOBS = 2  # how many of those may be large; each has several MiB in flight
LARGE_BYTES = 4 << 20
TICK_MS = 5_000.0
SWEEP_MS = 600_000.0  # every log is checked this often, even without a notification
HURRIED_SWEEP_MS = 60_000.0  # the same while the node is draining or low on space
HURRIED_LOOK_MS = 20.0  # average interval between two checks of such a sweep
RETRY_FIRST_MS = 1_000.0
RETRY_LIMIT_MS = 300_000.0
OUTAGE_FIRST_MS = 500.0
OUTAGE_LIMIT_MS = 15_000.0

_log = logging.getLogger("woodpecker.logstore")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Job:
    """A task for one log that writes objects."""

    run: Callable[[], Awaitable[object]]
    is_large: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _Since:
    """The time at which this node first saw a condition hold for a segment."""

    segment_id: int
    epoch: int  # of the log
    since_ms: float


class NodeMaintenance:
    """Implements ``Maintenance``. Start and stop it once each, on one event loop.

    It does two kinds of work, each with a bounded number of tasks however many logs there are. A
    check (a "look") reads one manifest and sets floors and ends. A job writes objects. A log is
    checked when the node is notified that its manifest changed, and periodically in case a
    notification was missed. Checks are more frequent while the node is draining or low on space.

    Args:
        env: the node's own client, which has permissions on the store.
        holder: the node.
        nodes: the cluster, as the segment stores of ``env`` see it.
    """

    def __init__(self, env: Environment, holder: Holder, nodes: Nodes) -> None:
        self._env = env
        self._holder = holder
        self._nodes = nodes
        self._objects = ObjectProxy(env)
        self._silence = SilenceWatch(env, holder)
        process = f"logstore/{holder.identity.node}"
        self._proofs = ProofDesk(env.catalog.store, env.runtime, process)
        self._due = Schedule()
        self._looking: dict[str, asyncio.Task[None]] = {}
        self._again: set[str] = set()  # logs notified during their check, to be checked again
        self._jobs: dict[str, _Job] = {}  # queued jobs, by log
        self._working: dict[str, asyncio.Task[None]] = {}
        self._large: set[str] = set()  # logs whose running job is large
        self._writing = asyncio.Semaphore(LARGE_JOBS)  # limits uploads that a client waits for
        self._closed: dict[str, _Since] = {}  # the next segment to seal, by log
        self._to_roll: dict[str, _Since] = {}  # the OPEN segment that should be rolled, by log
        self._opened: dict[str, _Since] = {}  # the OPEN segment, by log
        self._failures: dict[str, int] = {}  # consecutive failed checks and jobs, by log
        self._unknown: set[str] = set()  # logs that have no manifest
        self._outages = 0  # consecutive failed reads of the metadata store
        self._paused_until_ms = 0.0
        self._next_sweep_ms = 0.0
        self._is_first_sweep = True
        self._is_draining = False
        self._is_hurried = False
        self._wake = asyncio.Event()
        self._scope = Scope(env.runtime)

    def start(self) -> None:
        """Start the maintenance loop."""
        self._scope.loop(self._run, "keeper")
        self._scope.loop(partial(note_journals_patiently, self._env), "note journals")
        self._silence.start()

    async def stop(self) -> None:
        """Stop at once. Unfinished work is done by another replica or after the next start."""
        await self._scope.clear()
        await self._silence.stop()

    # --- the port ---

    def tell(self, name: str) -> None:
        """Schedule an immediate check of log ``name``, without waiting for it."""
        self._due.put(name, self._now_ms())
        self._wake.set()

    async def upload(self, name: str, log_id: str, segment_id: int, end: End) -> None:
        """Write the sealed object of a segment that ends at ``end``, from this node's copy."""
        manifest = (await self._env.catalog.load(name)).manifest
        if manifest is None or manifest.is_tombstone or manifest.log_id != log_id:
            # A log that is still being deleted is accepted, because deletion takes it over.
            raise NotFound(f"log {name!r} was deleted")
        segment = next((s for s in manifest.segments if s.id == segment_id), None)
        if segment is None:
            raise NotFound(f"log {name!r}: segment {segment_id} is not in its manifest any more")
        if segment.end not in (None, end):
            raise Conflict(f"log {name!r}: segment {segment_id} was closed at another end")
        if segment.state is not State.SEALED:
            closed = replace(segment, state=State.CLOSED, end=end)
            async with self._writing:
                await write_sealed(self._env, manifest, closed)
                await self._check_wanted(manifest, closed)

    async def _check_wanted(self, manifest: Manifest, closed: Segment) -> None:
        """Delete the sealed object again if its segment was dropped during the upload.

        An opener that finds no block drops the segment permanently. No garbage collection would
        find its object among those that pages name.

        Raises: NotFound: the segment was dropped.
        """
        now = (await self._env.catalog.load(manifest.name)).manifest
        if now is None or now.log_id != manifest.log_id or now.deleting or now.is_tombstone:
            return  # the object is deleted with its log
        # An old copy of the manifest does not know the segment, which proves nothing [L40].
        if closed.id >= now.next_segment_id or any(kept.id == closed.id for kept in now.segments):
            return
        if any([kept.id == closed.id async for kept in self._env.segments(now)]):
            return
        objects = self._env.objects_of(manifest, closed)
        await objects.delete([sealed_key(manifest, closed)])
        raise NotFound(f"log {manifest.name!r}: segment {closed.id} was dropped meanwhile")

    async def get_object(
        self, storage: str, key: str, start: int, length: int | None
    ) -> tuple[int | None, Buffer]:
        """Return the size and bytes of an object, as ``Maintenance.get_object`` describes."""
        return await self._objects.get(storage, key, start, length)

    async def release_all(self) -> None:
        """Raise the floors of all logs now, as ``Maintenance.release_all`` describes."""

        async def release(held: tuple[str, str]) -> None:
            log_id, name = held
            if name and (manifest := (await self._env.catalog.load(name)).manifest):
                await self._release_copies(manifest, log_id)

        await in_pool(release, self._holder.held_logs(), CONCURRENT_READS)

    async def prove(self) -> Proof:
        """Prove to a client which store this node uses."""
        return await self._proofs.give()

    # --- draining ---

    def on_state(self, state: NodeState) -> None:
        """Apply a change of the node's requested state. Called by ``NodeSession``."""
        self._is_draining = state in (NodeState.DRAINING, NodeState.DRAINED)
        if not self._is_draining:
            self._holder.refuse_new(refuse=False)
        self._wake.set()

    def report(self) -> Load:
        """Return the load that ``NodeSession`` reports with each heartbeat.

        A draining node is safe to stop once it holds no block of an unsealed segment. From then on
        it refuses new segments, so that it remains safe.
        """
        held = self._holder.unsealed()
        is_safe = self._is_draining and held.segments == 0
        if is_safe:
            self._holder.refuse_new(refuse=True)
        return Load(
            pressure=self._holder.pressure,
            unsealed_segments=held.segments,
            unsealed_bytes=held.size_bytes,
            is_safe=is_safe,
            synced=self._holder.synced,
        )

    # --- the loop ---

    async def _run(self) -> None:
        while True:
            now_ms = self._now_ms()
            self._notice_hurry(now_ms)
            if now_ms >= self._next_sweep_ms:
                self._sweep(now_ms)
            self._start_looks(now_ms)
            self._start_jobs()
            await self._wait(now_ms)

    async def _wait(self, now_ms: float) -> None:
        """Wait until a notification arrives, a task ends, a log is due or ``TICK_MS`` passes."""
        due_ms = self._due.next_ms() if len(self._looking) < CONCURRENT_READS else None
        until_ms = now_ms + TICK_MS
        if due_ms is not None:
            until_ms = min(until_ms, max(due_ms, self._paused_until_ms))
        self._wake.clear()
        try:
            async with asyncio.timeout(max(0.0, until_ms - now_ms) / 1000):
                await self._wake.wait()
        except TimeoutError:
            return

    def _notice_hurry(self, now_ms: float) -> None:
        """Sweep at once when the node starts draining or runs low on space."""
        is_hurried = self._is_draining or self._holder.pressure > 0
        if is_hurried and not self._is_hurried:
            self._next_sweep_ms = now_ms
        self._is_hurried = is_hurried

    def _sweep(self, now_ms: float) -> None:
        """Schedule a check of every log: soon after a start or in a hurry, otherwise spread out."""
        pause_ms = HURRIED_SWEEP_MS if self._is_hurried else SWEEP_MS
        names = {name for _, name in self._holder.held_logs()}
        spread_ms = pause_ms
        if self._is_hurried or self._is_first_sweep:
            spread_ms = min(HURRIED_SWEEP_MS, len(names) * HURRIED_LOOK_MS)
        self._is_first_sweep = False
        self._next_sweep_ms = now_ms + pause_ms
        for name in sorted(names):
            self._due.put(name, now_ms + spread_ms * self._env.runtime.random())
        for remembered in (self._closed, self._to_roll, self._opened):
            for name in [name for name in remembered if name not in names]:
                del remembered[name]

    def _start_looks(self, now_ms: float) -> None:
        while now_ms >= self._paused_until_ms and len(self._looking) < CONCURRENT_READS:
            name = self._due.pop(now_ms)
            if name is None:
                return
            if name in self._looking:
                self._again.add(name)
                continue
            task = self._scope.background(self._guarded_look(name), f"keeper look {name}")
            self._looking[name] = task

    def _start_jobs(self) -> None:
        for name, job in list(self._jobs.items()):
            if len(self._working) == JOBS:
                return
            is_held_up = job.is_large and len(self._large) == LARGE_JOBS
            if name in self._working or is_held_up:
                continue
            del self._jobs[name]
            if job.is_large:
                self._large.add(name)
            task = self._scope.background(self._guarded_job(name, job), f"keeper job {name}")
            self._working[name] = task

    # --- checks ---

    async def _guarded_look(self, name: str) -> None:
        try:
            manifest = await self._read(name)
            if manifest is not None:
                await self._look(manifest)
        except WoodpeckerError as error:
            self._failed(name, error)
        except Exception:  # noqa: BLE001  a bug must not end the work for all other logs
            _log.exception("background work on log %s failed", name)
            self._env.observer.count(Counter.BACKGROUND_ERRORS, job="bug")
        finally:
            del self._looking[name]
            if name in self._again:
                self._again.discard(name)
                self._due.put(name, self._now_ms())
            self._wake.set()

    async def _read(self, name: str) -> Manifest | None:
        """Read the manifest linearizably. Return None if there is none or the store is down.

        After an outage, the log is checked again later.
        """
        try:
            seen = await self._env.catalog.load(name)
        except Unavailable as error:
            self._pause(error)
            self._due.put(name, self._paused_until_ms)
            return None
        self._outages = 0
        if seen.manifest is None:
            self._report_unknown(name)
        return seen.manifest

    def _pause(self, error: Unavailable) -> None:
        """Pause all checks with backoff. Reads that fail together count as one failure."""
        if self._now_ms() < self._paused_until_ms:
            return
        self._outages += 1
        chance = self._env.runtime.random()
        pause_ms = delay_ms(
            self._outages, chance, first_ms=OUTAGE_FIRST_MS, limit_ms=OUTAGE_LIMIT_MS
        )
        self._paused_until_ms = self._now_ms() + pause_ms
        if self._outages == 1:
            _log.warning("sealing waits for the metadata store: %s", error)

    def _report_unknown(self, name: str) -> None:
        """Log once that this node holds copies of a log that has no manifest.

        Either the log was deleted more than 30 days ago, or old metadata was restored.
        """
        if name not in self._unknown:
            self._unknown.add(name)
            _log.error(
                "log %s is not in the metadata at %s: this node keeps its blocks. That is expected if the log was "
                "deleted more than 30 days ago. Otherwise the metadata was replaced with an old copy: run "
                "`woodpecker repair`",
                name,
                self._env.catalog.store.url,
            )

    async def _look(self, manifest: Manifest) -> None:
        name, log_id = manifest.name, manifest.log_id
        self._objects.learn(manifest)
        self._silence.learn(manifest)
        self._unknown.discard(name)
        for known_id in (log_id, *(grave.log_id for grave in manifest.graves)):
            await self._release_copies(manifest, known_id)
        if manifest.is_tombstone or manifest.deleting:
            return
        for segment in closed_here(self._holder.identity, manifest):
            assert segment.end is not None
            self._holder.set_end(log_id, segment.id, segment.end.block)
        if not self._seal_if_due(manifest):
            self._close_if_absent(manifest)
            self._close_if_overdue(manifest)
        if name not in self._jobs and name not in self._working:
            self._failures.pop(name, None)

    async def _release_copies(self, manifest: Manifest, log_id: str) -> None:
        """Raise the log's floor to release the copies that nobody needs any more [L22]."""
        held = self._holder.held_segments(log_id)
        floor = floor_of(manifest, log_id)
        if held and held[0].segment_id < floor:
            await self._holder.set_floor(log_id, floor)

    def _seal_if_due(self, manifest: Manifest) -> bool:
        """Queue the oldest CLOSED segment for sealing once it is this replica's turn.

        Returns whether there is such a segment with this node in its ensemble.
        """
        name, segment = manifest.name, first_closed(manifest)
        index = None if segment is None else ensemble_index(self._holder.identity, segment)
        if segment is None or index is None:
            self._closed.pop(name, None)
            return False
        now_ms = self._now_ms()
        due_ms = self._since(self._closed, name, segment) + seal_delay_ms(index, segment)
        # A node with queued jobs does not stand in for other replicas, which are probably just as
        # busy.
        if index and self._jobs:
            due_ms = max(due_ms, now_ms + SEAL_STEP_MS)
        if now_ms < due_ms:
            self._due.put(name, due_ms)
            return True
        job = _Job(
            run=lambda: self._seal(name, manifest.log_id), is_large=segment.bytes > LARGE_BYTES
        )
        self._jobs.setdefault(name, job)
        return True

    def _close_if_absent(self, manifest: Manifest) -> None:
        """Close an OPEN segment that a live writer would have rolled by now."""
        name, segment = manifest.name, manifest.open_segment
        if segment is None or not self._should_move(manifest, segment):
            self._to_roll.pop(name, None)
            return
        left_ms = self._now_ms() - self._since(self._to_roll, name, segment, manifest.epoch)
        me, held = self._holder.identity, held_copy(self._holder, manifest.log_id, segment.id)
        if held is not None and may_close(me, manifest, left_ms=left_ms, idle_ms=held.idle_ms):
            self._jobs.setdefault(name, _Job(run=lambda: self._close(manifest, segment)))

    def _close_if_overdue(self, manifest: Manifest) -> None:
        """Close an OPEN segment that its writer, or a successor, has failed to close."""
        name, segment = manifest.name, manifest.open_segment
        index = None if segment is None else ensemble_index(self._holder.identity, segment)
        if segment is None or index is None or manifest.awaits_journals:
            self._opened.pop(name, None)
            return
        is_replaced = manifest.epoch != segment.epoch
        held = held_copy(self._holder, manifest.log_id, segment.id)
        if held is None or not (is_replaced or silent_writers.may_close_for(segment)):
            return
        seen_ms = self._now_ms() - self._since(self._opened, name, segment, manifest.epoch)
        if is_replaced:
            wait_ms = ABSENT_MS + index * SEAL_STEP_MS - seen_ms
        elif held.is_blank:
            return  # its first entry causes another check
        else:
            # The wall clock outlasts a restart of this node, but the writer's may be wrong.
            age_ms = max(
                seen_ms, silent_writers.age_ms(manifest, self._env.runtime.now_us() // 1000)
            )
            wait_ms = silent_writers.close_in_ms(
                manifest, index, age_ms=min(age_ms, held.most_age_ms), idle_ms=held.idle_ms
            )
        if wait_ms > 0:
            self._due.put(name, self._now_ms() + max(1.0, wait_ms))
        elif name not in self._working:
            close = self._close if is_replaced else self._close_for_writer
            self._jobs.setdefault(name, _Job(run=lambda: close(manifest, segment)))

    def _should_move(self, manifest: Manifest, segment: Segment) -> bool:
        """Whether a live writer would close the segment and continue on other nodes.

        It is not enough that this node is draining or full, because a writer with no alternative
        stays.
        """
        return segment.ensemble is not None and self._nodes.wanted(segment.ensemble, manifest)

    def _since(
        self, remembered: dict[str, _Since], name: str, segment: Segment, epoch: int = 0
    ) -> float:
        """Return when the condition was first seen for this segment, recording now if it is new."""
        known = remembered.get(name)
        if known is None or (known.segment_id, known.epoch) != (segment.id, epoch):
            known = _Since(segment_id=segment.id, epoch=epoch, since_ms=self._now_ms())
            remembered[name] = known
        return known.since_ms

    # --- jobs ---

    async def _guarded_job(self, name: str, job: _Job) -> None:
        try:
            await job.run()
            self._failures.pop(name, None)
            self.tell(name)  # the floor may rise now
        except NotFound:
            self.tell(name)  # the log was deleted meanwhile
        except WoodpeckerError as error:
            self._failed(name, error)
        except Exception:  # noqa: BLE001  a bug must not end the work for all other logs
            _log.exception("work on log %s failed", name)
            self._env.observer.count(Counter.BACKGROUND_ERRORS, job="bug")
        finally:
            del self._working[name]
            self._large.discard(name)
            self._wake.set()

    async def _seal(self, name: str, log_id: str) -> None:
        """Drop trimmed segments and seal CLOSED ones. Both allow nodes to release their copies."""
        await drop_trimmed(self._env, name, log_id=log_id)
        await seal_log(self._env, name, log_id=log_id)

    async def _close(self, manifest: Manifest, segment: Segment) -> None:
        """Take the log over from a dead writer, unless its open segment has changed meanwhile."""
        env, name, token = self._env, manifest.name, self._env.runtime.token()

        def command(now: Manifest | None) -> Command:
            if now is None or now.open_segment != segment:
                raise Fenced(
                    f"log {name!r}: its writer has continued elsewhere", outcome="not_written"
                )
            return OpenWriter(
                log_id=now.log_id, seen_epoch=manifest.epoch, token=token, claim=now.claim
            )

        _log.warning("log %s: the writer is gone; this node closes segment %d", name, segment.id)
        await env.staleness.check_in_use(manifest)
        with contextlib.suppress(Fenced):
            taken = await env.catalog.change(name, command)
            owner = Ownership(log_id=taken.log_id, epoch=taken.epoch, token=token)
            await close_open_segment(env, name, taken, owner)

    async def _close_for_writer(self, manifest: Manifest, segment: Segment) -> None:
        """Close the segment of a silent writer, which keeps the log [L58]."""
        name = manifest.name
        await self._env.staleness.check_in_use(manifest)
        try:
            await close_for_writer(self._env, manifest)
        except (Fenced, NotFound) as error:
            # Usually somebody else was faster. If not, the next attempt must wait.
            if (await self._env.catalog.read(name)) == manifest:
                raise Unavailable(f"segment {segment.id} cannot be closed: {error}") from error
        else:
            _log.info("log %s: segment %d of a silent writer is closed", name, segment.id)

    def _failed(self, name: str, error: WoodpeckerError) -> None:
        """Record a failure and schedule a retry with exponential backoff."""
        failures = self._failures[name] = self._failures.get(name, 0) + 1
        chance = self._env.runtime.random()
        pause_ms = delay_ms(failures, chance, first_ms=RETRY_FIRST_MS, limit_ms=RETRY_LIMIT_MS)
        self._due.put(name, self._now_ms() + pause_ms)
        self._env.observer.count(Counter.BACKGROUND_ERRORS, job="seal")
        if is_damage(error):
            self._env.observer.event(Event.CORRUPT, log=name, where=error.where)
        if failures == 1:
            _log.warning("log %s waits to be sealed: %s", name, error)
            self._env.observer.event(
                Event.BACKGROUND_FAILED, job="seal", log=name, error=str(error)
            )

    def _now_ms(self) -> float:
        return self._env.runtime.monotonic_ms()


class Schedule:
    """Names ordered by due time, in milliseconds of any one clock. Each keeps its earliest time."""

    def __init__(self) -> None:
        self._due_ms: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []  # may contain outdated entries

    def __len__(self) -> int:
        return len(self._due_ms)

    def __contains__(self, name: str) -> bool:
        return name in self._due_ms

    def put(self, name: str, due_ms: float) -> None:
        """Schedule ``name`` for that time, unless it is already due earlier."""
        known = self._due_ms.get(name)
        if known is None or due_ms < known:
            self._due_ms[name] = due_ms
            heapq.heappush(self._heap, (due_ms, name))

    def next_ms(self) -> float | None:
        """When the first name is due."""
        while self._heap and self._due_ms.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def pop(self, now_ms: float) -> str | None:
        """Take the name that has been due for longest, if any is."""
        first_ms = self.next_ms()
        if first_ms is None or first_ms > now_ms:
            return None
        _, name = heapq.heappop(self._heap)
        del self._due_ms[name]
        return name
