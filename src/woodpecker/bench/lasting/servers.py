"""Starts the servers of ``bench lasting``, and asks them what they have used."""

import asyncio
import os
import signal
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import (
    cpu_seconds_of,
    disk_bytes_of,
    family_of,
    now,
    page_faults_of,
    peak_rss_mb,
    rss_mb,
)
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.bench.lasting.plan import LastingPlan
from woodpecker.bench.peers.base import cache_directory
from woodpecker.bench.peers.kafka_server import ALWAYS_SYNCS, kafka_server, retention_settings
from woodpecker.bench.processes import HOST, TRY_S, free_port, kill, running, serving
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import Unavailable
from woodpecker.log.storage.cloud import CloudObjectStore

MEMBERS, ASK_TIMEOUT_S = 3, 60.0
SETTINGS = "WOODPECKER_TEST_SETTINGS"
UNJOINED, SETTINGS_MODULE = "archive_unjoined_slices", "src/woodpecker/streaming/settings.py"
# Each count is the sum of the metrics whose lines begin like this, after "woodpecker_".
METRICS = {
    "debt": "stream_archive_backlog_bytes",
    "merge_debt": "stream_archive_merge_backlog_bytes",
    "unsettled": "stream_archive_unsettled_slices",
    "slices": "stream_archive_slices",
    "slowed": "stream_slowed_channels",
    "loop_lag": "event_loop_lag_ms_sum",
    "loop_probes": "event_loop_lag_ms_count",
    "archived": "stream_archive_written_bytes_total",
    "written": "store_sent_bytes_total",
    "fetched": "store_received_bytes_total",
    "log_read": "read_bytes_total",
    "requests": "store_requests_total",
    "sick": 'stream_trouble{kind="member"',
    "epochs": "stream_epoch ",
    "terms": 'stream_term_changes_total{reason="opened"',
}
# A bucket bills writes and listings at one price, reads at another, and deletions not at all.
# The server counts an upload in parts as one write, so streamed uploads are also shown apart.
BILLED = {
    "writes": ("create", "replace", "write_stream", "list"),
    "reads": ("get", "head"),
    "uploads": ("write_stream",),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """A running server or cluster. ``addresses`` has one for each kind of client.

    ``warm_up_s`` is for how long at most it gets a load before it is measured.
    """

    addresses: Mapping[str, str]
    pids: Sequence[int]
    store: Target
    http: Sequence[str] = ()
    checkout: Path | None = None
    warm_up_s: float = 0.0

    def counts(self) -> dict[str, float]:
        """Return the sums over all processes. This blocks. Raises: Unavailable."""
        found = defaultdict[str, float](float)
        starts: dict[str, tuple[str, ...]] = {
            name: (f"woodpecker_{start}",) for name, start in METRICS.items()
        }
        if self.store.directory is None:
            for name, ops in BILLED.items():
                starts[name] = tuple(f'woodpecker_store_requests_total{{op="{op}"' for op in ops)
        for address in self.http:
            # A counter has no line while it is zero.
            found.setdefault("log_read", 0)
            for line in _metrics(address):
                for name, start in starts.items():
                    if line.startswith(start):
                        found[name] += float(line.rpartition(" ")[2])
        pids = [one for pid in self.pids for one in family_of(pid)]
        if self.store.directory is not None:
            # The store's metrics leave out the open segments on a disk.
            found["written"] = sum(disk_bytes_of(pid)[0] for pid in pids)
        uses = {"cpu": cpu_seconds_of, "faults": page_faults_of}
        found["memory"] = sum(map(rss_mb, pids)) * 1e6
        found["peak_memory"] = sum(map(peak_rss_mb, pids)) * 1e6
        return {**found, **{name: sum(map(use, pids)) for name, use in uses.items()}}

    async def stored_bytes(self) -> int:
        """Return the size of the store. Raises: Unavailable."""
        if self.store.directory is not None:
            return await asyncio.to_thread(_occupied_bytes, self.store.directory)
        objects = CloudObjectStore(self.store.settings, SystemRuntime())
        try:
            return sum([info.size async for page in objects.list("") for info in page])
        finally:
            await objects.close()


def on_source(checkout: Path | None) -> list[str]:
    """Return the words that make the command after them import Woodpecker from a source tree."""
    return [] if checkout is None else ["env", f"PYTHONPATH={checkout / 'src'}"]


@asynccontextmanager
async def woodpecker(
    target: Target, plan: LastingPlan, checkout: Path | None
) -> AsyncIterator[Server]:
    """Run one server, or three members in mode ``quorum``, on a new store below ``target``."""
    source = on_source(checkout)
    if plan.slice_bytes is not None:
        settings = f"{os.environ.get(SETTINGS, '')},archive_slice_bytes={plan.slice_bytes}"
        # Releases without this setting join the slices of every log.
        if checkout is None or UNJOINED in (checkout / SETTINGS_MODULE).read_text():
            settings += f",{UNJOINED}=0"
        source += ["env", f"{SETTINGS}={settings}"]
    pids, http, addresses = [], [], {}
    async with AsyncExitStack() as stack:
        store = await stack.enter_async_context(open_target(target.url))
        scratch = Path(stack.enter_context(TemporaryDirectory(dir=target.directory)))
        command = [*source, *WOODPECKER, "--store", store.url]
        for number in range(MEMBERS if plan.is_quorum else 1):
            port, kafka = free_port(), f"{HOST}:{free_port()}"
            addresses = {"kafka": kafka, "native": f"{HOST}:{port}"}
            http.append(f"{HOST}:{free_port()}")
            flags = {"port": str(port), "kafka": kafka, "http": http[-1]}
            if plan.is_quorum:
                flags |= {"advertise": HOST, "name": f"member-{number}"}
                flags |= {"dir": str(scratch / str(number)), "journal-port": str(free_port())}
            argv = [*plan.wrapper, *command, "up", *as_arguments(flags), *plan.up_flags]
            started = serving(argv, None, scratch / f"up-{number}.log")
            process = await stack.enter_async_context(started)
            pids.append(process.pid)
            # In a bucket, a killed server would leave unfinished uploads behind.
            if store.directory is not None:
                stack.push_async_callback(kill, process)
        if plan.is_quorum:
            async with running([*command, "cluster", "mode", "quorum", "--yes"]) as switch:
                await switch.communicate()
            if switch.returncode:
                raise Unavailable("the cluster did not switch to mode quorum: see the error above")
        yield Server(addresses=addresses, pids=pids, store=store, http=http, checkout=checkout)


@asynccontextmanager
async def apache_kafka(target: Target, plan: LastingPlan) -> AsyncIterator[Server]:
    """Run a Kafka of one node, in the temporary directory if ``target`` is a bucket."""
    settings = ALWAYS_SYNCS if plan.kafka_syncs else ""
    if plan.keep_bytes is not None:
        settings += retention_settings(plan.keep_bytes // plan.load.partitions)
    with TemporaryDirectory(dir=target.directory) as name:
        folder = Path(name)
        async with kafka_server(folder, cache_directory(), settings=settings) as (address, pid):
            store = Target(folder.as_uri(), folder)
            yield Server(
                addresses={"kafka": address},
                pids=[pid],
                store=store,
                warm_up_s=plan.kafka_warm_up_s,
            )
            # An orderly stop would first sync what is about to be deleted.
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def _metrics(address: str) -> list[str]:
    until = now() + ASK_TIMEOUT_S
    while True:
        try:
            with open_directly(f"http://{address}/metrics", timeout_s=ASK_TIMEOUT_S) as response:
                return [line.decode() for line in response]
        except OSError as error:
            is_busy = getattr(error, "code", None) == HTTPStatus.SERVICE_UNAVAILABLE
            if not is_busy or now() > until:
                raise Unavailable(
                    f"the server at {address} does not tell its metrics: {error}"
                ) from error
        time.sleep(TRY_S)


def _occupied_bytes(directory: Path) -> int:
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(folder, name).stat().st_blocks * 512
    return total
