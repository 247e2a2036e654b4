"""The tests that ``doctor`` runs on a store. They remove everything that they write."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Awaitable, Coroutine
from dataclasses import field
from functools import partial
from pathlib import Path
from typing import Any

from woodpecker.app.store.adapters import race_bucket
from woodpecker.base.host.filesystems import file_system_of, is_local, why_unsafe
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.log.rules.store_errors import FeatureMissing
from woodpecker.log.storage.base import Feature, ObjectStore
from woodpecker.log.storage.creating import ensure_object
from woodpecker.log.storage.probing import DeleteRefused
from woodpecker.log.storage.url import StoreSettings

SMALL_BYTES, BIG_BYTES, BIG_COUNT = 4 << 10, 8 << 20, 4
SYNCS, REQUESTS = 200, 30
CLOCK_LIMIT_MS = 60_000
FREE_LIMIT_BYTES = 1 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """The result of one check. ``ok`` is None if the result is only informational."""

    name: str
    ok: bool | None
    detail: str


@dataclass(slots=True, kw_only=True)
class Findings:
    """Collects all checks and the measured figures, whose names include their units.

    ``service`` is the report of ``status``, and is empty if no service has run on the store.
    """

    checks: list[Check] = field(default_factory=list)
    figures: dict[str, float] = field(default_factory=dict)
    service: dict[str, Any] = field(default_factory=dict)

    def add(self, name: str, ok: bool | None, detail: str) -> None:
        """Note a check."""
        self.checks.append(Check(name=name, ok=ok, detail=detail))

    @property
    def is_usable(self) -> bool:
        """No check has failed."""
        return all(check.ok is not False for check in self.checks)


def nearest_directory(path: Path) -> Path:
    """``path``, or the closest directory above it that exists."""
    while not path.exists() and path != path.parent:
        path = path.parent
    return path


def probe_directory(path: Path, found: Findings) -> Path | None:
    """Check the directory and time synced writes; a scratch directory in it, None if unusable."""
    base = nearest_directory(path)
    if not base.is_dir():
        found.add("directory", ok=False, detail=f"{base} is not a directory")
        return None
    if reason := why_unsafe(base):
        found.add("file system", ok=False, detail=reason)
        return None
    try:
        scratch = Path(tempfile.mkdtemp(prefix=".woodpecker-doctor-", dir=base))
    except OSError as error:
        found.add("directory", ok=False, detail=f"{base} cannot be written: {error.strerror}")
        return None
    made = "exists" if base == path else f"would be created in {base}"
    found.add("directory", ok=True, detail=f"{path} {made}")
    kind = "local" if is_local(base) else "network or unknown"
    found.add("file system", ok=None, detail=f"{file_system_of(base)} ({kind})")
    free = shutil.disk_usage(base).free
    found.figures["free_bytes"] = free
    is_enough = free >= FREE_LIMIT_BYTES
    found.add("free space", ok=is_enough or None, detail=f"{free / (1 << 30):.1f} GiB")
    return scratch


def probe_syncs(scratch: Path, found: Findings) -> None:
    """What one durable append to a file costs."""
    clock = SystemRuntime().monotonic_ms
    times: list[float] = []
    fd = os.open(scratch / "syncs", os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    try:
        for _ in range(SYNCS):
            started = clock()
            os.write(fd, bytes(SMALL_BYTES))
            sync_file(fd, data_only=True)
            times.append(clock() - started)
        started = clock()
        for _ in range(BIG_COUNT):
            os.write(fd, bytes(BIG_BYTES))
        sync_file(fd, data_only=True)
        found.figures["sync_bytes_per_s"] = BIG_COUNT * BIG_BYTES / (clock() - started) * 1000
    except OSError as error:
        found.add("synced writes", ok=False, detail=f"{scratch}: {error.strerror}")
        return
    finally:
        os.close(fd)
    detail = _latency(found, "sync", times)
    speed = found.figures["sync_bytes_per_s"] / 1e6
    found.add("synced writes", ok=True, detail=f"4 KiB: {detail}; in bulk {speed:.0f} MB/s")


async def probe_conditions(objects: ObjectStore, found: Findings, *, holds_metadata: bool) -> None:
    """Conditional writes: without them two writers could destroy each other's data."""
    features: list[Feature] = ["create_if_absent"]
    if holds_metadata:
        features.append("compare_and_swap")
    undeleted = None
    for feature in features:
        try:
            fault = await objects.probe(feature)
        except DeleteRefused as error:
            fault, undeleted = None, error
        except FeatureMissing as error:
            fault = f"{error.code}: {error}"
        except WoodpeckerError as error:
            # The feature could not be tried, and neither can the next one.
            name = "bucket" if isinstance(error, NotFound) else "requests"
            found.add(name, ok=False, detail=f"{error.code}: {error}")
            break
        found.add(feature.replace("_", " "), ok=fault is None, detail=fault or "works")
    if undeleted is not None:
        found.add("delete", ok=False, detail=f"{undeleted.code}: {undeleted}")


