"""Runs a lasting load on each server in turn, and then reads its topics again."""

import asyncio
import json
import signal
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
    suppress,
)
from dataclasses import asdict, replace
from pathlib import Path

from woodpecker.app.streaming import connect
from woodpecker.base.host.machine import cpu_seconds_of, now
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.append import Say
from woodpecker.bench.lasting import samples as judged
from woodpecker.bench.lasting import table
from woodpecker.bench.lasting.clients import Job, Progress
from woodpecker.bench.lasting.plan import QUIET, LastingPlan, Load
from woodpecker.bench.lasting.samples import Sample
from woodpecker.bench.lasting.servers import Server, apache_kafka, on_source, woodpecker
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import running
from woodpecker.bench.report import FAILED, Report, Row
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import Unavailable

LEAST_ROWS, MOST_ROWS, ROW_S = 6, 180, 10
SAMPLE_S = 2.0  # Each sample costs the server some milliseconds.
ROWS_SCRIPT = str(Path(__file__).with_name("rows.py"))
COLUMNS = (
    "second", "mb_s", "behind_mb", "p50_ms", "p99_ms", "quiet_p99_ms", "debt_mb", "merge_debt_mb",
    "unsettled", "slowed", "cores", "memory_mb", "stored_mb", "written_mb_s", "fetched_mb_s",
    "requests_s",
)  # fmt: skip


async def run(target: Target, say: Say, *, plan: LastingPlan) -> list[Row]:
    """Return each server's figures over time, its summaries and its reads.

    If a server or a client fails, the rows until then are kept, and a last one has the error.
    """
    runs = [(str(one), measure_woodpecker(target, plan, one)) for one in plan.checkouts]
    runs = runs or [("Woodpecker", measure_woodpecker(target, plan, None))]
    if plan.has_peer:
        runs.append(("a plain log" if plan.load.call else "Kafka", measure_peer(target, plan)))
    return await table.record_in_turn(target, say, runs, COLUMNS)


def measure_woodpecker(
    target: Target, plan: LastingPlan, checkout: Path | None
) -> AsyncGenerator[Row]:
    """Yield the rows of one run on the server of this source tree, or of another."""
    return _start_and_measure(woodpecker(target, plan, checkout), plan)


def measure_peer(target: Target, plan: LastingPlan) -> AsyncGenerator[Row]:
    """Yield the rows of one run on Kafka, or on a plain log if the load is one of rows."""
    if plan.load.call:
        return _measure_plain_log(target, plan)
    return _start_and_measure(apache_kafka(target, plan), plan)


def lines(found: Report) -> list[str]:
    """Return the report as text."""
    return table.lines(found, COLUMNS)


class _Client:
    """A running client, and what it has reported."""

    def __init__(self, job: Job, process: asyncio.subprocess.Process) -> None:
        self.job = job
        self.process = process
        self.progress = Progress()
        self.is_ready, self.has_begun, self.has_ended = (asyncio.Event() for _ in range(3))
        self._latencies: list[float] = []
        self.listening = asyncio.create_task(self._listen())

    @property
    def done_bytes(self) -> int:
        return self.progress.records * self.job.load.size_bytes

    def start(self) -> None:
        """Let a client with the role ``read`` begin."""
        assert self.process.stdin is not None
        self.process.stdin.close()

    async def pause(self, after_s: float, for_s: float) -> None:
        """Stop the process for a while."""
        await asyncio.sleep(after_s)
        with suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGSTOP)
            try:
                await asyncio.sleep(for_s)
            finally:
                self.process.send_signal(signal.SIGCONT)

    def take_latencies(self) -> list[float]:
        taken, self._latencies = self._latencies, []
        return taken

    def check(self) -> None:
        if self.process.returncode:
            raise Unavailable(f"the client that should {self.job.role} failed: see its error above")

    async def _listen(self) -> None:
        assert self.process.stdout is not None
        async for line in self.process.stdout:
            self.progress = Progress(**json.loads(line))
            self._latencies += self.progress.latencies
            if self.progress.records or self.progress.errors:
                self.has_begun.set()
            if self.progress.has_ended:
                self.has_ended.set()
            self.is_ready.set()
        await self.process.wait()
        for event in (self.is_ready, self.has_begun, self.has_ended):
            event.set()


