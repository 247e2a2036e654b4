"""The background worker, which seals, trims, drops, pages and sweeps the logs of a store."""

import asyncio
import logging
from collections.abc import AsyncIterator
from dataclasses import field, replace
from itertools import islice

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, records
from woodpecker.log.integrity.noting import note_journals
from woodpecker.log.metadata.base import Lease
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.retention import has_unsealed, has_work
from woodpecker.log.rules.staleness import is_damage
from woodpecker.log.rules.store_errors import is_disk_full, kind_of
from woodpecker.log.upkeep.collect import collect_log
from woodpecker.log.upkeep.deletion import drop_dead_files, finish_deletions, is_import
from woodpecker.log.upkeep.paging import spill
from woodpecker.log.upkeep.retention import apply_retention, drop_trimmed
from woodpecker.log.upkeep.sealing import first_to_seal, hand_over, seal_log
from woodpecker.observability.names import Counter, Event

TICK_MS = 60_000.0
SWEEP_MS = 6 * 3_600_000.0
FIRST_SWEEP_MS = 600_000.0  # short-lived processes never sweep
LOCAL_TICKS = 10  # without the lease, local files are checked once in this many ticks
SETTLE_MS = 120_000  # a segment closed this recently is left to the process that closed it
LEAVE_MS = 300_000  # the same, for the nodes that hold a quorum segment, if they are reachable
LEASE = keys.lease("background")
LEASE_TTL_MS = 30_000
JOBS = 2  # logs worked on at the same time
DECODED_AT_ONCE = 32  # manifests, in one turn of the loop
RETRY_LIMIT_MS = 600_000.0
# Nothing is freed without this work, so it must resume soon after somebody has made room.
FULL_DISK_RETRY_LIMIT_MS = 2_000.0

_log = logging.getLogger("woodpecker.background")


@dataclass(slots=True, kw_only=True)
class WorkReport:
    """What ``Client.run_background`` did.

    Attributes:
        logs: The number of logs that it worked on.
        sealed: The number of segments that it sealed.
        dropped: The number of trimmed segments that it removed from their logs.
        paged: The number of pages that it wrote. A page holds an older part of a log's list of
            segments.
        deleted: The number of objects and files that it deleted.
        errors: The error of each log on which the work failed, by the log's name.
    """

    logs: int = 0
    sealed: int = 0
    dropped: int = 0
    paged: int = 0
    deleted: int = 0
    errors: dict[str, WoodpeckerError] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Job:
    """The parameters of the pending work for one log."""

    sweep: bool = False
    settle_ms: int = 0
    leave_ms: int = LEAVE_MS


@dataclass(slots=True, kw_only=True)
class _RetryState:
    """The retry state of a log whose last job failed."""

    attempts: int
    not_before_ms: float
    text: str


