"""Members as real processes of ``woodpecker up``."""

import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http.client import HTTPException
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Self

import psutil
from tests.kit.rig.load import Load
from tests.kit.rig.run import TIED, Failed, Run

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.base.host.direct_http import open_directly
from woodpecker.testing.servers.process import Host, ServerProcess, free_port

JOURNAL = {"WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES": str(32 << 20)}
# Checkpoints, archiving and freeing all happen several times even in a short run.
QUICK = {
    "archive_interval_ms": 2000,
    "archive_min_age_ms": 2000,
    "checkpoint_age_ms": 3000,
    "free_interval_ms": 2000,
    "free_patience_ms": 5000,
}
# With these, that work never pauses for long.
BUSY = {
    "archive_interval_ms": 1000,
    "archive_min_age_ms": 1000,
    "checkpoint_age_ms": 1000,
    "free_interval_ms": 500,
    "free_patience_ms": 1000,
    "sweep_interval_ms": 5000,
}
SHORT_SESSIONS = {"session_ttl_ms": 3000, "beat_ms": 1000}
WORK = {
    "archiving": "stream_archive_written_bytes_total",
    "merging": "stream_archive_merged_slices_total",
    "freeing": "stream_archive_freed_bytes_total",
}
HAS_KAFKA = all(map(find_spec, ("confluent_kafka", "crc32c")))
PAGE_S = 30


