"""Kafka transactions on three members, while members and workers are killed and paused.

Three workers copy an input topic to two output topics in transactions. A Kafka consumer with
``read_committed`` and a native consumer follow the output throughout, and two more read it at the
end, mostly from the archive. None may see a lost, duplicated, aborted or torn transaction.
"""

from __future__ import annotations

import asyncio
import random
import re
import shutil
import sys
import time
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiohttp

from woodpecker.testing.internal.faults import transaction_worker
from woodpecker.testing.internal.faults.members import JOURNAL
from woodpecker.testing.internal.faults.places import TIED
from woodpecker.testing.internal.faults.transaction_load import (
    Feeder,
    KafkaReader,
    NativeReader,
    Reader,
    outcomes_in,
    violations,
)
from woodpecker.testing.internal.rig.report import Report, say
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.process import ServerProcess

MEMBERS, WORKERS = 3, 3
STRIKES = ("member killed", "worker killed", "member paused", "worker paused", "both killed")
LONGEST_PAUSE_S, LONGEST_ABSENCE_S = 13.0, 4.0
CLAIMS = re.compile(r"^woodpecker_kafka_txn_claims_total\S* (\S+)$", re.MULTILINE)
QUICK_ARCHIVE = {
    "WOODPECKER_TEST_SETTINGS": "archive_interval_ms=2000,archive_min_age_ms=2000,"
    "checkpoint_age_ms=5000,free_interval_ms=2000,free_patience_ms=5000"
}


async def transactions(
    directory: Path,
    *,
    strikes: int,
    seed: int,
    command: str,
    modes: Sequence[str] = (),
    bucket: str = "",
) -> Report:
    """Strikes that often. After each strike, everything fed until then must reach the output.

    Args:
        modes: those of the output topics. By default they follow the cluster's.
        bucket: the URL of a store. The cluster then has mode ``object``, in which coordinators keep
            spare participants. By default the store is a directory.
    """
    report = Report(title="Kafka transactions on three members", seed=seed, command=command)
    began_s = time.monotonic()
    async with AsyncExitStack() as stack:
        run = _Run(directory, report, stack, bucket)
        await run.start(modes)
        await run.strike(strikes)
        await run.judge()
    report.seconds = time.monotonic() - began_s
    return report


