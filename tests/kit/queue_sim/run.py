"""One seed of work queues on a streaming service: setup, faults, draining and judgement."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any
from unittest.mock import patch

from tests.kit.kafka_sim.admin import Admin
from tests.kit.kafka_sim.run import KafkaCourse
from tests.kit.queue_sim.jobs import Jobs
from tests.kit.queue_sim.judge import QueueJudge
from tests.kit.queue_sim.plan import WorkPlan, draw
from tests.kit.queue_sim.shares import ShareConsumer
from tests.kit.queue_sim.witness import Witness
from tests.kit.queue_sim.workers import NativeWorker, Worker, subscribe
from tests.kit.sim.result import Result
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.course import run_course
from tests.kit.stream_sim.town import AGAIN_S, Town

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.streaming.core.queues import rules as queue_rules
from woodpecker.testing.sim.weather import Fault

# By the first letter of a slot. The queue's number and the worker's follow it.
WORKERS: dict[str, type[Worker]] = {"w": NativeWorker, "j": ShareConsumer}


def run_queue_seed(seed: int, *, write: Callable[[str], object] | None = None) -> Result:
    """Run one seed; ``write`` gets the trace, line by line."""
    plan = draw(seed)
    with patch.multiple(queue_rules, QUEUE_UNFINISHED=plan.unfinished, LEAST_UNFINISHED=1):
        return run_course(seed, plan, lambda town: QueueCourse(town, plan), write)


class QueueAdmin(Admin):
    """Also creates the queues, before anybody writes."""

    queues: list[Jobs]

    async def set_up(self) -> None:
        await super().set_up()
        for jobs in self.queues:
            while not jobs.vcids:
                try:
                    await self._create_queue(jobs)
                except Unavailable, OutcomeUnknown:
                    await asyncio.sleep(AGAIN_S)

    async def main(self) -> None:
        await asyncio.gather(super().main(), self._reset_now_and_then())

    async def _reset_now_and_then(self) -> None:
        await self.ledger.has_topics.wait()
        queues = [jobs.plan for jobs in self.queues if jobs.plan.is_reset]
        async with self.town.client(self.machine) as client:
            for queue in queues * 2:
                await asyncio.sleep(self.rng.random() * 4)
                with suppress(Unavailable, OutcomeUnknown):
                    channel = await client.open_channel(queue.topic.name)
                    await channel.reset_subscription(queue.name, "earliest")
                    self.town.coverage["queue reset"] += 1

    async def _create_queue(self, jobs: Jobs) -> None:
        async with self.town.client(self.machine) as client:
            channel = await client.open_channel(jobs.plan.topic.name)
            async with subscribe(channel, jobs.plan):
                jobs.vcids = {channel.partition(one.index).vcid: one for one in jobs.partitions}


class QueueCourse(KafkaCourse):
    """The course of one run."""

    finishing = "".join(WORKERS)

    def __init__(self, town: Town, plan: WorkPlan) -> None:
        super().__init__(town, plan)
        self._work_plan = plan
        self._queues = [Jobs(one, self._ledger) for one in plan.queues]

    async def run(self) -> None:
        witness = Witness(self.town, {jobs.plan.name: jobs for jobs in self._queues})
        with witness.watching():
            await super().run()

    async def suffer(self) -> None:
        for number, queue in enumerate(self._work_plan.queues):
            for at, letter in enumerate(queue.workers):
                self.start(f"{letter}{number}{at}")
        await super().suffer()

    async def judge(self, machine: Machine) -> None:
        for jobs in self._queues:
            jobs.is_calm = True
        judge = QueueJudge(self.town, self._work_plan, self._ledger, machine)
        is_drained = await judge.wait_until_drained(self._queues)
        if await self.rest(*WORKERS) and is_drained:
            await judge.judge(self._queues)

    def work_of(self, slot: str, machine: Machine) -> Coroutine[Any, Any, None]:
        setting = (self.town, self._work_plan, self._ledger, machine)
        if slot[0] == "a":
            admin = QueueAdmin(*setting)
            admin.queues = self._queues
            return admin.main()
        if slot[0] in WORKERS:
            die = partial(self.town.loop.at_ms, 0, self._kill, machine)
            jobs = self._queues[int(slot[1])]
            return WORKERS[slot[0]](*setting, jobs, die=die, may_hang=slot[2] != "0").main()
        return super().work_of(slot, machine)

    def _kill(self, machine: Machine) -> None:
        if not machine.has_ended:
            self.town.inject(Fault.KILLED, machine.name, "by its message")
            machine.kill()
            self._replace(machine)