async def probe_races(
    bucket: StoreSettings, found: Findings, *, holds_metadata: bool
) -> bool | None:
    """Race conditional writes, and return whether two have won, or None if that is unknown."""
    try:
        fault = await race_bucket(bucket, SystemRuntime(), swaps=holds_metadata)
    except WoodpeckerError as error:
        found.add("racing writes", ok=False, detail=f"{error.code}: {error}")
        return None
    found.add("racing writes", ok=fault is None, detail=fault or "no race had two winners")
    return fault is not None


async def probe_speed(objects: ObjectStore, found: Findings) -> None:
    """Latency of small requests one after another, throughput of big ones side by side."""
    runtime = SystemRuntime()
    prefix = f"probe/{runtime.token()}"
    keys = [f"{prefix}/{number}" for number in range(REQUESTS + BIG_COUNT)]
    create = partial(ensure_object, objects, runtime)
    small, big = keys[:REQUESTS], keys[REQUESTS:]
    try:
        puts = [await _timed(create(key, bytes(SMALL_BYTES))) for key in small]
        gets = [await _timed(objects.get(key)) for key in small]
        found.add("put of 4 KiB", ok=True, detail=_latency(found, "put", puts))
        found.add("get of 4 KiB", ok=True, detail=_latency(found, "get", gets))
        data = bytes(BIG_BYTES)
        write_ms = await _timed(asyncio.gather(*(create(key, data) for key in big)))
        read_ms = await _timed(asyncio.gather(*(objects.get(key) for key in big)))
        for name, elapsed_ms in (("put", write_ms), ("get", read_ms)):
            speed = BIG_BYTES * BIG_COUNT / elapsed_ms * 1000
            found.figures[f"{name}_bytes_per_s"] = speed
            text = f"{speed / 1e6:.0f} MB/s with {BIG_COUNT} of 8 MiB at a time"
            found.add(f"throughput of {name}", ok=True, detail=text)
    except WoodpeckerError as error:
        found.add("requests", ok=False, detail=f"{error.code}: {error}")
    finally:
        await objects.delete(keys)


async def probe_clock(objects: ObjectStore, found: Findings) -> None:
    """Retention by age does nothing while the clocks disagree."""
    runtime = SystemRuntime()
    before_ms = runtime.now_us() // 1000
    try:
        store_ms = await objects.clock_ms()
    except WoodpeckerError as error:
        found.add("clock", ok=None, detail=f"{error.code}: {error}")
        return
    if store_ms is None:
        found.add("clock", ok=None, detail="the store does not report its time")
        return
    own_ms = (before_ms + runtime.now_us() // 1000) // 2
    found.figures["clock_difference_ms"] = store_ms - own_ms
    is_close = abs(store_ms - own_ms) < CLOCK_LIMIT_MS
    detail = f"the store's clock differs by {store_ms - own_ms:+d} ms from this machine's"
    if not is_close:
        detail += ": retention by age waits until they agree"
    found.add("clock", ok=True if is_close else None, detail=detail)


async def _timed(work: Coroutine[Any, Any, Any] | Awaitable[Any]) -> float:
    clock = SystemRuntime().monotonic_ms
    started = clock()
    await work
    return clock() - started


def _latency(found: Findings, name: str, times_ms: list[float]) -> str:
    ordered = sorted(times_ms)
    p50, p99 = ordered[len(ordered) // 2], ordered[int(len(ordered) * 0.99)]
    found.figures[f"{name}_p50_ms"], found.figures[f"{name}_p99_ms"] = p50, p99
    return f"p50 {p50:.2f} ms, p99 {p99:.2f} ms"
