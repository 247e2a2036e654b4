"""Starts, watches and stops the processes of the clients, and has their history checked."""

import asyncio
import os
import shutil
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any, Self

import msgspec
from tests.kit.history.violation import Violation
from tests.kit.rig import checker
from tests.kit.rig.checker import Contents, Partitions
from tests.kit.rig.history import History
from tests.kit.rig.native_clients import record_of
from tests.kit.rig.plan import (
    ALL,
    DEAD_LETTERS,
    EXPIRING,
    EXTRA,
    HEAVY,
    JOBS,
    ONLY_KAFKA,
    QUEUE,
    STATE,
    Plan,
)
from tests.kit.rig.run import POLL_S, TIED, Failed, Run

from woodpecker.app.streaming import connect
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.policy import Compaction
from woodpecker.testing.servers.process import ServerProcess

KILLED = (-signal.SIGKILL, 128 + signal.SIGKILL)
MAX_DELIVERIES = 5
POLICIES: dict[str, dict[str, Any]] = {
    STATE: {"compact": Compaction(max_lag_ms=500, delete_retention_ms=1000)},
    EXPIRING: {"retention_age_s": 3},
}


class Load:
    """Clients that write one history, however often they are stopped or killed and started again.

    ``options`` are the fields of ``Plan``. Without ``brokers``, Kafka's clients are left out. The
    run calls ``finish`` at its end, unless the scenario has.

    Attributes:
        plan: a scenario may replace it while the load is stopped, for example to add clients.
        workers: their processes. One that is killed with ``os.kill`` is started again.
        progressed_s: the moments after which every client was seen to finish new work.
    """

    def __init__(
        self, run: Run, brokers: Sequence[str], addresses: Sequence[str], **options: Any
    ) -> None:
        options = {"patience_s": run.patience_s} | (HEAVY if run.is_heavy else {}) | options
        plan = Plan(brokers=tuple(brokers), addresses=tuple(addresses), **options)
        if unknown := set(plan.clients) - {*ALL, *EXTRA}:
            raise InvalidRequest(f"unknown clients {unknown}: choose among {ALL + EXTRA}")
        usable = tuple(one for one in plan.clients if brokers or one not in ONLY_KAFKA)
        self.plan, self._run = replace(plan, clients=usable), run
        # A scenario may have removed an earlier load from the run, but its directory stays.
        earlier = list(run.directory.glob("load-*"))
        self.directory = run.directory / f"load-{len(earlier) + 1}"
        self.directory.mkdir()
        self.history = History(self.directory / "history")
        self.progressed_s: list[float] = []
        self.is_finished = False
        self._newest_s: dict[str, dict[str, float]] = defaultdict(dict)
        self._waits: list[tuple[str, float, float]] = []
        self._rows_seen = 0
        self._main = self._process("")
        self.workers = [self._process(f"worker-{n + 1}") for n in range(plan.workers)]
        run.loads.append(self)
        run.stack.callback(self.history.close)
        run.stack.push_async_callback(self.kill)
        if self.workers:
            run.spawn(self._restart_workers())

    def argv(self, worker: str, **changes: Any) -> list[str]:
        """Return the command of a process, with changes to its plan."""
        plan = msgspec.json.encode(replace(self.plan, **changes)).decode()
        module = "tests.kit.rig.process"
        return [sys.executable, "-m", module, plan, str(self.history.path), worker]

    def _process(self, worker: str) -> ServerProcess:
        directory = self.directory / (worker or "clients")
        return ServerProcess(self.argv(worker), ready_url="", data_dir=directory, host=TIED)

    def fork(self, brokers: Sequence[str], addresses: Sequence[str]) -> Load:
        """Return a load that continues a copy of this history elsewhere, as on a restored backup."""
        other = Load(self._run, **asdict(self.plan) | {"brokers": brokers, "addresses": addresses})
        shutil.copyfile(self.history.path, other.history.path)
        return other

    def connect(self) -> StreamingClient:
        return connect(self.plan.addresses, timeout_s=self.plan.patience_s, **self.plan.native)

    @property
    def is_running(self) -> bool:
        return self._main.pid is not None

    async def start(self) -> Self:
        """Create the missing topics, start the clients, and wait for their progress."""
        await self.create_topics()
        self._main, self.is_finished = self._process(""), False
        for process in (self._main, *self.workers):
            process.spawn()
        await self.progress()
        return self

    async def create_topics(self) -> None:
        plan = self.plan
        queue: dict[str, Any] = {"ordered": "key" if plan.is_ordered else None}
        if plan.has_bad_jobs:
            queue |= {"max_deliveries": MAX_DELIVERIES, "dead_letters": DEAD_LETTERS}
        async with self.connect() as client:
            for topic in sorted(set(plan.topics) - self.history.values("topic")):
                options = {**POLICIES.get(topic, {}), "mode": plan.modes.get(topic)}
                channel = await client.create_channel(
                    topic, partitions=plan.partitions, exist_ok=True, **options
                )
                if topic == JOBS:
                    async with channel.subscribe(
                        QUEUE, shared=True, ack_wait_s=plan.ack_wait_s, **queue
                    ):
                        pass
                self.history.note("topic", topic, plan.partitions)

    async def _restart_workers(self) -> None:
        while True:
            for worker in self.workers:
                if worker.pid is not None and not worker.is_running:
                    await worker.kill()
                    if worker.exit_code in KILLED:
                        self._run.report.counts["deaths of workers"] += 1
                        worker.spawn()
                    else:
                        self.history.note("error", "workers", f"see {worker.log_file}")
            await asyncio.sleep(POLL_S)

    def _look(self) -> None:
        """Take in the new rows of progress. Raises: Failed: a client has given up."""
        if errors := self.history.rows("error"):
            raise Failed("errors", f"clients gave up: {errors[:3]}")
        if self.is_running and not self._main.is_running:
            raise Failed("errors", f"the clients have exited: see {self._main.log_file}")
        rows = self.history.rows("progress")
        for client, lane, began_s, ended_s in rows[self._rows_seen :]:
            # A reader that repeats older messages has not waited for them.
            if began_s > self._newest_s[client].get(lane, 0):
                self._newest_s[client][lane] = began_s
                self._waits.append((client, began_s, ended_s))
        self._rows_seen = len(rows)

    def behind(self, moment_s: float, clients: Collection[str] = ()) -> list[str]:
        """Return the clients that have not finished, in every lane, work begun after a moment."""
        self._look()
        return [
            one
            for one in clients or self.plan.clients
            if sum(at_s > moment_s for at_s in self._newest_s[one].values()) < self.plan.lanes(one)
        ]

    async def progress(self, clients: Collection[str] = ()) -> None:
        """Wait until these clients, or all, have finished new work. Raises: Failed."""
        now_s = time.monotonic()
        await self._run.until_none(lambda: self.behind(now_s, clients), "clients are stuck")
        if not clients:
            self.progressed_s.append(now_s)

    def pauses(self, since_s: float) -> dict[str, float]:
        """Return each client's longest wait, leaving out the time before a ``time.monotonic``."""
        self._look()
        longest = dict.fromkeys(self.plan.clients, 0.0)
        for client, began_s, ended_s in self._waits:
            longest[client] = max(longest.get(client, 0), round(ended_s - max(began_s, since_s), 1))
        return longest

    async def kill(self) -> None:
        await asyncio.gather(*(process.kill() for process in (self._main, *self.workers)))

    async def stop(self) -> None:
        """End the writers, let the readers catch up, and close them. Raises: Failed."""
        run, history = self._run, self.history
        assert self._main.pid is not None, "the load is not running"
        ended = len(history.rows("writers ended"))
        os.kill(self._main.pid, signal.SIGUSR1)
        await run.until(lambda: len(history.rows("writers ended")) > ended, "the writers end")

        def undelivered() -> set[str]:
            self._look()
            return {whom for _, whom, _ in checker.undelivered(self.plan, history)}

        try:
            await run.until_none(undelivered, "readers lack messages", poll_s=1)
        finally:
            history.note("drained")
        if "queue" in self.plan.clients:
            await run.until(self._is_queue_empty, "the queue is empty", poll_s=1)
        await asyncio.gather(self._main.stop(), *(worker.kill() for worker in self.workers))

    async def _is_queue_empty(self) -> bool:
        async with self.connect() as client:
            state = await (await client.open_channel(JOBS)).describe_queue(QUEUE)
        return not (state.waiting or state.running or state.delayed or state.rejected)

    async def read(self, topics: Collection[str]) -> Contents:
        """Read those of the topics that exist, with the native client alone."""
        found: Partitions = defaultdict(list)
        present = set()
        async with self.connect() as client, asyncio.timeout(self.plan.patience_s):
            for topic in topics:
                with suppress(NotFound):
                    async for one in (await client.open_channel(topic)).consume(end="tail"):
                        found[topic, one.partition].append(record_of(one))
                    present.add(topic)
        return Contents(native=dict(found), topics=present)

    async def contents(self) -> Contents:
        """Read everything with both protocols. The load must be stopped or killed."""
        assert not self.is_running, "stop or kill the load first"
        plan, history = self.plan, self.history
        doubtful = history.values("deleted topic?") - history.values("deleted topic")
        topics = history.values("topic") - doubtful
        if not plan.brokers:
            return await self.read(topics)
        from tests.kit.rig import kafka_clients as kafka

        await asyncio.to_thread(kafka.end_transactions, plan)
        found, before = await self.read(topics), None
        fetched: Partitions = {}
        # Compaction and expiry continue, so a difference counts only if nothing changed meanwhile.
        while fetched != found.native and found != before:
            fetched = await asyncio.to_thread(kafka.read, plan, found.topics)
            if fetched != found.native:
                before, found = found, await self.read(topics)
        groups = history.values("offset?") | history.values("transaction offset")
        offsets = {
            group: await asyncio.to_thread(kafka.committed_offset, plan, group)
            for group in groups
            if plan.topics[0] in found.topics
        }
        return replace(found, kafka=fetched, offsets=offsets)

    async def violations(self) -> list[Violation]:
        """Compare the contents with the history, without failing the run."""
        return checker.violations(self.plan, self.history, await self.contents())

    async def check(self) -> None:
        """Compare the contents with the history. Raises: Failed.

        What a reader skips or repeats after a kill shows in the check after its next start.
        """
        if found := await self.violations():
            self._run.report.violations += found[:-1]
            raise Failed(found[-1].rule, found[-1].text)

    async def finish(self) -> None:
        """Have every client make progress once more, stop them, and check. Raises: Failed."""
        await (self.progress() if self.is_running else self.start())
        await self.stop()
        self.is_finished = True
        counts = self._run.report.counts
        counts["messages acknowledged"] += len(checker.promised(self.history))
        counts["jobs done"] += len(self.history.values("done"))
        counts["stalled producers"] += len(self.history.rows("stalled"))
        for outcome in ("committed", "aborted"):
            counts[f"transactions {outcome}"] += len(self.history.rows(outcome))
        await self.check()