class Member(ServerProcess):
    """One server. A kill or a pause also strikes its children, as if it struck its machine.

    Args:
        journal: the directory of its journal. With True it lies beside the log, and with False
            the member has none.
        is_alone: it is a single server instead of a member of a cluster.
        advertise: what others are told instead of its host's address.
        program: replaces ``python -m woodpecker``, for example to put a wrapper before it.
        flags: further words of the command line, such as those of TLS.
        settings: shortened intervals. With ``{}``, it has the product's defaults.
    Attributes:
        env: added to the environment at each start. Its PYTHONPATH chooses the release.
        address, broker, http: where it serves native clients, Kafka's clients and its pages.
        deaths: how often it was found to have exited by itself.
    """

    def __init__(
        self,
        run: Run,
        name: str,
        *,
        store: str,
        metadata: str | None = None,
        host: Host = TIED,
        journal: Path | bool = True,
        is_alone: bool = False,
        advertise: str = "",
        program: Sequence[str] = WOODPECKER,
        flags: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        settings: Mapping[str, int] | None = None,
    ) -> None:
        self.name, self.host, self.deaths, self._run = name, host, 0, run
        self.port, self.kafka_port, self.http_port, self.journal_port = (
            free_port() for _ in range(4)
        )
        self.address, self.http = f"{host.address}:{self.port}", f"{host.address}:{self.http_port}"
        self.broker = f"{host.address}:{self.kafka_port}" if HAS_KAFKA else ""
        self.settings = dict((BUSY if run.is_heavy else QUICK) if settings is None else settings)
        self.env = {**JOURNAL, **run.env, **(env or {})}
        given = {"store": store, "metadata": metadata, "port": str(self.port), "http": self.http}
        given["kafka"] = self.broker or "off"
        if not is_alone:
            given |= {"name": name, "advertise": advertise or host.address}
        if journal is True:
            journal = run.directory / name / "disk"
            run.stack.callback(shutil.rmtree, journal, ignore_errors=True)
        if journal and not is_alone:
            given |= {"dir": str(journal), "journal-port": str(self.journal_port)}
        argv = [*program, "up", *as_arguments(given), *flags]
        ready_url = f"http://{self.http}/readyz"
        super().__init__(argv, ready_url=ready_url, data_dir=run.directory / name, host=host)
        run.stack.push_async_callback(self.kill)

    def spawn(self) -> None:
        settings = ",".join(f"{name}={value}" for name, value in self.settings.items())
        self._env = self.env | ({"WOODPECKER_TEST_SETTINGS": settings} if settings else {})
        if "PYTHONPATH" not in self.env:  # An earlier release would refuse the variable.
            self._env = self.host.open_service | self._env
        super().spawn()

    async def wait_ready(self, timeout_s: float = 0) -> None:
        await super().wait_ready(timeout_s or self._run.patience_s)

    @property
    def has_died(self) -> bool:
        return self.pid is not None and not self.is_running

    async def stop(self) -> None:
        self.deaths += self.has_died
        await super().stop()

    async def kill(self) -> None:
        self.deaths += self.has_died
        self._signal_all(signal.SIGKILL)
        await super().kill()

    def pause(self) -> None:
        self._signal_all(signal.SIGSTOP)
        super().pause()

    def resume(self) -> None:
        self._signal_all(signal.SIGCONT)

    def _signal_all(self, number: signal.Signals) -> None:
        if self.is_running:
            parent = psutil.Process(self.pid)
            for process in (parent, *parent.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(number)

    async def page(self, path: str) -> str | None:
        """Return a page such as "readyz", or None if the member does not respond with success."""

        def fetch() -> str | None:
            url = f"http://{self.http}/{path}"
            with suppress(OSError, HTTPException), open_directly(url, timeout_s=PAGE_S) as response:
                return str(response.read().decode())
            return None

        return await asyncio.to_thread(fetch)

    async def status(self) -> dict[str, Any]:
        return dict(json.loads(await self.page("status") or "{}"))

    async def metrics(self) -> Counter[str]:
        """Return each metric's sum over its labels, by its name without ``woodpecker_``."""
        sums: Counter[str] = Counter()
        page = await self.page("metrics") or ""
        for name, value in re.findall(r"^woodpecker_(\w+).* (\d\S*)$", page, re.MULTILINE):
            sums[name] += int(float(value))
        return sums


class Cluster:
    """Members on one store, which is by default a directory. ``options`` are those of ``Member``.

    Attributes:
        members: a scenario may remove those that it has ended for good.
        allows_crashes: a traceback in a log, or a member that exits, does not fail the run.
    """

    def __init__(self, run: Run, store: str | Path = "", **options: Any) -> None:
        self.store = str(store or run.directory / "store")
        self.metadata: str | None = options.get("metadata")
        self.members: list[Member] = []
        self.allows_crashes = False
        self._run = run
        self._options: dict[str, Any] = {"store": self.store, **options}
        self._ever: list[Member] = []
        self._prefix = f"cluster-{len(run.clusters) + 1}-" if run.clusters else ""
        run.clusters.append(self)

    def add(self, name: str = "", **options: Any) -> Member:
        """Add a member without starting it. Its options override those of the cluster."""
        name = name or f"{self._prefix}member-{len(self._ever) + 1}"
        member = Member(self._run, name, **self._options | options)
        self.members.append(member)
        self._ever.append(member)
        return member

    async def start(self, count: int = 0, *, mode: str = "") -> Self:
        """Add members until there are ``count``, start all that do not run, and set the mode."""
        while len(self.members) < count:
            self.add()
        await asyncio.gather(*(one.start() for one in self.members if not one.is_running))
        if mode:
            await self.command("cluster", "mode", mode, "--yes")
        return self

    async def kill(self) -> None:
        await asyncio.gather(*(member.kill() for member in self.members))

    @property
    def brokers(self) -> list[str]:
        return [member.broker for member in self.members if member.broker]

    @property
    def addresses(self) -> list[str]:
        return [member.address for member in self.members]

    async def load(self, **options: Any) -> Load:
        """Start a load on the present members. ``options`` are the fields of ``Plan``."""
        if not HAS_KAFKA:
            self._run.say("Kafka's clients need confluent-kafka and the extra `kafka`: left out")
        return await Load(self._run, self.brokers, self.addresses, **options).start()

    async def command(self, *words: object, code: int | None = 0, store: str = "") -> str:
        """Run a command of this version, and return its output, followed by its errors.

        Raises: Failed: it does not exit with ``code``. None accepts any.
        """
        where = {"store": store} if store else {"store": self.store, "metadata": self.metadata}
        env = {**self._run.env, **(self._options.get("env") or {})}
        env.pop("PYTHONPATH", None)
        done = await asyncio.to_thread(
            subprocess.run, [*WOODPECKER, *as_arguments(where), *map(str, words)],
            env=os.environ | env, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            timeout=self._run.patience_s, check=False,
        )  # fmt: skip
        output = f"{done.stdout}{done.stderr}"
        if code not in (None, done.returncode):
            raise Failed("command", f"{words} exited with {done.returncode}: {output}")
        return output

    async def work(self) -> Counter[tuple[str, int | None]]:
        """Return how much of each kind of background work each running process has done."""
        found = {one.pid: await one.metrics() for one in self.members if one.is_running}
        return Counter({(kind, pid): found[pid][WORK[kind]] for pid in found for kind in WORK})

    def crashes(self) -> list[str]:
        started = [one for one in self._ever if one.log_file.exists() and not self.allows_crashes]
        return [
            f"{one.name} has exited by itself or logged a traceback: see {one.log_file}"
            for one in started
            if one.deaths or one.has_died or b"Traceback" in one.log_file.read_bytes()
        ]
