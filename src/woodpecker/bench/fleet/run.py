"""Runs a fleet on each server in turn, and then compares its messages."""

import asyncio
import json
import math
import random
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, suppress
from dataclasses import asdict, replace
from pathlib import Path

from woodpecker.base.host.machine import (
    cpu_seconds_of,
    now,
    open_files_limit,
    raise_open_files_limit,
)
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.append import Say
from woodpecker.bench.fleet import figures
from woodpecker.bench.fleet.check import Comparison, compare
from woodpecker.bench.fleet.figures import Sample
from woodpecker.bench.fleet.plan import TEXT_STARTS, FleetPlan, Job, Progress
from woodpecker.bench.fleet.probes import Probes
from woodpecker.bench.fleet.servers import Servers, apache_kafka, woodpecker
from woodpecker.bench.lasting import table
from woodpecker.bench.processes import running
from woodpecker.bench.report import FAILED, Report, Row
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.codec.kafka_compression import is_installed

JOIN_S, FLUSH_S, ANSWER_TIMEOUT_S, AGAIN_S = 60.0, 30.0, 120.0, 0.1
GUEST_CLIENTS = 20  # the most producers, and the most idle consumers
EXCESS_BUFFER = 1000
TIMED_PER_S = 2000
PRODUCERS_OF_A_PROGRAM = 1 << 28


async def run(target: Target, say: Say, *, plan: FleetPlan) -> list[Row]:
    """Return each server's figures over time, its summaries, its warnings and the check."""
    if not is_installed():
        raise InvalidRequest("a fleet needs an extra: pip install 'woodpecker-wal[kafka]'")
    raise_open_files_limit()
    fleet = plan.fleet
    clients = fleet.producers + fleet.groups * fleet.members + fleet.idle
    if (files := (2 + fleet.servers) * clients + 100) > open_files_limit():
        raise InvalidRequest(
            f"this fleet needs {files:,} open files, but the limit is {open_files_limit():,}: "
            "raise it with `ulimit -n`, or use fewer clients"
        )
    runs = [
        (str(one or "Woodpecker"), _measure(woodpecker(target, plan, one), plan, say))
        for one in plan.checkouts
    ]
    if plan.has_peer:
        runs.append(("Kafka", _measure(apache_kafka(target, fleet), plan, say, is_peer=True)))
    return await table.record_in_turn(target, say, runs, figures.COLUMNS)


def lines(found: Report) -> list[str]:
    """Return the report as text."""
    return table.lines(found, figures.COLUMNS)