@asynccontextmanager
async def _client(job: Job, checkout: Path | None = None) -> AsyncIterator[_Client]:
    program = [sys.executable, "-m", Job.__module__]
    if job.load.call and job.role != "read":
        program = [*on_source(checkout), sys.executable, "-P", ROWS_SCRIPT]
    argv = [*program, json.dumps(asdict(job))]
    async with running(argv, stdin=asyncio.subprocess.PIPE) as process:
        client = _Client(job, process)
        try:
            yield client
        finally:
            client.listening.cancel()


async def _start_and_measure(
    started: AbstractAsyncContextManager[Server], plan: LastingPlan
) -> AsyncGenerator[Row]:
    async with started as server, aclosing(measure_on(server, plan)) as rows:
        async for row in rows:
            yield row


async def _measure_plain_log(target: Target, plan: LastingPlan) -> AsyncGenerator[Row]:
    """Write the rows of all shards to one log, which nobody follows."""
    async with open_target(target.url) as store:
        job = Job(
            role="append", client=plan.client, address=store.url, topic="rows", load=plan.load
        )
        async with _client(replace(job, keep_bytes=plan.keep_bytes)) as writer:
            await writer.has_begun.wait()
            server = Server(addresses={}, pids=[writer.process.pid], store=store)
            async for row in _Watch(server, [writer]).run(plan):
                yield row


async def _make_topic(server: Server, plan: LastingPlan, load: Load) -> str:
    is_limited = plan.keep_bytes is not None and load is plan.load
    limit = (plan.keep_bytes or 0) // load.partitions if is_limited else None
    if not plan.load.call:
        config = {} if limit is None else {"retention.bytes": str(limit)}
        return await asyncio.to_thread(
            make_topic, server.addresses["kafka"], config, load.partitions
        )
    async with connect(server.addresses["native"]) as service:
        name = "rows" if load.call else "quiet"
        await service.create_channel(
            name, partitions=load.partitions, own_log=load.own_log, retention_bytes=limit
        )
    return name


async def measure_on(server: Server, plan: LastingPlan) -> AsyncGenerator[Row]:
    """Yield the rows of one run on a server that has been started."""
    address, jobs = server.addresses[plan.client], []
    for load in (QUIET, plan.load):
        topic = await _make_topic(server, plan, load)
        jobs.append(
            Job(role="produce", client=plan.client, address=address, topic=topic, load=load)
        )
    quiet, busy = jobs
    async with AsyncExitStack() as stack:
        followers = [replace(job, role="follow") for job in jobs if not job.load.connections]
        clients = [
            await stack.enter_async_context(_client(job, server.checkout))
            for job in (*followers, *jobs)
        ]
        for producer in clients[len(followers) :]:
            await producer.has_begun.wait()
        async for row in _Watch(server, clients).run(plan):
            yield row
    if plan.read_s:
        one = replace(busy, load=replace(busy.load, partitions=1))
        for name, job in {
            "the quiet topic": quiet,
            "one partition": one,
            "all partitions": busy,
        }.items():
            read = replace(job, role="read", seconds=plan.read_s)
            yield await _read(f"reading {name}", server, read)


