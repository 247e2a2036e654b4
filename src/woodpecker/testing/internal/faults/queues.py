"""A work queue on three members with users, while workers and members are killed at random.

A producer sends throughout. Some jobs always fail, some are rejected, and some kill their worker.
Every acknowledged job must be done or become a dead letter, and no finished job may come back.
"""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import woodpecker as wp
from woodpecker.app.streaming import access_of, connect
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access.grants import Grant, Right
from woodpecker.testing.internal.faults import queue_worker
from woodpecker.testing.internal.faults.members import JOURNAL
from woodpecker.testing.internal.faults.places import TIED
from woodpecker.testing.internal.faults.queue_history import History, QueueJob
from woodpecker.testing.internal.faults.queue_worker import (
    ACK_WAIT_S,
    DEAD_LETTERS,
    DEADLY,
    FAILING,
    FLAKY,
    GOOD,
    JOBS,
    PATIENCE_S,
    QUEUE,
    REJECTED,
    SLOW,
)
from woodpecker.testing.internal.rig.report import Report, say
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.process import ServerProcess

MEMBERS, PARTITIONS, KEYS, MAX_DELIVERIES = 3, 4, 200, 5
# The producer sends one job a tick for every two workers.
TICK_S = 0.05
# A job is of the first kind whose period divides its number, counted from the FIRST_BAD job.
PERIODS = {DEADLY: 2003, SLOW: 1009, REJECTED: 101, FAILING: 53, FLAKY: 17}
FIRST_BAD = 5
WORKER_KILL_S, MEMBER_KILL_S, LONGEST_ABSENCE_S = 2.0, 3.0, 4.0
WHOLE_CLUSTER_EVERY = 5
KILLED = (-signal.SIGKILL, 128 + signal.SIGKILL)
# Checkpoints, the archive and trimming all happen many times during a run.
SETTINGS = {
    "WOODPECKER_TEST_SETTINGS": "archive_interval_ms=2000,archive_min_age_ms=2000,"
    "checkpoint_age_ms=3000,free_interval_ms=2000,free_patience_ms=5000,"
    "session_ttl_ms=3000,beat_ms=1000"
}
GRANTS = {
    "shop": [Grant(right=one, names=f"{JOBS}*") for one in (Right.READ, Right.WRITE, Right.MANAGE)],
    "worker": [Grant(right=Right.READ, names=f"{JOBS}*")],
}
JAVA_EVERY = 3
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx128m")


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePlan:
    """The shape of a run.

    Attributes:
        seconds: for how long kills begin. At least one member and one worker are killed.
        kafka_jars: a directory with kafka-clients 4.1 or newer and its dependencies. With it,
            every third worker is a share consumer in Java.
    """

    seconds: float = 180.0
    workers: int = 10
    is_ordered: bool = False
    kafka_jars: Path | None = None

    def __post_init__(self) -> None:
        if self.workers < 1:
            raise InvalidRequest("--workers must be at least 1")
        if self.kafka_jars is not None and self.workers < JAVA_EVERY:
            raise InvalidRequest(f"--kafka-jars needs at least {JAVA_EVERY} workers")
        if self.kafka_jars is not None and not any(self.kafka_jars.glob("kafka-clients-*.jar")):
            raise InvalidRequest(
                f"--kafka-jars: there is no kafka-clients jar in {self.kafka_jars}"
            )


def kind_of(number: int) -> str:
    """Return the kind of a job. Each kind occurs among the first jobs, so short runs meet all."""
    for place, (kind, period) in enumerate(PERIODS.items()):
        if number % period == (FIRST_BAD + place) % period:
            return kind
    return GOOD


async def queues(directory: Path, plan: QueuePlan, *, seed: int, command: str) -> Report:
    """Kill for ``plan.seconds``, let the workers finish, and judge."""
    report = Report(title="a work queue on three members", seed=seed, command=command)
    began_s = time.monotonic()
    async with AsyncExitStack() as stack:
        run = _Run(directory, plan, report)
        await run.work(await run.start(stack))
        run.judge()
    report.seconds = time.monotonic() - began_s
    return report


