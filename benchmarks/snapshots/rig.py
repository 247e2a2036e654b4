"""What the cases share: the server, a look into its store, and a meter of time and memory."""

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path

from obstore.store import LocalStore, S3Store

from woodpecker.base.host.machine import (
    cpu_seconds,
    cpu_seconds_of,
    forget_peak,
    peak_rss_mb,
    rss_mb,
)
from woodpecker.bench.goals.table import Found, Goal

MB = 10**6


@dataclass(frozen=True, slots=True, kw_only=True)
class Row(Found):
    """A row whose numbers also have names, by which ``benchmarks.figures`` takes them."""

    figures: dict[str, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rig:
    store: str
    folder: Path
    state_mb: int
    tenants: int
    idle_s: float
    address: str = ""
    server_pid: int = 0

    @property
    def is_bucket(self):
        return self.store.startswith("s3://")

    def objects(self, prefix):
        """Return a plain client for a folder beside the server's store."""
        if not self.is_bucket:
            return LocalStore(self.folder / prefix, mkdir=True)
        endpoint, options = self.store.partition("endpoint=")[2], {"allow_http": True}
        return S3Store("bench", prefix=prefix, endpoint=endpoint, client_options=options)

    async def snapshot_objects(self):
        """Return the size of every object of a snapshot, by its key."""
        if not self.is_bucket:
            return await asyncio.to_thread(self._snapshot_files)
        found = await self.objects("wal").list().collect_async()
        return {obj["path"]: obj["size"] for obj in found if "woodpecker.replicas/" in obj["path"]}

    def _snapshot_files(self):
        found = Path(self.store).glob("**/woodpecker.replicas/*/*")
        return {str(path): path.stat().st_size for path in found}


class Meter:
    """The time, CPU time and memory that this process and the server use from now on."""

    def __init__(self, rig):
        self._pid = rig.server_pid
        forget_peak()
        self._rss_mb = rss_mb()
        self.restart()

    def restart(self):
        """Count the times from now on."""
        self._began = time.monotonic(), cpu_seconds(), cpu_seconds_of(self._pid)

    def seconds(self):
        """Return the time that has passed, and the CPU times of the node and of the server."""
        now = time.monotonic(), cpu_seconds(), cpu_seconds_of(self._pid)
        return tuple(end - start for start, end in zip(self._began, now, strict=True))

    def memory(self, what, target=200, name="added_mb"):
        """Return the row for this process's peak."""
        goal = Goal(f"{what}, the node's added memory", target, " MB")
        added_mb = peak_rss_mb() - self._rss_mb
        return Row(goal=goal, value=added_mb, figures={name: added_mb})


def run_step(step, rig):
    """The entry of a case's process."""
    return asyncio.run(step(rig))