class _Watch:
    """Samples a server and its clients while the load lasts."""

    def __init__(self, server: Server, clients: list[_Client]) -> None:
        self._server = server
        self._clients = clients
        self._followers = {one.job.load: one for one in clients if one.job.role == "follow"}
        self._stored_bytes = 0
        self._begun = now()

    async def run(self, plan: LastingPlan) -> AsyncIterator[Row]:
        # Each third has whole rows.
        count = min(MOST_ROWS, max(LEAST_ROWS, int(plan.seconds / ROW_S) // 3 * 3))
        steps = max(1, round(plan.seconds / count / SAMPLE_S))
        warm_up = await self._warm_up() if self._server.warm_up_s else {}
        samples = [await self._sample()]
        tasks = [asyncio.create_task(self._follow_size(min(ROW_S, plan.seconds / count)))]
        if paused := self._followers.get(plan.load) if plan.pause_s else None:
            pausing = paused.pause(plan.resumed_s - plan.pause_s, plan.pause_s)
            tasks.append(asyncio.create_task(pausing))
        try:
            for number in range(1, count * steps + 1):
                second = plan.seconds * number / (count * steps)
                await asyncio.sleep(self._begun + second - now())
                samples.append(await self._sample())
                if number % steps == 0:
                    figures = {"second": second, **judged.span_figures(samples[-steps - 1 :])}
                    yield Row(name=f"until {second:.1f} s", figures=figures)
        finally:
            await cancel_and_wait(*tasks)
        reasons = judged.failures(samples, plan.load.mb_s)
        if plan.slice_bytes is not None and self._server.http:
            reasons += judged.merging_failures(samples)
        if plan.keep_bytes is not None:
            reasons += judged.size_failures(samples, plan.keep_bytes)
        whole = judged.whole_run_figures(samples)
        if paused and (back_s := judged.returned_s(samples, plan.resumed_s)) is not None:
            whole["returned_s"] = back_s
        elif paused:
            reasons.append("the consumer did not return after its pause")
        verdict = "; ".join(reasons)
        if verdict and self._server.http:
            verdict = FAILED + verdict
        errors = "; ".join(filter(None, (one.progress.last_error for one in self._clients)))
        yield Row(name="whole run", figures=whole, note=errors)
        figures = judged.last_third_figures(samples) | warm_up
        yield Row(name="last third", figures=figures, note=verdict)

    async def _warm_up(self) -> dict[str, float]:
        """Wait until the rate no longer rises, or the time is over, and restart the run's clock."""
        samples = [await self._sample()]
        while len(samples) <= judged.WARM_UP_STEPS and not judged.is_warm(samples):
            await asyncio.sleep(self._server.warm_up_s / judged.WARM_UP_STEPS)
            samples.append(await self._sample())
        self._begun = now()
        return {"warm_up_s": samples[-1].at_s, "is_warm": judged.is_warm(samples)}

    async def _follow_size(self, every_s: float) -> None:
        """Measure the store beside the samples, so that they go on while a bucket is away."""
        while True:
            with suppress(Unavailable):
                self._stored_bytes = await self._server.stored_bytes()
            await asyncio.sleep(every_s)

    async def _sample(self) -> Sample:
        counts = await asyncio.to_thread(self._server.counts)
        for client in self._clients:
            client.check()
        producer, followers = self._clients[-1], self._followers
        timed, quiet = followers.get(producer.job.load, producer), followers.get(QUIET)
        if not producer.job.load.connections:
            counts["acknowledged"] = producer.done_bytes
        if timed is not producer:
            counts["followed"] = timed.done_bytes
            counts["behind"] = max(0, producer.done_bytes - timed.done_bytes)
        if producer.progress.written_bytes:
            counts["written"] = producer.progress.written_bytes
        counts |= {
            producer.job.load.unit: producer.progress.records,
            "errors": sum(one.progress.errors for one in self._clients),
            "client_cpu": sum(cpu_seconds_of(one.process.pid) for one in self._clients),
            "stored": self._stored_bytes,
        }
        return Sample(
            at_s=now() - self._begun,
            counts=counts,
            latencies=timed.take_latencies(),
            quiet_latencies=quiet.take_latencies() if quiet else (),
        )


async def _read(name: str, server: Server, job: Job) -> Row:
    """Read from the start. The costs include whatever the server does in the background."""
    async with _client(job) as client:
        # A process takes seconds to start and to end, and the background work of those is left out.
        await client.is_ready.wait()
        before = await asyncio.to_thread(server.counts)
        client.start()
        await client.has_ended.wait()
        client.check()
        after, progress = await asyncio.to_thread(server.counts), client.progress
    megabytes = client.done_bytes / 1e6
    figures = {"seconds": progress.seconds, "mb": megabytes, "mb_s": megabytes / progress.seconds}
    figures |= judged.cost_figures(before, after, client.done_bytes)
    if "archived" in after:
        figures["archived_meanwhile_mb"] = (after["archived"] - before["archived"]) / 1e6
    note = "" if progress.is_at_end else "the time was over before the end"
    return Row(name=name, figures=figures, note=progress.last_error or note)