class BackgroundWorker:
    """Runs the housekeeping for all logs of a process, on one event loop.

    Safety never depends on this work, and all of it may be repeated or killed. A lease only keeps
    processes that share a store from doing the same work at the same time. A process without the
    lease still handles the logs that its writers have just rolled, and the files that only this
    machine can reach. Quorum segments are left to their nodes unless they are still unsealed
    minutes later.

    Call ``start`` and ``stop`` once each. ``run_once`` works without either.
    """

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._holder = env.runtime.token()
        self._pending: dict[str, _Job] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._trouble: dict[str, _RetryState] = {}
        # Each storage's clock minus ours, measured once per tick.
        self._clocks: dict[str, int | None] = {}
        self._wake = env.hub.has_work
        self._scope = Scope(env.runtime)
        self._loop: asyncio.Task[None] | None = None
        self._lease: Lease | None = None
        self._ticks = 0
        self._next_tick_ms = 0.0
        self._next_sweep_ms = 0.0

    def start(self) -> None:
        """Begin to work in the background; nothing happens for a read-only client."""
        if self._env.read_only or self._loop is not None:
            return
        now_ms = self._env.runtime.monotonic_ms()
        self._next_tick_ms = now_ms + TICK_MS * self._env.runtime.random()
        self._next_sweep_ms = now_ms + FIRST_SWEEP_MS * (1 + self._env.runtime.random())
        self._loop = self._scope.loop(self._run, "woodpecker background")

    async def stop(self) -> None:
        """Stop at once. The next worker finishes any interrupted work."""
        await self._scope.clear()
        self._loop = None
        self._running.clear()
        if self._lease is not None:
            lease, self._lease = self._lease, None
            await lease.release()

    async def run_once(self, name: str | None = None, *, sweep: bool = True) -> WorkReport:
        """Do all due work now, for one log or for each log in turn, without taking the lease.

        Failures of single logs are returned in the report.

        Raises: NotFound: neither a log nor a tombstone has that name.
        """
        report = WorkReport()
        self._clocks.clear()
        async for manifest in self._manifests(report) if name is None else self._one(name):
            report.logs += 1
            try:
                await self._work(manifest, _Job(sweep=sweep, leave_ms=0), report)
            except WoodpeckerError as error:
                report.errors[manifest.name] = error
        return report

    # --- the loop ---

    async def _run(self) -> None:
        while True:
            await self._wait()
            self._wake.clear()
            hub = self._env.hub
            dirty, unswept, hub.dirty, hub.unswept = hub.dirty, hub.unswept, set(), set()
            for name in sorted(dirty):
                job = self._pending.get(name, _Job())
                self._pending[name] = replace(job, sweep=job.sweep or name in unswept, settle_ms=0)
            if self._env.runtime.monotonic_ms() >= self._next_tick_ms:
                await self._try_tick()
            self._start_jobs()

    async def _wait(self) -> None:
        """Wait until there is new work, a tick is due, or a log may be retried."""
        due_ms = [self._next_tick_ms]
        if len(self._running) < JOBS:
            waiting = [name for name in self._pending if name not in self._running]
            due_ms += [
                self._trouble[name].not_before_ms for name in waiting if name in self._trouble
            ]
        wait_ms = min(due_ms) - self._env.runtime.monotonic_ms()
        try:
            async with asyncio.timeout(max(0.0, wait_ms) / 1000):
                await self._wake.wait()
        except TimeoutError:
            return

    def _start_jobs(self) -> None:
        now_ms = self._env.runtime.monotonic_ms()
        # Check only the first few: this runs after every job, and ten thousand logs may be waiting.
        due = (name for name in self._pending if self._is_due(name, now_ms))
        for name in list(islice(due, JOBS - len(self._running))):
            job = self._pending.pop(name)
            task = self._scope.background(self._job(name, job), f"woodpecker background {name}")
            self._running[name] = task

    def _is_due(self, name: str, now_ms: float) -> bool:
        trouble = self._trouble.get(name)
        return name not in self._running and not (trouble and trouble.not_before_ms > now_ms)

    async def _job(self, name: str, job: _Job) -> None:
        """Do the work for one log. A failure is recorded and never raised."""
        try:
            seen = await self._env.catalog.load(name)
            if seen.manifest is not None:
                await self._work(seen.manifest, job, WorkReport())
            self._trouble.pop(name, None)
        except NotFound:
            self._trouble.pop(name, None)  # deleted meanwhile
        except WoodpeckerError as error:
            self._failed(name, job, error)
        except Exception:  # noqa: BLE001  a bug must not end the work for all other logs
            _log.exception("background work on log %s failed", name)
            self._env.observer.count(Counter.BACKGROUND_ERRORS, job="bug")
        finally:
            self._running.pop(name, None)
            self._wake.set()

    def _failed(self, name: str, job: _Job, error: WoodpeckerError) -> None:
        known = self._trouble.get(name)
        attempts = known.attempts + 1 if known else 1
        limit_ms = FULL_DISK_RETRY_LIMIT_MS if is_disk_full(error) else RETRY_LIMIT_MS
        pause = delay_ms(attempts, self._env.runtime.random(), first_ms=1_000.0, limit_ms=limit_ms)
        self._env.observer.count(Counter.BACKGROUND_ERRORS, job="log")
        if is_damage(error):
            self._env.observer.event(Event.CORRUPT, log=name, where=error.where)
        if known is None or known.text != kind_of(error):
            _log.warning("background work on log %s failed and will be retried: %s", name, error)
            self._env.observer.event(Event.BACKGROUND_FAILED, job="log", log=name, error=str(error))
        now_ms = self._env.runtime.monotonic_ms()
        self._trouble[name] = _RetryState(
            attempts=attempts, not_before_ms=now_ms + pause, text=kind_of(error)
        )
        self._pending.setdefault(name, job)

    # --- ticks ---

    async def _try_tick(self) -> None:
        now_ms = self._env.runtime.monotonic_ms()
        self._next_tick_ms = now_ms + TICK_MS * (0.75 + self._env.runtime.random() / 2)
        try:
            await self._tick(now_ms)
        except WoodpeckerError as error:
            self._env.observer.count(Counter.BACKGROUND_ERRORS, job="tick")
            _log.info("the background worker could not look for work: %s", error)

    async def _tick(self, now_ms: float) -> None:
        self._ticks += 1
        self._clocks.clear()
        if not self._env.has_rights:
            return  # clients with access to the store do this work
        if self._lease is None or self._lease.lost:
            self._lease = await self._env.catalog.store.acquire_lease(
                LEASE, self._holder, LEASE_TTL_MS
            )
        if self._lease is not None:
            sweep = now_ms >= self._next_sweep_ms
            if sweep:
                self._next_sweep_ms = now_ms + SWEEP_MS * (0.75 + self._env.runtime.random() / 2)
            await self._plan(sweep=sweep)
            if sweep:
                await note_journals(self._env)
        elif self._ticks % LOCAL_TICKS == 1:
            await self._maintain_local_files()

    async def _plan(self, *, sweep: bool) -> None:
        now_us = self._env.runtime.now_us()
        async for manifest in self._manifests(None):
            if sweep or has_work(manifest, now_us):
                self._pending.setdefault(manifest.name, _Job(sweep=sweep, settle_ms=SETTLE_MS))

    async def _maintain_local_files(self) -> None:
        """Seal or drop the files in the buffer directory, which only this machine can reach."""
        async for manifest in self._manifests(None):
            if has_unsealed(manifest, Kind.FILE):
                self._pending.setdefault(manifest.name, _Job(settle_ms=SETTLE_MS))
            await drop_dead_files(self._env, manifest)
            if not (manifest.is_tombstone or manifest.deleting):
                await collect_log(self._env, manifest.name, files_only=True)

    async def _manifests(self, report: WorkReport | None) -> AsyncIterator[Manifest]:
        """Yield the manifests of all logs, page by page, skipping unreadable ones."""
        store, start_after = self._env.catalog.store, ""
        while page := await store.list(keys.LOGS, start_after=start_after):
            for index, record in enumerate(page):
                if index % DECODED_AT_ONCE == 0:
                    await self._env.runtime.sleep_ms(0)  # let other tasks run
                try:
                    manifest = records.decode_manifest(record.value, where=record.key)
                except WoodpeckerError as error:
                    self._unreadable(record.key, error, report)
                    continue
                yield manifest
            start_after = page[-1].key

    async def _one(self, name: str) -> AsyncIterator[Manifest]:
        manifest = (await self._env.catalog.load(name)).manifest
        if manifest is None:
            raise NotFound(f"log {name!r} does not exist in {self._env.url}")
        yield manifest

    def _unreadable(self, key: str, error: WoodpeckerError, report: WorkReport | None) -> None:
        name = keys.parse_manifest(key)
        if report is not None:
            report.errors[name] = error
        elif name not in self._trouble:
            self._trouble[name] = _RetryState(attempts=1, not_before_ms=0.0, text=str(error))
            _log.error("log %s: %s", name, error)

    # --- one log ---

    async def _work(self, manifest: Manifest, job: _Job, report: WorkReport) -> None:
        env, name, log_id = self._env, manifest.name, manifest.log_id
        if not env.has_rights:
            await self._hand_over(manifest)
            return
        if manifest.is_tombstone or manifest.deleting:
            if not is_import(manifest, env.runtime.now_us() // 1000):
                report.deleted += await finish_deletions(env, name)
            return
        await env.staleness.check_unless_recent(manifest)
        # Alternate between trimming and sealing. Under full load sealing never catches up, and the
        # disk would fill if trimming had to wait for it.
        while await self._trim_and_seal(manifest, job, report):
            manifest = await env.catalog.read(name, log_id=log_id)
            if not any(segment.state is State.CLOSED for segment in manifest.segments):
                break
        if job.sweep:
            report.deleted += await collect_log(env, name, log_id=log_id)
            if manifest.graves:
                report.deleted += await finish_deletions(env, name)

    async def _trim_and_seal(self, manifest: Manifest, job: _Job, report: WorkReport) -> bool:
        """Trim, seal and page once. Return whether anything was sealed."""
        env, name, log_id = self._env, manifest.name, manifest.log_id
        await apply_retention(env, manifest, store_ms=await self._store_ms(manifest))
        report.dropped += await drop_trimmed(env, name, log_id=log_id)
        sealed = await seal_log(
            env, name, log_id=log_id, settle_ms=job.settle_ms, leave_ms=job.leave_ms, once=True
        )
        report.sealed += sealed
        report.paged += await spill(env, name, log_id=log_id)
        return sealed > 0

    async def _hand_over(self, manifest: Manifest) -> None:
        """Ask the nodes to seal, which is all that a client without access to the store can do."""
        segment = first_to_seal(manifest)
        if segment is not None:
            await hand_over(self._env, manifest, segment)

    async def _store_ms(self, manifest: Manifest) -> int | None:
        """Return the store's time if retention needs it. The store is asked once per tick."""
        options = manifest.options
        if options.retention_age_s is None and options.retention_bytes is None:
            return None
        storage, own_ms = manifest.storages[0], self._env.runtime.now_us() // 1000
        if storage not in self._clocks:
            store_ms = await self._env.adapters.objects(storage).clock_ms()
            own_ms = self._env.runtime.now_us() // 1000
            self._clocks[storage] = None if store_ms is None else store_ms - own_ms
        difference = self._clocks[storage]
        return None if difference is None else own_ms + difference
