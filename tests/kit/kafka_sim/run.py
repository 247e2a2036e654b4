"""One seed of Kafka applications on a streaming service: setup, faults, rest and judgement."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from typing import Any

from tests.kit.kafka_sim.admin import Admin
from tests.kit.kafka_sim.judge import Judge
from tests.kit.kafka_sim.ledger import Ledger
from tests.kit.kafka_sim.plan import KafkaPlan, draw
from tests.kit.kafka_sim.readers import KafkaReader, NativeReader
from tests.kit.kafka_sim.rewrites import killing_rewrites
from tests.kit.kafka_sim.user import User
from tests.kit.kafka_sim.ward import Ward
from tests.kit.kafka_sim.writers import (
    KafkaWriter,
    NativeWriter,
    SteadyNativeWriter,
    SteadyTransactionalWriter,
    SteadyWriter,
    TransactionalWriter,
)
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.node_nemesis import NodeNemesis
from tests.kit.sim.result import Result
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.course import REST_S, Course, run_course
from tests.kit.stream_sim.deposing import ask_all_leaders
from tests.kit.stream_sim.operators import OperatorUser
from tests.kit.stream_sim.town import Town

from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.features import COUNTING
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.sim.weather import Fault, Weather

# By the first letter of a slot. The letter "o" is an operator who moves logs and drains nodes.
USERS: dict[str, type[User]] = {
    "a": Admin, "t": TransactionalWriter, "k": KafkaWriter, "p": NativeWriter,
    "g": KafkaReader, "r": NativeReader,
    "x": SteadyTransactionalWriter, "y": SteadyWriter, "z": SteadyNativeWriter,
}  # fmt: skip
AMBUSHED = (
    "create block", "create block", "create object", "create object", "get object",
    "write object", "delete object", "put manifest",
)  # fmt: skip
JOURNALS = 3
JOURNAL_STRIKES = (Fault.NODE_KILLED, Fault.NODE_POWER, Fault.NODE_AT_MESSAGE)


def run_kafka_seed(seed: int, *, write: Callable[[str], object] | None = None) -> Result:
    """Run one seed; ``write`` gets the trace, line by line."""
    plan = draw(seed)
    return run_course(seed, plan, lambda town: KafkaCourse(town, plan), write)


class KafkaCourse(Course):
    """The course of one run."""

    ambushed = AMBUSHED

    def __init__(self, town: Town, plan: KafkaPlan) -> None:
        super().__init__(town)
        self._kafka_plan = plan
        self._ledger = Ledger(plan.topics)
        self.ward = Ward(town, plan, self._ledger)
        self._fleet = Fleet(town, random.Random(f"{town.seed} fleet"), plan.weathers)

    async def run(self) -> None:
        town, plan = self.town, self._kafka_plan
        if plan.upgrade_s is not None:
            records = StreamRecords(town.records, town.runtime)
            # The members first raise it to the oldest level that they serve.
            await records.put(FEATURES, Features(level=COUNTING), expect=None)
        if any(topic.mode for topic in plan.topics):
            self._fleet.start(JOURNALS, "j")
            await self._fleet.wait_up()
        for slot in town.addresses:
            self.start(slot)
        self.start("a0").is_client = False
        for number, letter in enumerate(plan.users):
            self.start(f"{letter}{number}")
        async with asyncio.timeout(REST_S):
            await self._ledger.has_topics.wait()
        with killing_rewrites(town, self._nemesis) if plan.kills_rewrites else nullcontext():
            await (self.ward.run() if plan.ailment else self._suffer_with_journals())
        await self.heal()
        if not await self.rest("o", *USERS):
            return
        machine = town.machine("judge.0", Weather(), Weather())
        async with asyncio.timeout(REST_S):
            await self.judge(machine)
        await self.rest("n")

    async def _suffer_with_journals(self) -> None:
        """Also kill journals and cut their power, if the run has any."""
        if not (self._fleet.nodes and self._kafka_plan.strikes):
            await self.suffer()
            return
        rng = random.Random(f"{self.town.seed} journals")
        nemesis = NodeNemesis(
            self.town, self._fleet, rng, strikes=JOURNAL_STRIKES, run=asyncio.ensure_future
        )

        async def strike() -> None:
            while True:
                await asyncio.sleep(rng.expovariate(1 / (2 * self._kafka_plan.strike_s)))
                nemesis.strike(rng.choice(JOURNAL_STRIKES))

        tasks = [asyncio.ensure_future(strike()), asyncio.ensure_future(ask_all_leaders(self.town))]
        await self.suffer()
        for task in tasks:
            task.cancel()
        nemesis.stop()

    async def judge(self, machine: Machine) -> None:
        """Check the run once its clients have ended."""
        await Judge(self.town, self._kafka_plan, self._ledger, machine).run()

    def work_of(self, slot: str, machine: Machine) -> Coroutine[Any, Any, None]:
        if slot[0] == "o":
            return OperatorUser(self.town, machine, "").main()
        return USERS[slot[0]](self.town, self._kafka_plan, self._ledger, machine).main()