class _Run:
    def __init__(self, directory: Path, plan: QueuePlan, report: Report) -> None:
        self._directory = directory
        self._plan = plan
        self._report = report
        self._rng = random.Random(report.seed)
        self._members = [
            MemberNode(
                f"member-{number}",
                directory,
                store=str(directory / "store"),
                host=replace(TIED, address=f"127.0.0.{number}"),
                serves_kafka=plan.kafka_jars is not None,
                env=JOURNAL | SETTINGS,
            )
            for number in range(1, MEMBERS + 1)
        ]
        self._workers: list[ServerProcess] = []
        self._jobs: list[QueueJob] = []
        self._acknowledged = 0
        self._is_sending = True
        self._dead: Counter[int] = Counter()
        self._history = History(self._jobs, is_ordered=plan.is_ordered)
        self._history_file = directory / "history"
        self._history_file.touch()

    async def start(self, stack: AsyncExitStack) -> StreamingClient:
        """Start the members, create the queue, and prepare the workers."""
        async with wp.connect(str(self._directory / "store"), background=False) as store:
            keys = {
                user: await access_of(store).add_key(user, grants=grants, with_key=True)
                for user, grants in GRANTS.items()
            }
        self._workers = [self._worker(n, keys["worker"]) for n in range(1, self._plan.workers + 1)]
        for member in self._members:
            stack.callback(shutil.rmtree, member.disk, ignore_errors=True)
        for process in (*self._members, *self._workers):
            stack.push_async_callback(process.kill)
        await asyncio.gather(*(member.start() for member in self._members), self._compile())
        addresses = [member.channels for member in self._members]
        client = connect(addresses, timeout_s=PATIENCE_S, key=keys["shop"])
        await stack.enter_async_context(client)
        channel = await client.create_channel(JOBS, partitions=PARTITIONS)
        async with channel.subscribe(
            QUEUE,
            shared=True,
            ack_wait_s=ACK_WAIT_S,
            max_deliveries=MAX_DELIVERIES,
            dead_letters=DEAD_LETTERS,
            ordered="key" if self._plan.is_ordered else None,
        ):
            return client

    def _worker(self, number: int, key: str) -> ServerProcess:
        if self._plan.kafka_jars is not None and number % JAVA_EVERY == 0:
            brokers = ",".join(member.kafka for member in self._members)
            classes = f"{self._directory}:{self._plan.kafka_jars.resolve()}/*"
            argv = [*JAVA, "-cp", classes, "ShareWorker", brokers]
        else:
            addresses = ",".join(member.channels for member in self._members)
            argv = [sys.executable, "-P", queue_worker.__file__, addresses]
        return ServerProcess(
            [*argv, str(self._history_file)],
            ready_url="",
            data_dir=self._directory / f"worker-{number}",
            env={"WOODPECKER_KEY": key},
            host=TIED,
        )

    async def _compile(self) -> None:
        if self._plan.kafka_jars is not None:
            argv = ["javac", *(f"-J{flag}" for flag in JAVA[1:3]), "-proc:none"]
            argv += ["-cp", f"{self._plan.kafka_jars}/*", "-d", str(self._directory)]
            source = Path(__file__).with_name("ShareWorker.java")
            await asyncio.to_thread(subprocess.run, [*argv, str(source)], check=True)

    async def work(self, client: StreamingClient) -> None:
        """Send and kill, and then wait until the queue is empty."""
        for worker in self._workers:
            worker.spawn()
        async with asyncio.TaskGroup() as tasks:
            helpers = self._supervise(), self._read_history(), self._read_dead_letters(client)
            endless = [tasks.create_task(helper) for helper in helpers]
            sending = tasks.create_task(self._send(client))
            await self._progress("the start")
            until_s = time.monotonic() + self._plan.seconds
            await asyncio.gather(self._kill_members(until_s), self._kill_workers(until_s))
            # In a short run, every JVM may have been killed before it had finished starting.
            if self._plan.kafka_jars is not None:
                await self._wait(self._has_java_worked, "no worker in Java has got a job")
            self._is_sending = False
            await sending
            await self._wait_until_empty(client)
            for task in endless:
                task.cancel()

    async def _send(self, client: StreamingClient) -> None:
        rng = random.Random(self._report.seed)
        async with (await client.open_channel(JOBS)).producer() as producer:
            while self._is_sending:
                for _ in range(max(1, self._plan.workers // 2)):
                    number = len(self._jobs)
                    job = QueueJob(f"key-{rng.randrange(KEYS)}", kind_of(number))
                    self._jobs.append(job)
                    producer.submit(f"{number} {job.kind}".encode(), key=job.key)
                await asyncio.gather(producer.flush(), asyncio.sleep(TICK_S))
                self._acknowledged = len(self._jobs)

    async def _read_dead_letters(self, client: StreamingClient) -> None:
        async for message in (await client.open_channel(DEAD_LETTERS)).consume():
            self._dead[int(message.payload.split()[0])] += 1

    async def _read_history(self) -> None:
        with self._history_file.open() as file:
            rest = ""
            while True:
                *lines, rest = (rest + file.read()).split("\n")
                for line in lines:
                    self._history.add(line)
                await asyncio.sleep(TICK_S)

    async def _supervise(self) -> None:
        """Restart each worker that was killed, by the run or by a job."""
        while True:
            for worker in self._workers:
                if worker.pid is not None and not worker.is_running:
                    await worker.kill()
                    if worker.exit_code in KILLED:
                        self._report.counts["deaths of workers"] += 1
                        worker.spawn()
                    else:
                        self._report.fail("errors", f"a worker has failed: see {worker.log_file}")
            await asyncio.sleep(TICK_S)

    async def _kill_workers(self, until_s: float) -> None:
        rng, counts = random.Random(self._report.seed + 1), self._report.counts
        while self._report.is_good and (
            time.monotonic() < until_s or not counts["kills of workers"]
        ):
            await asyncio.sleep(rng.uniform(0, 2 * WORKER_KILL_S))
            worker = rng.choice(self._workers)
            if worker.pid is not None and worker.is_running:
                # The supervisor reaps it, and until then its process id cannot be reused.
                os.kill(worker.pid, signal.SIGKILL)
                counts["kills of workers"] += 1

    async def _kill_members(self, until_s: float) -> None:
        strikes = 0
        while self._report.is_good and (time.monotonic() < until_s or not strikes):
            strikes += 1
            await asyncio.sleep(self._rng.uniform(0, 2 * MEMBER_KILL_S))
            victims: Sequence[MemberNode] = self._members
            if strikes % WHOLE_CLUSTER_EVERY:
                victims = [self._rng.choice(self._members)]
            await asyncio.gather(*(victim.kill() for victim in victims))
            self._report.counts["kills of members"] += len(victims)
            await asyncio.sleep(self._rng.uniform(0, LONGEST_ABSENCE_S))
            await asyncio.gather(*(victim.start() for victim in victims))
            whom = ", ".join(victim.name for victim in victims)
            await self._progress(f"killing {whom}")
            say(f"  killed {whom}: {len(self._history.successes)} of {len(self._jobs)} jobs done")

    async def _progress(self, after: str) -> None:
        """Wait until a job is done that has not been sent yet."""
        first = len(self._jobs)

        async def is_moving() -> bool:
            return max(self._history.successes, default=-1) >= first

        await self._wait(is_moving, f"no new job was done after {after}")

    async def _has_java_worked(self) -> bool:
        return self._history.runs_by_language["java"] > 0

    async def _wait_until_empty(self, client: StreamingClient) -> None:
        channel = await client.open_channel(JOBS)

        async def is_empty() -> bool:
            if self._history.unfinished(self._acknowledged, self._dead):
                return False
            state = await channel.describe_queue(QUEUE)
            return not (state.waiting or state.running or state.delayed or state.rejected)

        await self._wait(is_empty, "the queue does not become empty")

    async def _wait(self, condition: Callable[[], Awaitable[bool]], complaint: str) -> None:
        until_s = time.monotonic() + PATIENCE_S
        while self._report.is_good and not await condition():
            if time.monotonic() > until_s:
                self._report.fail("progress", complaint)
            await asyncio.sleep(4 * TICK_S)

    def judge(self) -> None:
        """Add the violations and the counts to the report."""
        report, history, dead = self._report, self._history, self._dead
        report.violations += history.violations(self._acknowledged, dead)
        for member in self._members:
            if "Traceback" in member.log_file.read_text():
                report.fail("errors", f"there is a traceback in {member.log_file}")
        counts = report.counts
        counts["jobs acknowledged"] = self._acknowledged
        counts["jobs done"] = len(history.successes)
        counts["jobs done twice or more"] = sum(times > 1 for times in history.successes.values())
        counts["jobs begun twice or more, though they never fail"] = sum(
            runs > 1 and self._jobs[n].kind in (GOOD, SLOW) for n, runs in history.runs.items()
        )
        counts["dead letters written twice or more"] = sum(times > 1 for times in dead.values())
        counts.update(f"dead letters of {self._jobs[number].kind} jobs" for number in dead)
        for language, runs in history.runs_by_language.items():
            counts[f"runs by workers in {language}"] = runs