class _Run:
    def __init__(self, directory: Path, report: Report, stack: AsyncExitStack, bucket: str) -> None:
        self._report = report
        self._stack = stack
        self._rng = random.Random(report.seed)
        self._members = [
            MemberNode(
                f"member-{number}",
                directory,
                store=bucket or str(directory / "store"),
                metadata=f"file://{directory}/metadata" if bucket else None,
                host=replace(TIED, address=f"127.0.0.{number}"),
                serves_kafka=True,
                env=JOURNAL | QUICK_ARCHIVE,
            )
            for number in range(1, MEMBERS + 1)
        ]
        # By process, because a member that was killed counts from zero again.
        self._claims: dict[int | None, int] = {}
        self._brokers = [member.kafka for member in self._members]
        self._workers = [self._worker(directory / f"worker-{n}") for n in range(1, WORKERS + 1)]
        self._readers: dict[Reader, asyncio.Future[None]] = {}

    def _worker(self, directory: Path) -> ServerProcess:
        words = [",".join(self._brokers), directory.name, str(self._rng.getrandbits(32))]
        argv = [sys.executable, "-P", transaction_worker.__file__, *words]
        return ServerProcess(argv, ready_url="", data_dir=directory, host=TIED)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Future[None]:
        task = asyncio.ensure_future(work)

        async def end() -> None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

        self._stack.push_async_callback(end)
        return task

    async def start(self, modes: Sequence[str]) -> None:
        for member in self._members:
            self._stack.callback(shutil.rmtree, member.disk, ignore_errors=True)
        for process in (*self._members, *self._workers):
            self._stack.push_async_callback(process.kill)
        await asyncio.gather(*(member.start() for member in self._members))
        by_topic = dict(zip(transaction_worker.OUTPUTS, modes, strict=False))
        self._feeder = await asyncio.to_thread(Feeder, self._brokers, by_topic)
        self._feeding = self._spawn(self._feeder.run())
        for worker in self._workers:
            worker.spawn()
        self._add_readers("live")

    def _add_readers(self, when: str) -> None:
        channels = [member.channels for member in self._members]
        for reader in (
            KafkaReader(f"the {when} Kafka consumer", self._brokers),
            NativeReader(f"the {when} native consumer", channels),
        ):
            self._readers[reader] = self._spawn(reader.run())

    async def _progress(self, inputs: int, after: str) -> None:
        for reader, task in self._readers.items():
            if not await reader.reaches(inputs, task):
                self._report.fail("progress", f"{reader.name} is stuck after {after}")
                return

    async def strike(self, count: int) -> None:
        order: list[str] = []
        await self._progress(transaction_worker.PARTITIONS, "the start")
        for number in range(1, count + 1):
            if not self._report.is_good:
                return
            order = order or self._rng.sample(STRIKES, len(STRIKES))
            name, began_s = order.pop(), time.monotonic()
            member, worker = self._rng.choice(self._members), self._rng.choice(self._workers)
            who, _, what = name.partition(" ")
            chosen = {"member": member, "worker": worker}
            victims = [chosen[kind] for kind in chosen if who in (kind, "both")]
            await (self._kill(victims) if what == "killed" else self._pause(victims[0]))
            self._report.counts[name] += 1
            await self._progress(self._feeder.count + transaction_worker.PARTITIONS, name)
            await self._count_claims()
            whom = ", ".join(victim.data_dir.name for victim in victims)
            say(f"  {number}. {name} ({whom}): caught up after {time.monotonic() - began_s:.0f} s")

    async def _count_claims(self) -> None:
        async with aiohttp.ClientSession() as session:
            for member in self._members:
                async with session.get(f"http://{member.http}/metrics") as reply:
                    found = CLAIMS.findall(await reply.text())
                self._claims[member.pid] = sum(int(float(one)) for one in found)
        self._report.counts["claims of spares"] = sum(self._claims.values())

    async def _kill(self, victims: Sequence[ServerProcess]) -> None:
        await asyncio.gather(*(victim.kill() for victim in victims))
        await asyncio.sleep(self._rng.uniform(0, LONGEST_ABSENCE_S))
        for victim in victims:
            victim.spawn()
        await asyncio.gather(*(one.wait_ready() for one in self._members if one in victims))

    async def _pause(self, victim: ServerProcess) -> None:
        victim.pause()
        await asyncio.sleep(self._rng.uniform(1, LONGEST_PAUSE_S))
        victim.resume()

    async def judge(self) -> None:
        self._feeding.cancel()
        report, inputs = self._report, self._feeder.count
        if report.is_good:
            await self._progress(inputs, "the last input")
        if report.is_good:
            self._add_readers("late")
            await self._progress(inputs, "everything")
        outcomes: dict[str, str] = {}
        for worker in self._workers:
            if not worker.is_running:
                report.fail("errors", f"a worker has ended: see {worker.log_file}")
            outcomes |= outcomes_in(worker.log_file.read_text())
        first = next(iter(self._readers))
        for reader in self._readers:
            for found in violations(reader.output, inputs, outcomes):
                report.fail(found.rule, f"{reader.name}: {found.text}")
            if reader.output != first.output:
                report.fail("agreement", f"{reader.name} differs from {first.name}")
        for member in self._members:
            if "Traceback" in member.log_file.read_text():
                report.fail("errors", f"there is a traceback in {member.log_file}")
        report.counts["inputs"] = inputs
        report.counts += Counter(f"transactions {outcome}" for outcome in outcomes.values())