class _Program:
    """A process that plays clients, as ``Job`` describes."""

    def __init__(self, process: Process) -> None:
        self.progress, self.cpu_s = Progress(), 0.0
        self.acked: dict[int, bytes] = {}
        self._process = process
        self._talking = asyncio.Lock()
        self._is_stopped = False

    def tell(self, command: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{command}\n".encode())

    async def update(self) -> None:
        self.progress.latencies_ms = []
        if not self._is_stopped:
            await self._ask("report")

    async def stop(self) -> None:
        assert self._process.stdout is not None
        if not self._is_stopped:
            self._is_stopped = True
            await self._ask("stop")
            async for line in self._process.stdout:
                producer, _, digits = line.strip().partition(b" ")
                self.acked[int(producer)] = digits
            if await self._process.wait():
                raise Unavailable("the clients' program has failed: see its error above")

    async def _ask(self, command: str) -> None:
        assert self._process.stdout is not None
        line = b""
        async with self._talking:
            self.cpu_s = max(self.cpu_s, cpu_seconds_of(self._process.pid))
            self.tell(command)
            with suppress(TimeoutError):
                line = await asyncio.wait_for(self._process.stdout.readline(), ANSWER_TIMEOUT_S)
        if not line:
            raise Unavailable("the clients' program has ended or hangs: see its error above")
        self.progress = Progress(**json.loads(line))


def _shares(plan: FleetPlan, base: Job) -> list[tuple[Sequence[str], Job]]:
    """Return each program with its job. That of the excess comes last."""
    fleet, names = plan.fleet, [f"group-{number}" for number in range(plan.fleet.groups)]

    def share(producers: int, groups: list[str], idle: int) -> Job:
        return replace(
            base,
            producers=producers,
            rate=fleet.rate * producers / fleet.producers,
            life_s=fleet.life_s,
            flush_s=FLUSH_S,
            groups=",".join(groups),
            members=fleet.members,
            idle=idle,
            # Sorting more latencies would delay the probes, which run in this process.
            stride=math.ceil((fleet.rate + fleet.excess_rate) * fleet.groups / TIMED_PER_S),
        )

    found = [(plan.program, share(fleet.producers, names, fleet.idle))]
    if plan.guest:
        producers, idle = min(fleet.producers, GUEST_CLIENTS), min(fleet.idle, GUEST_CLIENTS)
        found = [
            (plan.guest, share(producers, names[:1], idle)),
            (plan.program, share(fleet.producers - producers, names[1:], fleet.idle - idle)),
        ]
    if fleet.excess_rate:
        excess = replace(base, producers=fleet.excess_producers, rate=fleet.excess_rate)
        found.append((plan.program, replace(excess, buffer=EXCESS_BUFFER, one_shot=False)))
    return [
        (program, replace(job, first=number * PRODUCERS_OF_A_PROGRAM))
        for number, (program, job) in enumerate(found)
    ]


def _write_text(path: Path, size_bytes: int) -> bytes:
    chance, count = random.Random(0), (TEXT_STARTS + size_bytes) // 20  # noqa: S311  no secret
    text = "".join(
        f'"property_{n % 40}":"value-{chance.randrange(100_000)}",' for n in range(count)
    )
    path.write_text(text)
    return text.encode()


async def _measure(
    started: AbstractAsyncContextManager[Servers],
    plan: FleetPlan,
    say: Say,
    *,
    is_peer: bool = False,
) -> AsyncGenerator[Row]:
    fleet = plan.fleet
    async with started as servers:
        say(f"process ids: {' '.join(str(process.pid) for process in servers.processes)}")
        text = _write_text(path := servers.folder / "text", fleet.size_bytes)
        base = Job(
            **asdict(servers.site),
            text=str(path),
            size_bytes=fleet.size_bytes,
            one_shot=fleet.one_shot,
        )
        native = replace(base, brokers=",".join(servers.members)) if plan.is_native else None
        async with AsyncExitStack() as stack:
            programs = []
            for program, job in _shares(plan, native or base):
                argv = [*program, *(f"--{name}={value}" for name, value in asdict(job).items())]
                programs.append(
                    _Program(await stack.enter_async_context(running(argv, stdin=PIPE)))
                )
            watch = _Watch(servers, programs, Probes(base, native), plan)
            async with aclosing(watch.run()) as rows:
                async for row in rows:
                    yield row
            warnings = servers.warnings()
            for outcome in await asyncio.gather(
                *(one.stop() for one in programs), return_exceptions=True
            ):
                if outcome is not None:
                    raise outcome
        for row in watch.summaries():
            yield replace(row, note=row.note.removeprefix(FAILED)) if is_peer else row
        for number, (warning, count) in enumerate(warnings, 1):
            yield Row(name=f"warning {number}", figures={"times": count}, note=warning)
        if plan.has_check:
            acked = {number: one for program in programs for number, one in program.acked.items()}
            yield await compare(servers.site, Comparison(acked, text, fleet.size_bytes))


class _Watch:
    """Causes the kill and the excess, and samples the servers and the clients meanwhile."""

    def __init__(
        self, servers: Servers, programs: list[_Program], probes: Probes, plan: FleetPlan
    ) -> None:
        self._servers, self._programs, self._probes = servers, programs, probes
        self._fleet, self._has_guest = plan.fleet, bool(plan.guest)
        self._restart = servers.upgrade if plan.has_upgrade else servers.kill_and_restart
        self._has_failover = plan.fleet.has_failover and not plan.has_upgrade
        self._steady = programs[:-1] if plan.fleet.excess_rate else programs
        self._samples: list[Sample] = []
        self._begun = now()

    async def run(self) -> AsyncGenerator[Row]:
        fleet, samples = self._fleet, self._samples
        # These may last until they are cancelled, while the others must come to their end.
        watching, tasks = [asyncio.create_task(self._probes.run())], []
        try:
            await self._warm_up()
            samples.append(await self._sample(0))
            self._begun = now()
            for program in self._steady:
                program.tell("start")
            tasks.append(asyncio.create_task(self._exceed()))
            count = max(1, round(fleet.seconds / fleet.every_s))
            for second in (fleet.seconds * number / count for number in range(1, count + 1)):
                # A kill at the end of an interval follows that interval's sample.
                if fleet.kill_at_s and samples[-1].second <= fleet.kill_at_s < second:
                    tasks.append(asyncio.create_task(self._kill()))
                    if self._has_failover:
                        watching.append(asyncio.create_task(self._watch_return()))
                await self._until(second)
                for task in filter(asyncio.Task.done, watching + tasks):
                    task.result()
                samples.append(await self._sample(second))
                found = {"second": second, **figures.span_figures(samples[-2:])}
                yield Row(name=f"until {second:.1f} s", figures=found)
            for task in tasks:
                await task
        finally:
            for task in watching + tasks:
                await cancel_and_wait(task)

    def summaries(self) -> list[Row]:
        """Return the rows of the whole run and of its last third, once the programs have stopped."""
        samples, reasons = self._samples, []
        progresses = [*(one.progress for one in self._programs), self._probes.progress]
        whole = figures.summary_figures(samples)
        whole["failed"] = sum(one.failed for one in progresses)
        whole["lost"] = samples[-1].counts["lost"]
        whole["memory_mb"] = max(one.counts["peak_mb"] for one in samples)
        whole["producers"] = sum(len(one.acked) for one in self._programs)
        whole["acked"] = sum(one.progress.acked for one in self._programs)
        whole["unacked"] = sum(d.count(b"0") for one in self._steady for d in one.acked.values())
        if not whole["acked"]:
            reasons.append("nothing was acknowledged")
        if whole["failed"]:
            errors = ", ".join({one.error for one in progresses if one.error})
            reasons.append(f"{whole['failed']:,} messages failed: {errors}")
        if self._fleet.trouble_ends_s:
            if (seconds := figures.recovered_s(samples, self._fleet)) is None:
                reasons.append("the groups did not read normally again")
            else:
                whole["recovered_s"] = seconds
        if self._has_failover:
            whole |= figures.failover_figures(samples, self._fleet, self._servers.away_until_s)
        last = figures.summary_figures(samples[(len(samples) - 1) * 2 // 3 :])
        return [
            Row(
                name="whole run", figures=whole, note=FAILED + "; ".join(reasons) if reasons else ""
            ),
            Row(name="last third", figures=last),
        ]

    async def _warm_up(self) -> None:
        """Let the consumers start. A guest's JVM on a busy machine may need longer than planned.

        A failover waits for all consumers, or it would measure their start.
        """
        await self._sample(0)
        await asyncio.sleep(self._fleet.warm_up_s)
        guest, until = self._programs[0], now() + JOIN_S
        while self._has_guest and guest.progress.joined < self._fleet.members and now() < until:
            await asyncio.sleep(AGAIN_S)
            await guest.update()
        everybody = self._fleet.groups * self._fleet.members + self._fleet.idle
        while self._has_failover and now() < until:
            if (await self._sample(0)).counts["joined"] >= everybody:
                break
            await asyncio.sleep(AGAIN_S)

    async def _until(self, second: float) -> None:
        await asyncio.sleep(self._begun + second - now())

    async def _kill(self) -> None:
        await self._until(self._fleet.kill_at_s)
        await self._restart()

    async def _watch_return(self) -> None:
        await self._until(self._fleet.kill_at_s)
        await self._servers.watch_return()

    async def _exceed(self) -> None:
        if self._fleet.excess_rate:
            await self._until(self._fleet.excess_at_s)
            self._programs[-1].tell("start")
            await asyncio.sleep(self._fleet.excess_for_s)
            await self._programs[-1].stop()

    async def _sample(self, second: float) -> Sample:
        for program in self._programs:
            await program.update()
        at_s, progresses = now(), [one.progress for one in self._programs]
        counts = self._servers.use() | {"client_cpu": sum(one.cpu_s for one in self._programs)}
        for name in ("acked", "failed", "joined", "lost"):
            counts[name] = sum(getattr(one, name) for one in progresses)
        counts["failed"] += self._probes.progress.failed
        return Sample(
            second=second,
            at_s=at_s,
            counts=counts,
            read=[count for one in progresses for count in one.read],
            latencies_ms=[value for one in progresses for value in one.latencies_ms],
            latest_ms=max(progresses[0].latencies_ms, default=0),
            light_latencies_ms=self._probes.take_latencies_ms(),
            pause_ms=self._probes.take_pause_ms(),
        )
